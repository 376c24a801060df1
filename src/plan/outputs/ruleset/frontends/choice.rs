//! The chains that pick an endpoint for a new connection, or refuse it.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;
use vswitch::service::{Endpoint, Frontend, Service, TrafficPolicy};
use vswitch::verdict::Reason;

use super::parts::Parts;
use super::{Frontends, PREFIX};
use crate::outputs::ruleset::syntax::any_of;
use crate::outputs::ruleset::{Ip, Rule, Set, when};

/// Where a connection's first packet carries the index of its endpoint. A map with the hash itself in its
/// key would need `typeof`, with which `nft` 1.0.6 cannot add elements. Marks belong to other programs.
pub(super) const INDEX: &str = "meta priority";

/// All nodes have the same seed and order of endpoints, so they pick alike after a failover.
const SEED: u32 = 0x7765_6674;

/// How long a client whose session has expired is not sent to the endpoint of its address again.
const EXPIRED_MEMORY: Duration = Duration::from_secs(3600);

/// The reasons for which these chains refuse a connection. Each has a counter of its name.
pub const REFUSALS: [Reason; 4] =
    [Reason::NoEndpoint, Reason::NoLocalEndpoint, Reason::SourceRange, Reason::Awaited];

/// The position of an endpoint in the pool of a traffic policy.
#[derive(Debug, Clone, Copy)]
pub(super) struct Index {
    policy: TrafficPolicy,
    position: usize,
}

impl Index {
    /// Returns the major part of the priority, which no queueing discipline is likely to have.
    fn major(policy: TrafficPolicy) -> &'static str {
        match policy {
            TrafficPolicy::Cluster => "7767",
            TrafficPolicy::Local => "7768",
        }
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:x}", Self::major(self.policy), self.position)
    }
}

/// How the frontends of one Service pick.
pub(super) struct Choices<'a> {
    frontends: &'a Frontends,
    pub(super) service: &'a Service,
    pub(super) ip: Ip,
}

impl<'a> Choices<'a> {
    pub(super) fn new(frontends: &'a Frontends, service: &'a Service) -> Self {
        Self { frontends, service, ip: service.spec().family.into() }
    }

