//! The endpoints of Docker containers.
//!
//! Docker asks for an interface before the container's namespace exists. An endpoint therefore begins
//! as a veth pair with both ends on the host. Once Docker has moved one, it is *placed*: its record
//! identifies the namespace, and it is like any other pod's.
//!
//! The endpoints of release 0.1.1 are host devices without a namespace, until their container restarts.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{fs, slice};

use anyhow::{Context as _, Result};
use api::containers::Container;
use cni::link::{Netlink, Pair, PodInterface};
use conf::cluster::Labels;
use ipam::{
    AddressRequest, Allocation, Attachment, Extras, HostPort, Ipam, Netns, PortKind, Record,
};
use ipnetwork::IpNetwork;
use kernel::host::docker_config::DockerConfig;
use overlay::node_id::NodeId;
use overlay::state_file;
use plan::compile::subnet_addresses::Choices;
use plan::inputs::membership;
use plan::inputs::ports;
use tokio::sync::watch;

use super::idle_subnets::IdleSubnets;
use super::late::Late;
use super::published::{PortRequest, Reservations};
use super::restarts::{Candidates, Restarts};
use super::sandboxes::{DnsPorts, Preparations};
use super::{Containers, UNIDENTIFIED};
use crate::control::context::now_unix_s;
use crate::control::diagnostics::Subject;
use crate::control::pods::device::{self, DOCKER};
use crate::control::pods::{LocalPods, gateways_of};

/// The file in the state directory with the path of the Docker Engine's socket.
const ENGINE_FILE: &str = "docker-socket";

/// How many seconds Docker may take to move the interface into the container.
const START_MAX_S: u64 = 120;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DockerEndpoint {
    pub(crate) id: String,
    pub(crate) mac: ipam::Mac,
    pub(crate) addresses: Vec<IpAddr>,
    /// The ID of its network, while its container is unknown.
    pub(crate) unidentified_in: Option<String>,
    /// The ID of its container.
    pub(crate) container: Option<String>,
    /// The path that the container's namespace has or will have.
    pub(crate) sandbox: Option<PathBuf>,
    pub(crate) is_placed: bool,
    pub(crate) is_internal: bool,
    /// Whether Docker is sure to know its gateway, as it is for a container's first endpoint.
    pub(crate) has_gateway: bool,
}

/// What Docker has to configure for an endpoint that has joined its container.
#[derive(Debug)]
pub(crate) struct Joined {
    pub(crate) gateways: Vec<IpAddr>,
    /// Whether it is the container's first. The gateways are the same for all.
    pub(crate) is_first: bool,
    pub(crate) mac: ipam::Mac,
    /// The addresses that it has requested in its network's subnets.
    pub(crate) fixed: Vec<IpAddr>,
}

/// What Docker has requested for an endpoint that has yet to join its container.
#[derive(Debug, Default)]
struct Requests {
    ports: Vec<PortRequest>,
    fixed: Vec<IpAddr>,
}

impl DockerEndpoint {
    pub(super) fn of(held: &Allocation) -> Self {
        let id = held.attachment.container_id.clone();
        let uid = held.record.pod.as_ref().and_then(|pod| pod.uid.clone());
        Self {
            mac: held.mac,
            addresses: held.addresses().collect(),
            unidentified_in: held.record.labels.get(UNIDENTIFIED).cloned(),
            // Release 0.1.1 recorded the endpoint's own ID.
            container: uid.filter(|uid| *uid != id),
            sandbox: sandbox_of(held).map(Path::to_owned),
            is_placed: held.record.port.netns() == device::netns_of(held),
            is_internal: membership::is_internal(held),
            has_gateway: membership::rank(held) == 0,
            id,
        }
    }

    pub(crate) fn is_in(&self, sandbox: &Path) -> bool {
        self.sandbox.as_deref() == Some(sandbox)
    }
}

