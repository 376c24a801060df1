//! The name servers of podman's `--dns`, which podman reveals only after a container has started.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use cni::netns;
use conf::cluster::Labels;
use dns::resolver::{OwnServers, Sockets};
use ipam::{Allocation, Ipam};
use plan::inputs::membership;

use super::{BLOCKED_MAX_S, Containers, is_awaited};

impl Containers<'_> {
    /// Passes to the resolver the containers that must not use the host's name servers.
    pub(in crate::control) fn pass_on_name_servers(&self) {
        let Some(resolver) = self.cluster.resolver() else { return };
        let of_cluster = self.cluster.service_tables().names();

        let mut clients = BTreeMap::new();
        for (path, interfaces) in by_namespace(self.pods.ipam()) {
            let Some(own) = own_servers(path, &interfaces, of_cluster) else { continue };
            let addresses = interfaces.iter().flat_map(|held| held.addresses());
            clients.extend(addresses.map(|address| (address, own.clone())));
        }
        resolver.set_own_servers(clients);
    }
}

/// Describes a container whose queries have been waiting for too long.
pub(super) fn problem(ipam: &Ipam, unix_s: u64) -> Option<String> {
    let is_overdue = |held: &&Allocation| {
        held.record.labels.contains_key(membership::UNINSPECTED)
            && held.record.created_unix_s + BLOCKED_MAX_S < unix_s
    };
    Some(format!(
        "the podman container {:.12} resolves no external names, because `podman inspect` has not \
         returned its `--dns`. Check that this command works, and restart the container",
        ipam.iter().find(is_overdue)?.attachment.container_id
    ))
}

fn by_namespace(ipam: &Ipam) -> BTreeMap<PathBuf, Vec<&Allocation>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for held in ipam.iter().filter(|held| held.record.network == api::containers::PODMAN) {
        if let Some(netns) = held.record.port.netns() {
            all.entry(netns.path.clone()).or_default().push(held);
        }
    }
    all
}

/// Returns `None` for a container that uses the host's servers.
fn own_servers(
    path: PathBuf,
    interfaces: &[&Allocation],
    of_cluster: &[IpAddr],
) -> Option<OwnServers> {
    if interfaces.iter().all(|held| is_awaited(held)) {
        return Some(OwnServers::Unknown);
    }

    let labels = interfaces.iter().map(|held| Labels::from_iter(held.record.labels.clone()));
    let mut lists = labels.map(|labels| membership::own_servers(&labels));
    let mut servers = lists.find(|servers| !servers.is_empty())?;
    servers.retain(|server| !of_cluster.contains(server));

    let sockets = Sockets::Of(Arc::new(move |domain, kind| {
        let open = || socket2::Socket::new(domain, kind, None);
        netns::run_in(&path, open).map_err(io::Error::other)?
    }));
    (!servers.is_empty()).then_some(OwnServers::Known { servers, sockets })
}

#[cfg(test)]
mod tests {
    use ipam::{AddressRequest, Attachment, Extras, Netns, PortKind, Record};

    use super::*;

    #[test]
    fn a_container_that_podman_never_describes_is_reported() {
        let state = tempfile::tempdir().unwrap();
        let mut ipam = Ipam::open(&state.path().join("pods.json")).unwrap();
        ipam.set_lease(Some("10.244.1.0/24".parse().unwrap()), None).unwrap();

        let attachment = Attachment { container_id: "c0ffee".into(), ifname: "eth0".into() };
        let mut record = Record {
            network: api::containers::PODMAN.into(),
            pod: None,
            labels: [(membership::UNINSPECTED.into(), String::new())].into(),
            port: PortKind::Tap { netns: Netns { path: "/none".into(), device: 4, inode: 5 } },
            extras: Extras::default(),
            created_unix_s: 1000,
            boot_id: "2f1c".into(),
        };
        ipam.allocate(&attachment, record.clone(), &AddressRequest::default()).unwrap();

        assert_eq!(problem(&ipam, 1010), None);
        assert!(problem(&ipam, 1011).unwrap().contains("c0ffee resolves no external names"));

        record.labels.clear();
        ipam.allocate(&attachment, record, &AddressRequest::default()).unwrap();
        assert_eq!(problem(&ipam, 1011), None);
    }
}
