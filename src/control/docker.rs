//! The endpoints of Docker containers.
//!
//! Docker asks for an interface before the container's namespace exists. An endpoint is therefore a
//! veth pair on the host: one end is a port of the switch, and Docker moves the other.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use cni::link::Netlink;
use ipam::{AddressRequest, Attachment, Extras, HostPort, PortKind, Record};
use overlay::state_file;

use super::containers::UNIDENTIFIED;
use super::pods::{gateways_of, host_ports};
use super::{Control, now_unix_s};

/// The prefixes of the two ends.
const PORT: &str = "weftD";
const PEER: &str = "weftC";

/// The network in the endpoints' records.
pub(super) const NETWORK: &str = "docker";

/// The file in the state directory with the path of the Docker Engine's socket.
const ENGINE_FILE: &str = "docker-socket";

/// How many seconds Docker may take to move the interface into the container.
const START_MAX_S: u64 = 120;

#[derive(Debug)]
pub(crate) struct DockerEndpoint {
    pub(crate) mac: ipam::Mac,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) gateways: Vec<IpAddr>,
}

/// Returns the name of the end that Docker moves into the container.
pub(crate) fn docker_peer(endpoint: &str) -> String {
    format!("{PEER}{endpoint:.10}")
}

fn attachment(endpoint: &str) -> Attachment {
    Attachment { container_id: endpoint.to_owned(), ifname: format!("{PORT}{endpoint:.10}") }
}

/// Requests `address` regardless of the reuse delay, or any free one.
fn request(address: Option<IpAddr>) -> AddressRequest {
    let addresses = Vec::from_iter(address);
    AddressRequest { is_delegated: address.is_some(), addresses, ..AddressRequest::default() }
}

impl Control {
    pub(crate) fn set_docker_socket(&self, path: &str) -> Result<()> {
        Ok(state_file::write(&self.cx.config.paths.state.join(ENGINE_FILE), path.as_bytes())?)
    }

    pub(crate) fn docker_socket(&self) -> Result<PathBuf> {
        let path = fs::read_to_string(self.cx.config.paths.state.join(ENGINE_FILE));
        Ok(path.context("Docker's socket is unknown: run `weft containers setup docker`")?.into())
    }

    /// Returns a free IPv4 address for an endpoint that Docker is about to create: `wanted`, if given.
    ///
    /// The address is allocated and released again. The reuse delay keeps it from other pods, and
    /// nothing leaks if the endpoint is never created.
    pub(crate) fn offer_docker_address(&mut self, wanted: Option<IpAddr>) -> Result<IpAddr> {
        self.check_ready()?;
        let (offer, now) = (attachment("offer"), now_unix_s());
        let record = self.docker_record("", offer.ifname.clone(), ipam::Mac([2, 0, 0, 0, 0, 1]));
        let ipam = self.pods.ipam_mut();
        ipam.release(&offer, now)?;
        let allocation = ipam.allocate(&offer, record, &request(wanted))?;
        ipam.release(&offer, now)?;
        allocation.addresses().find(IpAddr::is_ipv4).context("this node has no IPv4 subnet")
    }

    fn docker_record(&self, network: &str, device: String, mac: ipam::Mac) -> Record {
        Record {
            network: NETWORK.to_owned(),
            pod: None,
            labels: [(UNIDENTIFIED.to_owned(), format!("{network:.12}"))].into(),
            port: PortKind::AfPacket { device, mac, had_ipv6: false },
            extras: Extras::default(),
            created_unix_s: now_unix_s(),
            boot_id: self.cx.identity.boot_id.clone(),
        }
    }

