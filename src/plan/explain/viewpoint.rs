//! The plan of any node, made from what another node or the manifests say about it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use api::LeasePhase;
use clusterset::link::{Link, LinkId};
use conf::Settings;
use conf::cluster::{ClusterState, Delta, ObjectName};
use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use overlay::subnet::SubnetMap;
use overlay::underlay::Underlay;
use vswitch::mac::Mac;
use vswitch::port::PortIx;

use crate::compile::{Compiler, Pod, Target};
use crate::inputs::attributes::{Advertised, Attributes};
use crate::inputs::flannel::Endpoint;
use crate::inputs::host::Host;
use crate::inputs::ports::{LinkPort, Ports};
use crate::inputs::stored::Stored;
use crate::inputs::{HeldLease, Identity, Inputs, Probes, Run};
use crate::{Plan, plan};

/// An arbitrary MTU: no query depends on packet size.
pub(super) const MTU: u16 = 1500;

/// The inputs that all nodes of a cluster have in common.
#[derive(Debug, Clone)]
pub struct Shared {
    pub config: Arc<Settings>,
    pub gossip: Arc<SubnetMap>,
    /// The attributes of all nodes, including the one that asks.
    pub attributes: BTreeMap<NodeId, Attributes>,
    pub flannel: Vec<Endpoint>,
    pub links: BTreeMap<LinkId, Link>,
    pub removed_links: Vec<IpNetwork>,
    pub now: Instant,
}

/// The node whose plan is wanted.
#[derive(Debug)]
pub(super) struct Viewpoint<'a> {
    pub(super) id: NodeId,
    pub(super) name: &'a str,
    /// The address in its record, or a placeholder.
    pub(super) underlay: IpAddr,
    pub(super) lease: HeldLease,
    /// The addresses of each of its pods.
    pub(super) pods: &'a [Vec<IpAddr>],
}

impl Viewpoint<'_> {
    /// Plans with only the `services` that matter and without policies, which are evaluated separately.
    pub(super) fn plan(
        &self,
        shared: &Shared,
        state: &ClusterState,
        services: BTreeSet<ObjectName>,
    ) -> Plan {
        let own = shared.attributes.get(&self.id).cloned().unwrap_or_default();
        let address = own.private_link.as_ref().map_or(self.underlay, |link| link.address);
        let host = Host {
            underlay: Some(Underlay { address, interface: String::new(), mtu: MTU }),
            has_interface: true,
            addresses: own.addresses.iter().copied().chain([address]).collect(),
            has_rules: Some(!own.lacks_nftables),
            validates_sources: true,
            ..Host::default()
        };

        let sites =
            overlay::sites::Report { public: own.site, ..overlay::sites::Report::default() };

        let pods = (1..).zip(self.pods).map(|(ix, addresses)| Pod {
            port: PortIx(ix),
            mac: Mac::HOST,
            mtu: MTU,
            addresses: addresses.clone(),
            is_pod: true,
        });
        let pods = Vec::from_iter(pods);
        let port = pods.last().map_or(PortIx(1), |last| PortIx(last.port.0 + 1));
        let link = (!own.links.is_empty()).then_some(LinkPort { port, mtu: MTU });

        let mut compiled = Compiler::new(&shared.config, self.name, state).without_policies();
        let target = Target {
            config: &shared.config,
            name: self.name,
            state,
            underlay: Some(address).filter(|address| !address.is_unspecified()),
            addresses: &host.addresses,
        };
        // The Services depend on the ranges and on the DNS server's address, so those come first.
        compiled.update_services(target, &Delta::default());
        compiled.update_services(target, &Delta { services, ..Delta::default() });

        let inputs = Inputs {
            config: &shared.config,
            identity: &Identity { id: self.id, name: self.name.to_owned(), boot_id: String::new() },
            run: Run::new(false, shared.now),
            unix_s: 0,
            lease: self.lease,
            phase: LeasePhase::Held,
            gossip: &shared.gossip,
            stored: &Stored { egress_claims: own.egress.clone(), ..Stored::default() },
            attributes: &Advertised { own, others: shared.attributes.clone() },
            flannel: &shared.flannel,
            links: &shared.links,
            removed_links: &shared.removed_links,
            state,
            compiled: &compiled,
            ports: &Ports { pods, link, ..Ports::default() },
            host: &host,
            probes: &Probes { sites: Arc::new(sites), ..Probes::default() },
        };
        plan(&inputs, &Plan::default(), shared.now)
    }
}