#[derive(Debug, Default)]
pub(in crate::control) struct DockerState {
    pub(super) endpoints: watch::Sender<Vec<DockerEndpoint>>,
    /// The fixed address in whose place each pod address was last offered.
    offered_for: BTreeMap<IpAddr, IpAddr>,
    requests: BTreeMap<String, Requests>,
    /// The ports that Docker has taken from each endpoint.
    pub(super) revoked_ports: BTreeMap<String, Vec<HostPort>>,
    reservations: Reservations,
    pub(super) restarts: Restarts,
    pub(super) choices: Choices,
    pub(in crate::control) late: Late,
    pub(in crate::control) idle_subnets: IdleSubnets,
    /// The nodes that know no former holder of each endpoint's addresses.
    informed: BTreeMap<String, BTreeSet<NodeId>>,
    pub(super) preparations: watch::Sender<Preparations>,
    /// The DNS servers for which the relay may stand in, by their namespaces.
    pub(super) dns_ports: BTreeMap<PathBuf, DnsPorts>,
    /// When a container has last waited for the node in vain.
    gave_up: Option<Instant>,
    /// Docker's data directory.
    pub(super) root: Option<PathBuf>,
    /// Its settings. They are read again whenever a container publishes ports.
    pub(super) config: OnceCell<Result<DockerConfig, String>>,
}

impl DockerState {
    pub(super) fn config(&self) -> Result<DockerConfig, String> {
        self.config.get_or_init(|| DockerConfig::read().map_err(|why| format!("{why:#}"))).clone()
    }

    /// Tells the subscribers about changed endpoints, and reserves their ports.
    pub(in crate::control) fn update(&mut self, ipam: &Ipam) {
        self.reservations.update(endpoints(ipam).flat_map(|held| &held.record.extras.host_ports));
        let new = Vec::from_iter(endpoints(ipam).map(DockerEndpoint::of));
        if *self.endpoints.borrow() != new {
            self.endpoints.send_replace(new);
        }
    }

    /// Returns the identified containers of both runtimes by address.
    pub(in crate::control) fn containers(&self, ipam: &Ipam) -> BTreeMap<IpAddr, ports::Container> {
        let mut containers = BTreeMap::new();
        for held in ipam.iter().filter(|held| held.record.labels.contains_key(Labels::CONTAINER)) {
            let Some(id) = held.record.pod.as_ref().and_then(|pod| pod.uid.clone()) else {
                continue;
            };

            let informed = self.informed.get(&held.attachment.container_id);
            let container =
                ports::Container { id, informed: informed.cloned().unwrap_or_default() };
            containers.extend(held.addresses().map(|address| (address, container.clone())));
        }
        containers
    }
}

/// Returns the name of the end that Docker moves into the container.
pub(crate) fn docker_peer(endpoint: &str) -> String {
    format!("weftC{endpoint:.10}")
}

fn attachment(endpoint: &str) -> Attachment {
    Attachment { container_id: endpoint.to_owned(), ifname: docker_peer(endpoint) }
}

/// Returns the endpoints, those of each container in the order in which they have joined.
pub(super) fn endpoints(ipam: &Ipam) -> impl Iterator<Item = &Allocation> {
    let mut all = Vec::from_iter(ipam.iter().filter(|held| device::is_docker(held)));
    all.sort_by_key(|held| membership::rank(held));
    all.into_iter()
}

fn sandbox_of(held: &Allocation) -> Option<&Path> {
    Some(&*held.record.port.netns()?.path).filter(|path| !path.as_os_str().is_empty())
}

/// Requests `addresses` regardless of the reuse delay, or any free ones.
fn request(addresses: Vec<IpAddr>) -> AddressRequest {
    AddressRequest { is_delegated: !addresses.is_empty(), addresses, ..AddressRequest::default() }
}

/// The operations of the Docker driver that only change records.
pub(crate) struct Docker<'a>(pub(in crate::control) Containers<'a>);

