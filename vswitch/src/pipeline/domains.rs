//! Policy rules with domain names: which DNS responses are recorded, and what they allow.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use crate::flows::{Expiring, FlowTable, Lookup, LookupEntry, Ticks};
use crate::pipeline::switch::sender::{is_link_local, is_martian};
use crate::policy::{BitSet, Found, Named, Question, RuleSet, Traffic};
use crate::service::FrontendKind;
use crate::tables::{Route, Tables};

/// The lookups of one local pod.
#[derive(Debug, Clone, Copy)]
pub struct Client<'t> {
    tables: &'t Tables,
    flows: &'t FlowTable,
    /// All of its addresses. The first one identifies it.
    addresses: &'t [IpAddr],
}

/// A name under which a pod has looked up an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LookedUp {
    /// The queried name.
    pub name: String,
    /// Whether it can allow a new connection.
    pub state: State,
}

/// Whether a lookup counts for a new connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// It does.
    Current,
    /// Its lifetime has ended.
    Expired,
    /// An upstream resolver has returned an [internal](is_internal) address.
    Untrusted,
}

impl<'t> Client<'t> {
    /// Finds the local pod that sends from `address`.
    pub fn find(tables: &'t Tables, flows: &'t FlowTable, address: IpAddr) -> Option<Self> {
        let Route::Port(port) = tables.route(address) else { return None };
        let addresses = &tables.port(port)?.addresses;
        (!addresses.is_empty()).then_some(Self { tables, flows, addresses })
    }

    /// Whether its connections depend on its lookups.
    pub fn has_domain_rules(&self) -> bool {
        self.tables.has_domain_rules(self.addresses)
    }

    /// Records the addresses of a response, each with its lifetime in seconds. `name` is in lower
    /// case and has no trailing dot. It `is_local` unless an upstream resolver contributed.
    pub fn record(
        &self,
        name: &str,
        is_local: bool,
        addresses: impl Iterator<Item = (IpAddr, u32)>,
        now: Instant,
    ) {
        let is_mentioned = self.is_mentioned(name);
        // A denial names pods and Services anyway.
        if is_local && !is_mentioned {
            return;
        }
        let now = self.flows.ticks(now);
        let expiring = addresses
            .map(|(address, lifetime_s)| (address, now.plus(Ticks::from_secs(lifetime_s))));
        let lookup = Lookup { name, is_local, is_mentioned };
        self.flows.lookups().record(self.addresses[0], lookup, expiring, now);
    }

    /// Lets its earlier lookups count for another `lifetime_s` seconds. Call this when it gets its first
    /// rules, because its UDP flows are not tracked yet and look like new ones.
    pub fn revive_lookups(&self, lifetime_s: u32, now: Instant) {
        let until = self.flows.ticks(now).plus(Ticks::from_secs(lifetime_s));
        self.flows.lookups().revive(self.addresses[0], |name| self.is_mentioned(name), until);
    }

    /// Whether one of its rules matches `name`.
    pub fn is_mentioned(&self, name: &str) -> bool {
        self.tables.egress_rules(self.addresses).any(|rules| rules.mentions(name))
    }

    /// Returns the names under which it has looked up `address`, the current ones first.
    pub fn names(&self, address: IpAddr, now: Instant) -> Vec<LookedUp> {
        let now = self.flows.ticks(now);
        let mut names = self.flows.lookups().read(self.addresses[0], address, |entries| {
            Vec::from_iter(entries.iter().rev().map(|entry| LookedUp {
                name: entry.name.to_string(),
                state: self.state(entry, address, now),
            }))
        });
        names.sort_by_key(|found| found.state);
        names
    }

    fn state(&self, entry: &LookupEntry, address: IpAddr, now: Ticks) -> State {
        if !entry.is_local && is_internal(self.tables, address) {
            State::Untrusted
        } else if now < entry.expires() {
            State::Current
        } else {
            State::Expired
        }
    }

