//! The `/etc/hosts` for commands in a lab and the `/etc/resolv.conf` for its pods.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use conf::DnsConfig;

use super::config::{Family, LabConfig, Plan};
use super::daemon;
use super::names::{NAMESPACE, UNDERLAY, WORLD};
use super::state::LabState;

/// Returns the path of the hosts file of the lab in `dir`.
pub fn hosts(dir: &Path) -> PathBuf {
    dir.join("hosts")
}

/// Returns the path of the pods' `resolv.conf` of the lab in `dir`.
pub fn resolv_conf(dir: &Path) -> PathBuf {
    dir.join("resolv.conf")
}

/// The same for the pods in a Kubernetes namespace.
pub fn resolv_conf_of(dir: &Path, namespace: &str) -> PathBuf {
    if namespace == NAMESPACE {
        resolv_conf(dir)
    } else {
        dir.join(format!("resolv.{namespace}.conf"))
    }
}

/// Writes pods' `resolv.conf` as a kubelet composes it for `dnsPolicy: ClusterFirst`.
pub(super) fn write_resolv_conf(dir: &Path, config: &LabConfig, namespace: &str) -> io::Result<()> {
    // The daemons report invalid settings.
    let dns =
        daemon::check_extra(config).map_or_else(|_| DnsConfig::default(), |settings| settings.dns);
    let (domain, mut text) = (dns.domain, String::new());
    for address in &dns.addresses {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "nameserver {address}");
    }
    let _ = writeln!(text, "search {namespace}.svc.{domain} svc.{domain} {domain}");
    text.push_str("options ndots:5\n");
    fs::write(resolv_conf_of(dir, namespace), text)
}

/// Rewrites the hosts file in place, so that existing bind mounts see the change.
pub(super) fn write(dir: &Path, state: &LabState) -> io::Result<()> {
    fs::write(hosts(dir), text(state))
}

fn text(state: &LabState) -> String {
    let mut text = "127.0.0.1 localhost\n::1 localhost\n".to_owned();
    let mut add = |address: IpAddr, name: &str| {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{address} {name}");
    };
    for family in Family::ALL {
        add(Plan::router(family).ip(), UNDERLAY);
        add(Plan::world(family).ip(), WORLD);
    }
    for node in &state.nodes {
        add(node.underlay, &node.name);
        for pod in &node.pods {
            pod.addresses.iter().for_each(|address| add(*address, &pod.name));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::state::{NodeState, PodState};

    #[test]
    fn every_node_and_pod_has_a_name() {
        let pod = PodState {
            name: "n2-p1".to_owned(),
            namespace: NAMESPACE.to_owned(),
            labels: BTreeMap::new(),
            container_id: "a-n2-p1".to_owned(),
            addresses: vec![[10, 244, 7, 2].into(), "fd00:10:244:7::2".parse().unwrap()],
            mac: None,
        };
        let node = NodeState {
            name: "n2".to_owned(),
            number: 2,
            underlay: [192, 168, 77, 2].into(),
            mtu: 1500,
            cut: false,
            daemon: None,
            next_pod: 2,
            pods: vec![pod],
        };
        let state = LabState {
            config: LabConfig::new("a"),
            owner: None,
            holder: None,
            next_number: 3,
            nodes: vec![node],
        };
        assert_eq!(
            text(&state),
            "127.0.0.1 localhost\n::1 localhost\n\
             192.168.77.254 underlay\n203.0.113.10 world\n\
             fd00:77::fe underlay\n2001:db8:113::a world\n\
             192.168.77.2 n2\n10.244.7.2 n2-p1\nfd00:10:244:7::2 n2-p1\n"
        );
    }
}