    /// Creates a blocked endpoint on the Docker network `network`.
    pub(crate) fn create_docker_endpoint(
        &mut self,
        (network, endpoint): (&str, &str),
        address: Option<IpAddr>,
        mac: Option<[u8; 6]>,
        host_ports: Vec<HostPort>,
    ) -> Result<DockerEndpoint> {
        self.check_ready()?;
        ensure!(self.cluster.is_synced(), "the cluster's Services and policies are not loaded yet");
        self.delete_docker_endpoint(endpoint)?;
        let attachment = attachment(endpoint);
        let mut netlink = Netlink::open()?;
        netlink.create_veth(&attachment.ifname, &docker_peer(endpoint), None)?;
        let create = || {
            let (port, peer) =
                (netlink.link(&attachment.ifname)?, netlink.link(&docker_peer(endpoint))?);
            for link in [&port, &peer] {
                netlink.set_mtu(link.index, self.node.pod_mtu().into())?;
            }
            netlink.set_up(port.index)?;
            let mac = ipam::Mac(mac.or(peer.mac).context("the interface has no MAC address")?);
            let mut record = self.docker_record(network, port.name, mac);
            record.extras.host_ports = host_ports;
            self.pods.check_advertisable(&self.node, &attachment, &record)?;
            self.pods.check_host_ports(
                &mut self.cx,
                &self.node,
                &mut self.cluster,
                &attachment,
                &record,
            )?;
            let allocation =
                self.pods.ipam_mut().allocate(&attachment, record, &request(address))?;
            host_ports::apply(&mut self.cx, &mut self.cluster, &allocation)?;
            self.plug_or_release(false, &allocation)?;
            self.pods.report_free_addresses(&mut self.cx);
            self.docker_endpoint(endpoint)
        };
        create().or_else(|error| self.delete_docker_endpoint(endpoint).and(Err(error)))
    }

    pub(crate) fn docker_endpoint(&self, endpoint: &str) -> Result<DockerEndpoint> {
        let held = self.pods.ipam().get(&attachment(endpoint)).context("unknown endpoint")?;
        Ok(DockerEndpoint {
            mac: held.mac,
            addresses: held.addresses().collect(),
            gateways: gateways_of(&self.node, held),
        })
    }

    /// Releases an endpoint, if it exists.
    pub(crate) fn delete_docker_endpoint(&mut self, endpoint: &str) -> Result<()> {
        let (attachment, mut netlink) = (attachment(endpoint), Netlink::open()?);
        if self.pods.ipam().get(&attachment).is_some() {
            self.detach(&attachment)?;
        }
        Ok(netlink
            .find_link(&attachment.ifname)?
            .map_or(Ok(()), |link| netlink.delete_link(link.index))?)
    }

    /// Returns the network and ID of each endpoint whose container is unknown.
    pub(crate) fn unidentified_endpoints(&self) -> Vec<(String, String)> {
        let all = self
            .unidentified()
            .filter(|held| held.attachment == attachment(&held.attachment.container_id));
        all.filter_map(|held| {
            Some((
                held.record.labels.get(UNIDENTIFIED)?.clone(),
                held.attachment.container_id.clone(),
            ))
        })
        .collect()
    }

    /// Releases the endpoints of containers that stopped while the daemon was down. Their interface
    /// is gone, or back on the host.
    pub(super) fn release_stale_endpoints(&mut self) -> Result<()> {
        let own = self
            .pods
            .ipam()
            .iter()
            .filter(|held| held.attachment == attachment(&held.attachment.container_id));
        let own =
            Vec::from_iter(own.map(|held| (held.attachment.clone(), held.record.created_unix_s)));
        let Some(mut netlink) = (!own.is_empty()).then(Netlink::open).transpose()? else {
            return Ok(());
        };
        for (Attachment { container_id: endpoint, ifname }, created_unix_s) in own {
            let may_be_starting = created_unix_s
                + START_MAX_S.min(self.started.elapsed().as_secs() + 1)
                >= now_unix_s();
            let is_stale = match netlink.find_link(&ifname)? {
                Some(port) => {
                    !port.has_carrier
                        && !may_be_starting
                        && netlink.find_link(&docker_peer(&endpoint))?.is_some()
                }
                None => true,
            };
            if is_stale {
                self.delete_docker_endpoint(&endpoint)?;
            }
        }
        Ok(())
    }
}