    /// Finds the deciding rule for a connection of the pod. If it `is_open` already, expired lookups
    /// count too. The cluster's own name of a `frontend` stands for its endpoints, and any name of an
    /// [external](external_traffic) one for that address and its port.
    #[inline(never)]
    pub(super) fn find_rule<'r>(
        &self,
        (rules, selectors): (&'r RuleSet, &BitSet),
        (question, frontend): (&Question, Option<SocketAddr>),
        is_open: bool,
        now: Ticks,
    ) -> Found<'r> {
        let worst = if is_open { State::Expired } else { State::Current };
        let (lookups, pod) = (self.flows.lookups(), self.addresses[0]);
        let external = frontend.and_then(|frontend| {
            let traffic = external_traffic(self.tables, frontend, question.traffic)?;
            Some(Named { name: "", address: frontend.ip(), traffic })
        });

        let find = |of_frontend: &[Arc<LookupEntry>]| {
            lookups.read(pod, question.to, |of_endpoint| {
                if !is_open {
                    of_endpoint.iter().chain(of_frontend).for_each(|entry| entry.note_demand());
                }

                let own = of_frontend.iter().filter(|entry| entry.is_local);
                let direct = of_endpoint.iter().chain(own);
                let direct = direct.filter(|entry| self.state(entry, question.to, now) <= worst);
                let public =
                    of_frontend.iter().filter(|entry| !entry.is_local && external.is_some());
                let public = public.filter(|entry| is_open || now < entry.expires());
                direct.clone().chain(public.clone()).for_each(|entry| entry.note_use());

                let Question { to: address, traffic, .. } = *question;
                let direct = direct.map(|entry| Named { name: &entry.name, address, traffic });
                let public =
                    public.filter_map(|entry| Some(Named { name: &entry.name, ..external? }));
                rules.find_named(traffic, address, selectors, &direct.chain(public))
            })
        };
        frontend.map_or_else(|| find(&[]), |frontend| lookups.read(pod, frontend.ip(), find))
    }

    /// Returns the names without a wildcard that its rules allow.
    pub fn exact_names(&self) -> impl Iterator<Item = &'t str> {
        self.tables.egress_rules(self.addresses).flat_map(RuleSet::exact_names)
    }

    /// Returns the names that it still connects to, and whose responses end within `lead_s` seconds
    /// or have ended. A name is returned again only after another connection attempt.
    pub fn take_expiring(&self, lead_s: u32, now: Instant) -> Vec<Expiring> {
        let until = self.flows.ticks(now).plus(Ticks::from_secs(lead_s));
        self.flows.lookups().take_expiring(self.addresses[0], until)
    }
}

/// Returns the traffic as it was sent to `frontend`, if that is a LoadBalancer IP or an external IP.
/// Such an address is meant for clients outside the cluster, so any name may lead to it.
pub fn external_traffic(
    tables: &Tables,
    frontend: SocketAddr,
    traffic: Traffic,
) -> Option<Traffic> {
    let Traffic::Port { protocol, .. } = traffic else { return None };
    let (_, kind) = tables.services().frontend(frontend.ip(), frontend.port(), protocol)?;
    let is_external = matches!(kind, FrontendKind::LoadBalancer | FrontendKind::ExternalIp);
    is_external.then_some(Traffic::Port { protocol, port: frontend.port() })
}

/// Whether `address` belongs to the cluster or is link-local. The owner of an allowed zone could
/// otherwise open the way to pods, nodes and metadata services.
pub fn is_internal(tables: &Tables, address: IpAddr) -> bool {
    tables.route(address) != Route::Outside
        || is_link_local(address)
        || is_martian(tables, address)
        || tables.is_host_address(address)
}

/// Removes the lookups that have expired and that no connection needs. It may read all flows.
pub fn tidy(tables: &Tables, flows: &FlowTable, now: Instant) {
    let pod_of = |address| Some(Client::find(tables, flows, address)?.addresses[0]);
    flows.tidy_lookups(pod_of, now);
}