impl Docker<'_> {
    pub(crate) fn subscribe(&self) -> watch::Receiver<Vec<DockerEndpoint>> {
        self.0.docker.endpoints.subscribe()
    }

    pub(crate) fn set_engine_socket(&self, path: &str) -> Result<()> {
        Ok(state_file::write(&self.0.cx.config.paths.state.join(ENGINE_FILE), path.as_bytes())?)
    }

    pub(crate) fn engine_socket(&self) -> Result<PathBuf> {
        let path = fs::read_to_string(self.0.cx.config.paths.state.join(ENGINE_FILE));
        Ok(path.context("Docker's socket is unknown: run `weft containers setup docker`")?.into())
    }

    pub(crate) fn ipv4_range(&self) -> Option<IpNetwork> {
        self.0.cx.config.lease.ranges.iter().copied().find(IpNetwork::is_ipv4)
    }

    pub(crate) fn ipv6_range(&self) -> Option<IpNetwork> {
        self.0.cx.config.lease.ranges.iter().copied().find(IpNetwork::is_ipv6)
    }

    pub(crate) fn check_ready(&self) -> Result<()> {
        self.0.node.check_ready(self.0.cx)?;
        self.0.cluster.gap_in_objects().map_or(Ok(()), |gap| Err(anyhow::Error::msg(gap)))
    }

    pub(crate) fn gave_up(&self) -> Option<Instant> {
        self.0.docker.gave_up
    }

    pub(crate) fn give_up(&mut self, now: Instant) {
        self.0.docker.gave_up = Some(now);
    }

    /// Whether a container has stopped recently, so that the offer of an address needs candidates.
    pub(crate) fn expects_restart(&self) -> bool {
        self.0.docker.restarts.has_any(Instant::now())
    }

    /// Returns an endpoint's addresses, if other nodes may still know another container there than
    /// the one with the ID `container`.
    pub(crate) fn addresses_in_doubt(
        &self,
        endpoint: &str,
        container: Option<&str>,
    ) -> Option<Vec<IpAddr>> {
        let addresses = Vec::from_iter(self.find(endpoint)?.addresses());
        self.0
            .docker
            .restarts
            .is_in_doubt(container, &addresses, Instant::now())
            .then_some(addresses)
    }

    /// Records the nodes that have confirmed that they know no other container there.
    pub(crate) fn set_informed(&mut self, endpoint: &str, nodes: BTreeSet<NodeId>) {
        if self.find(endpoint).is_some() {
            self.0.docker.informed.insert(endpoint.to_owned(), nodes);
        }
    }

    /// Returns a free address for an endpoint that Docker is about to create: `wanted`, if given
    /// and not translated.
    ///
    /// The address is allocated and released again. The reuse delay keeps it from other pods, and
    /// nothing leaks if the endpoint is never created.
    pub(super) fn offer_address(
        &mut self,
        wanted: Option<IpAddr>,
        is_ipv4: bool,
        candidates: &Candidates,
    ) -> Result<IpAddr> {
        // The endpoint's creation checks it. Docker also requests a network's auxiliary addresses so.
        if let Some(wanted) = wanted
            && !self.0.is_translated(wanted.into())
        {
            self.0.docker.remember_request(wanted, true, &self.0.cx.config.paths.state);
            return Ok(wanted);
        }
        let (offer, now) = (attachment("offer"), now_unix_s());
        let record = self.record("", &offer);
        let ipam = self.0.pods.ipam_mut();
        ipam.release(&offer, now)?;
        let former = self.0.docker.restarts.offer(candidates, is_ipv4, Instant::now());
        // Another pod may have taken the former address.
        let allocation = ipam
            .allocate(&offer, record.clone(), &request(Vec::from_iter(former)))
            .or_else(|_taken| ipam.allocate(&offer, record, &AddressRequest::default()))?;
        ipam.release(&offer, now)?;
        let address = allocation.addresses().find(|address| address.is_ipv4() == is_ipv4);
        let address = address.with_context(|| {
            format!("this node has no IPv{} subnet", if is_ipv4 { 4 } else { 6 })
        })?;

        self.0.docker.remember_request(address, false, &self.0.cx.config.paths.state);

        let offered_for = &mut self.0.docker.offered_for;
        offered_for.retain(|offered, fixed| *offered != address && Some(*fixed) != wanted);
        offered_for.extend(wanted.map(|fixed| (address, fixed)));
        Ok(address)
    }

    fn record(&self, network: &str, attachment: &Attachment) -> Record {
        Record {
            network: DOCKER.to_owned(),
            pod: None,
            labels: [UNIDENTIFIED, membership::DOCKER_NETWORK]
                .map(|key| (key.to_owned(), format!("{network:.12}")))
                .into(),
            port: self.port(attachment, device::awaited_netns(PathBuf::new())),
            extras: Extras::default(),
            created_unix_s: now_unix_s(),
            boot_id: self.0.cx.identity.boot_id.clone(),
        }
    }

    fn port(&self, attachment: &Attachment, netns: Netns) -> PortKind {
        PortKind::Pair { netns, id: device::fast_pair_id(&self.0.cx.config.network, attachment) }
    }

    pub(super) fn find(&self, endpoint: &str) -> Option<Allocation> {
        endpoints(self.0.pods.ipam()).find(|held| held.attachment.container_id == endpoint).cloned()
    }

    /// Returns the endpoints in the namespace of `held`.
    pub(super) fn beside(&self, held: &Allocation) -> Vec<Allocation> {
        let all = endpoints(self.0.pods.ipam());
        all.filter(|other| sandbox_of(other).is_some() && sandbox_of(other) == sandbox_of(held))
            .cloned()
            .collect()
    }

    pub(super) fn save(&mut self, held: Allocation) -> Result<Allocation> {
        Ok(self.0.pods.ipam_mut().allocate(
            &held.attachment,
            held.record,
            &AddressRequest::default(),
        )?)
    }

    /// Allocates the addresses of a blocked endpoint on the Docker network `network`.
    pub(super) fn allocate(
        &mut self,
        (network, endpoint): (&str, &str),
        (addresses, mac): (Vec<IpAddr>, Option<ipam::Mac>),
        ports: Vec<PortRequest>,
    ) -> Result<Allocation> {
        let attachment = attachment(endpoint);
        let record = self.record(network, &attachment);
        for range in self.0.cluster.service_tables().ranges() {
            if let Some(address) = addresses.iter().find(|address| range.contains(**address)) {
                anyhow::bail!(
                    "{address} is in the cluster's Service range {range}: give the network another subnet"
                );
            }
        }

        let Containers { docker, cx, pods, node, .. } = &mut self.0;
        pods.check_advertisable(node, &attachment, &record)?;

        // Docker sets the address anyway, and the switch follows that like any other change.
        let mac = mac.filter(|mac| pods.ipam().iter().all(|held| held.mac != *mac));
        let fixed = addresses.iter().filter_map(|own| docker.offered_for.remove(own)).collect();
        let request = AddressRequest { mac, ..request(addresses) };
        let held = pods.ipam_mut().allocate(&attachment, record, &request)?;
        docker.requests.insert(endpoint.to_owned(), Requests { ports, fixed });
        pods.report_free_addresses(cx);
        Ok(held)
    }

    pub(super) fn create_veth(&self, held: &Allocation) -> Result<()> {
        let mut netlink = Netlink::open()?;
        let pair = Pair::new(device::fast_pair_id(&self.0.cx.config.network, &held.attachment));
        netlink.create_veth(&pair.veth, &held.attachment.ifname, None)?;
        let peer = netlink.link(&held.attachment.ifname)?.index;
        let mtu = self.0.node.pod_mtu().into();
        netlink.set_mtu(peer, mtu)?;

        let gateways = gateways_of(self.0.node, held);
        PodInterface { mac: held.mac.0, mtu, gateways, ..PodInterface::default() }
            .mark(&mut netlink, peer)?;
        Ok(netlink.set_mac(peer, held.mac.0)?)
    }

    /// Records the path that an endpoint's namespace will have, and its rank there.
    pub(super) fn start_join(&mut self, endpoint: &str, sandbox: PathBuf) -> Result<Allocation> {
        let mut held = self.find(endpoint).context("unknown endpoint")?;
        held.record.port = self.port(&held.attachment, device::awaited_netns(sandbox));
        let rank = membership::rank_after(self.beside(&held).iter());
        held.record.labels.extend(rank);
        self.save(held)
    }

    /// Publishes the ports.
    pub(super) fn finish_join(&mut self, held: &Allocation) -> Result<Joined> {
        let endpoint = &held.attachment.container_id;
        // Docker asks again later, but only on the network that it takes for the default route.
        let Requests { ports, fixed } = self.0.docker.requests.remove(endpoint).unwrap_or_default();
        self.publish(endpoint, &ports)?;
        self.notify();

        // Without gateways, an endpoint cannot win the default route against a bridge. But only the first has
        // routes to them, and before version 28 Docker sets up a new container's endpoints in another order.
        let is_first = self.beside(held).len() == 1;
        let is_set_up_now = sandbox_of(held).is_some_and(cni::netns::is_netns);
        let has_gateways = is_first || (is_set_up_now && !membership::is_internal(held));

        let gateways = if has_gateways { gateways_of(self.0.node, held) } else { Vec::new() };
        Ok(Joined { gateways, is_first, mac: held.mac, fixed })
    }

    pub(super) fn notify(&mut self) {
        self.0.docker.update(self.0.pods.ipam());
    }

    /// Returns the endpoints that `container` has in other namespaces than that of `held`.
    pub(super) fn of_earlier_runs(&self, held: &Allocation, container: &Container) -> Vec<String> {
        endpoints(self.0.pods.ipam())
            .filter(|other| sandbox_of(other) != sandbox_of(held))
            .map(DockerEndpoint::of)
            .filter(|other| other.container.as_ref() == Some(&container.id))
            .map(|other| other.id)
            .collect()
    }

    /// Records the namespace into which Docker has moved an interface.
    pub(super) fn place(&mut self, endpoint: &str) -> Result<()> {
        let Some(mut held) = self.find(endpoint) else { return Ok(()) };
        let netns = device::identify(sandbox_of(&held).context("the endpoint has not joined")?)?;
        held.record.port = self.port(&held.attachment, netns);
        let held = self.save(held)?;
        Ok(self.0.pods.enter_netns(&held)?)
    }

    /// Keeps an endpoint's replies off the bridge that its container is also on.
    pub(crate) fn route_beside_bridge(&self, endpoint: &str) -> Result<()> {
        let Some(held) = self.find(endpoint) else { return Ok(()) };
        Ok(LocalPods::route_replies(&held)?)
    }

    /// Forgets an endpoint's pending requests. Returns its allocation, with any revoked ports.
    pub(super) fn start_delete(&mut self, endpoint: &str) -> Option<Allocation> {
        self.0.docker.requests.remove(endpoint);
        self.0.docker.informed.remove(endpoint);
        let revoked = self.0.docker.revoked_ports.remove(endpoint);
        let mut held = self.find(endpoint)?;
        if let Some(revoked) = revoked {
            held.record.extras.host_ports = revoked;
        }
        Some(held)
    }

    /// Remembers a detached endpoint's addresses for a restart, and passes its ports and default route on.
    pub(super) fn finish_delete(&mut self, held: Allocation) -> Result<()> {
        self.0.docker.idle_subnets.note(&held);
        self.0.docker.remember(slice::from_ref(&held), &self.0.cx.config.paths.state);
        if let PortKind::AfPacket { device, .. } = &held.record.port {
            let mut netlink = Netlink::open()?;
            netlink.find_link(device)?.map_or(Ok(()), |link| netlink.delete_link(link.index))?;
        }
        self.pass_on_ports(held.clone())?;
        self.pass_on_default_route(&held)
    }

    /// Returns the endpoints whose namespace is gone, or whose interface is gone or back on the host.
    /// Also reports those that stay in a namespace that this daemon cannot see.
    pub(super) fn stale(&mut self) -> Result<Vec<String>> {
        let (mut stale, mut hidden) = (Vec::new(), None);
        let mut all = endpoints(self.0.pods.ipam()).peekable();
        if all.peek().is_some() {
            let mut netlink = Netlink::open()?;
            let mut is_on_host = |name: &str| netlink.find_link(name).map(|link| link.is_some());
            for held in &mut all {
                let DockerEndpoint { id, is_placed, sandbox, .. } = DockerEndpoint::of(held);
                let is_due = is_placed || held.record.created_unix_s + START_MAX_S < now_unix_s();
                let host_end = device::pair_of(held)
                    .map_or_else(|| held.attachment.ifname.clone(), |pair| pair.veth);
                // In a known namespace, a deleted interface is created again.
                let is_gone = device::netns_of(held).is_none() && !is_on_host(&host_end)?;
                if is_gone
                    || !device::may_be_alive(held)
                    || (is_due && is_on_host(&docker_peer(&id))?)
                {
                    stale.push(id);
                } else if is_due && !is_placed {
                    hidden = sandbox;
                }
            }
        }
        drop(all);
        let problem = hidden.map(|path| {
            format!(
                "a Docker container lacks cluster DNS and aliases because weftd cannot enter {}: \
                 run dockerd in the host's mount namespace",
                path.display()
            )
        });
        self.0.cx.diagnostics.set_problem(Subject::DockerNamespaces, problem);
        Ok(stale)
    }
}
