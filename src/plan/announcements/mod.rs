//! The addresses that this node announces with ARP, neighbor discovery and BGP, whatever they are
//! for, and the health checks that it answers.

mod balancers;
mod bgp;
pub mod election;
pub mod health_checks;
mod kept;
mod layer2;
mod links;
mod pools;
mod serving;
mod sites;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use vswitch::tables::Tables;

use self::election::{Incumbents, Plans};
use self::health_checks::HealthChecks;
use self::links::Links;
use self::serving::Serving;
use crate::addresses::Addresses;
use crate::draft::{Draft, Subject};
use crate::paths::egress::Egress;
use crate::paths::tunnels::Tunnels;

/// An address to announce. All nodes must derive the same one, because each elects by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announcement {
    /// The address.
    pub address: IpAddr,
    /// The live nodes that may announce it.
    pub eligible: BTreeSet<NodeId>,
    /// Those that can carry its traffic now. If none can, one still answers ARP, so that connections
    /// fail at once.
    pub serving: BTreeSet<NodeId>,
    /// A node uses the first of these that it has, and needs one to be elected. Without any, it uses
    /// the interface whose subnet contains the address, or else the underlay.
    pub interfaces: Vec<String>,
    /// Whether one elected node answers ARP and neighbor discovery.
    pub layer2: bool,
    /// Whether every serving node announces it over BGP.
    pub bgp: bool,
}

/// What this node announces over BGP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Routes {
    /// The address of this node in the underlay.
    pub underlay: IpAddr,
    /// The announced prefixes.
    pub prefixes: BTreeSet<IpNetwork>,
    /// The `MULTI_EXIT_DISC` of those that have one.
    pub metrics: BTreeMap<IpNetwork, u32>,
    /// The indexes of the configured routers that this node connects to.
    pub routers: BTreeSet<usize>,
}

/// What a node announces.
#[derive(Debug, Default)]
pub struct Announcements {
    /// All addresses, in their order.
    pub list: Vec<Announcement>,
    /// The elections to hold on each interface.
    pub plans: Plans,
    /// The holders of the egress addresses.
    pub incumbents: Incumbents,
    /// The prefixes for the routers. While this is `None`, those of the previous run stay.
    pub bgp: Option<Routes>,
    /// The answers for external load balancers.
    pub health_checks: HealthChecks,
    /// The first candidate for each address whose interface this node lacks.
    elsewhere: BTreeMap<IpAddr, Option<NodeId>>,
    /// The other nodes that announce an address out of turn.
    kept_by: BTreeMap<IpAddr, NodeId>,
    /// The nodes that are marked for deletion, or were until they were deleted.
    leaving: BTreeSet<NodeId>,
}

impl Announcements {
    pub(crate) fn plan(
        draft: &mut Draft<'_>,
        addresses: &Addresses,
        tunnels: &Tunnels,
        egress: &Egress,
        tables: &Tables,
        previous: &Self,
    ) -> Self {
        let mut all = Self::default();

        // A secondary network is not reachable externally.
        if !draft.config.secondary {
            all.leaving = serving::leaving(draft, &previous.leaving);
            let serving = Serving::new(draft, tables, &all.leaving);
            all.list = balancers::announcements(draft, &serving);
            all.list.extend(of_egress(egress));

            // An address may be a node's by mistake.
            let has_underlay = draft.host.underlay.is_some();
            all.list.retain(|wanted| has_underlay && !addresses.is_underlay(wanted.address));
            all.list.sort_by_key(|wanted| wanted.address);
            all.plan_layer2(draft);

            all.incumbents = egress.incumbents(draft);
            all.kept_by = kept::exchange(draft, &all);
            all.health_checks = balancers::health_checks(draft);
            draft.report(Subject::PoolsDiffer, pools::disagreement(draft));
            draft.report(Subject::PoolAddresses, pools::unserved(draft.state, addresses));
            draft.report(Subject::Unannounced, pools::unannounced(draft, &all.list));
        }

        let before = previous.bgp.as_ref();
        all.bgp =
            bgp::routes(draft, &all.list, tunnels.is_in_grace, before).or_else(|| before.cloned());
        all
    }

    fn plan_layer2(&mut self, draft: &mut Draft<'_>) {
        let Some(underlay) = &draft.host.underlay else { return };
        links::advertise(draft, &self.list);

        let layer2 = layer2::plan(draft, &Links::new(draft, &underlay.interface), &self.list);
        self.plans = layer2.plans;
        self.elsewhere = layer2.elsewhere;
        draft.report(Subject::AnnouncerLinks, layer2.problem);
    }
}

fn of_egress(egress: &Egress) -> impl Iterator<Item = Announcement> {
    let usable = egress.addresses.iter().filter(|(_, state)| state.conflict.is_none());
    usable.map(|(address, state)| Announcement {
        address: *address,
        eligible: state.eligible.clone(),
        serving: state.serving.clone(),
        interfaces: Vec::new(),
        layer2: true,
        // Only the holder announces it, which the speaker learns from the claims.
        bgp: false,
    })
}