    /// Iterates over the endpoints that any client may get.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = (Index, &'a Endpoint)> {
        let is_local = self.service.spec().external_policy == TrafficPolicy::Local;
        let local = self.pool(TrafficPolicy::Local).filter(move |_| is_local);
        self.pool(TrafficPolicy::Cluster).chain(local)
    }

    /// Adds what the Service's frontend at `ix` needs to `parts`, and returns the name of its chain.
    pub(super) fn add_chain(&self, parts: &mut Parts, ix: usize, frontend: &Frontend) -> String {
        let mut rules = Vec::from_iter(self.source_check(frontend));
        let mut last = self.add_pool(parts, TrafficPolicy::Cluster);

        // The traffic policy does not restrict the host's own connections.
        if self.service.spec().external_policy == TrafficPolicy::Local {
            rules.push(when!("meta iif 0").goto(last));
            last = self.add_pool(parts, TrafficPolicy::Local);
        }
        if rules.is_empty() {
            return last;
        }

        let name = self.own_name(ix);
        rules.push(Rule::always().goto(last));
        parts.own_chains.insert(name.clone(), rules);
        name
    }

    fn pool(&self, policy: TrafficPolicy) -> impl Iterator<Item = (Index, &'a Endpoint)> + use<'a> {
        let pool = match policy {
            TrafficPolicy::Cluster => self.service.cluster(),
            TrafficPolicy::Local => self.service.local(),
        };
        let members = self.service.members(pool).enumerate();
        members.map(move |(position, endpoint)| (Index { policy, position }, endpoint))
    }

    /// Returns the rule that drops the clients outside the source ranges.
    fn source_check(&self, frontend: &Frontend) -> Option<Rule> {
        let Frontend::LoadBalancer { source_ranges, .. } = frontend else { return None };
        if source_ranges.is_empty() {
            return None;
        }

        let mut admitted = self.ip.among(source_ranges);
        let nodes = self.frontends.services.node_addresses().iter();
        let is_admitted = |address: &IpAddr| admitted.iter().any(|range| range.contains(*address));

        // A node that has such an address uses it as the source of its own connections.
        if nodes.filter(|node| !node.is_loopback()).any(is_admitted) {
            admitted.extend(self.service.load_balancer_ips().map(IpNetwork::from));
        }

        let others = any_of(admitted).map(|admitted| when!("{} saddr != {admitted}", self.ip));
        Some(others.unwrap_or_default().drop_as(Reason::SourceRange.as_str()))
    }

    /// Adds the chain that picks from the pool of `policy`, and returns its name.
    fn add_pool(&self, parts: &mut Parts, policy: TrafficPolicy) -> String {
        let count = self.pool(policy).count();
        if count == 0 {
            return self.add_refusal(parts);
        }

        let pool = match policy {
            TrafficPolicy::Cluster => "cluster",
            TrafficPolicy::Local => "local",
        };
        if let Some(timeout) = self.service.spec().affinity {
            let name = self.own_name(pool);
            let rules = self.add_sessions(parts, policy, timeout);
            parts.own_chains.insert(name.clone(), rules);
            return name;
        }

        let name = format!("{PREFIX}{pool}{}_{count}", self.ip.version());
        parts.shared_chains.insert(name.clone(), vec![self.by_connection(policy)]);
        name
    }

    fn add_refusal(&self, parts: &mut Parts) -> String {
        let reason = if self.frontends.is_incomplete {
            Reason::Awaited
        } else if self.service.has_endpoint() {
            Reason::NoLocalEndpoint
        } else {
            Reason::NoEndpoint
        };

        let rules = if reason == Reason::NoEndpoint {
            vec![
                Rule::always().count_as(reason.as_str()),
                when!("meta l4proto tcp").run("reject with tcp reset"),
                Rule::always().run("reject"),
            ]
        } else {
            vec![Rule::always().drop_as(reason.as_str())]
        };

        let name = format!("{PREFIX}{reason}");
        parts.shared_chains.insert(name.clone(), rules);
        name
    }

    /// Adds a set of clients for each endpoint, and returns the rules for session affinity. A new
    /// client gets the endpoint of its address, which is the same on all nodes.
    fn add_sessions(
        &self,
        parts: &mut Parts,
        policy: TrafficPolicy,
        timeout: Duration,
    ) -> Vec<Rule> {
        let client = format!("{} saddr", self.ip);
        let mut add_set = |of: &str, timeout: Duration| {
            // A set cannot change its timeout, so its name has that.
            let timeout = format!("{}s", timeout.as_secs());
            let name = self.own_name(format_args!("{of}_{timeout}"));
            let set = Set::new(&name, self.ip.address_type()).learned_for(timeout);
            parts.sessions.insert(name.clone(), set);
            name
        };

        let known = add_set("known", timeout + EXPIRED_MEMORY);
        let mut picks = vec![
            self.by_hash(&client, policy),
            when!("{client} @{known}").then(&self.by_connection(policy)),
        ];
        let mut notes = vec![Rule::always().run(format!("update @{known} {{ {client} }}"))];

        for (index, endpoint) in self.pool(policy) {
            let address = endpoint.address.to_string().replace(':', ".");
            let clients = add_set(&format!("{address}_{}", endpoint.port), timeout);

            picks.push(when!("{client} @{clients}").run(format!("{INDEX} set {index}")));
            notes.push(when!("{INDEX} {index}").run(format!("update @{clients} {{ {client} }}")));
        }

        [picks, notes].concat()
    }

    fn by_connection(&self, policy: TrafficPolicy) -> Rule {
        self.by_hash(&format!("{} saddr . th sport", self.ip), policy)
    }

    fn by_hash(&self, key: &str, policy: TrafficPolicy) -> Rule {
        let count = self.pool(policy).count();
        let first = format!("0x{}0000", Index::major(policy));
        let hash = format!("jhash {key} mod {count} seed {SEED:#x} offset {first}");

        Rule::always().run(format!("{INDEX} set {hash}"))
    }

    fn own_name(&self, suffix: impl fmt::Display) -> String {
        format!("{PREFIX}{:016x}_{suffix}", self.service.id())
    }
}
