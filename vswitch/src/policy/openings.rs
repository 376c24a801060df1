//! What a pod's egress rules leave open, whichever peers exist. Its DNS queries depend on that.

use std::collections::{BTreeSet, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use foldhash::fast::RandomState;
use ipnetwork::IpNetwork;

use super::{Action, BitSet, Match, Peers, Rule, RuleSet, Traffic};
use crate::service::Protocol;

/// The port of DNS over UDP and TCP.
pub const DNS_PORT: u16 = 53;

const DNS_PROTOCOLS: [Protocol; 2] = [Protocol::Udp, Protocol::Tcp];

/// Consecutive addresses of one family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressRange {
    /// The first address.
    pub first: IpAddr,
    /// The address after the last one, unless the range reaches the end of its family.
    end: Option<IpAddr>,
}

impl AddressRange {
    /// Whether any of its addresses is outside the prefixes that `covering` returns for them.
    pub fn has_uncovered(&self, covering: impl Fn(IpAddr) -> Option<IpNetwork>) -> bool {
        let is_inside = |address: &IpAddr| self.end.is_none_or(|end| *address < end);

        let mut next = Some(self.first);
        while let Some(address) = next.filter(is_inside) {
            let Some(prefix) = covering(address) else { return true };
            next = after(prefix);
        }
        false
    }
}

impl RuleSet {
    /// Whether the pod may query a DNS server in a pod with these `selectors`, or a rule for port 53 lets
    /// it query any other. `pod` is an address in the pod range.
    pub fn allows_dns(&self, pod: IpAddr, selectors: &BitSet) -> bool {
        let allows = |address, selectors: &BitSet| {
            let mut queries = DNS_PROTOCOLS.into_iter();
            queries.any(|protocol| {
                self.allows(Traffic::Port { protocol, port: DNS_PORT }, address, selectors)
            })
        };
        let allows_peer = |rule: &Rule| match &rule.peers {
            Peers::Everybody => allows(pod, &BitSet::default()),
            Peers::Some { selectors, blocks } => {
                selectors.iter().any(|selector| allows(pod, &BitSet::from_iter([*selector])))
                    || blocks.iter().any(|block| allows(block.cidr.network(), &BitSet::default()))
            }
        };

        allows(pod, selectors) || self.effective().filter(|rule| is_for_dns(rule)).any(allows_peer)
    }

    /// Returns the addresses to which any traffic is allowed without a selector or a domain name.
    pub fn open_ranges(&self) -> &[AddressRange] {
        self.open_ranges.get_or_init(|| {
            let kinds = self.kinds_of_traffic();
            let is_open = |range: &AddressRange| {
                kinds.iter().any(|traffic| self.allows(*traffic, range.first, &BitSet::default()))
            };
            self.uniform_ranges().into_iter().filter(is_open).collect()
        })
    }

    fn allows(&self, traffic: Traffic, address: IpAddr, selectors: &BitSet) -> bool {
        match self.find(traffic, address, selectors).by {
            Match::Rule(rule) => rule.action != Action::Deny,
            Match::Isolated => false,
            Match::Nothing => true,
        }
    }

    /// Divides all addresses into ranges within which no rule makes a difference.
    fn uniform_ranges(&self) -> Vec<AddressRange> {
        let mut starts =
            BTreeSet::from([IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)]);
        for prefix in self.ranges() {
            starts.insert(prefix.network());
            starts.extend(after(*prefix));
        }

        let range = |first: &IpAddr| {
            let next = starts.range(first..).nth(1).copied();
            AddressRange { first: *first, end: next.filter(|end| end.is_ipv4() == first.is_ipv4()) }
        };
        starts.iter().map(range).collect()
    }

    /// Returns a sample of each kind of traffic that the rules distinguish.
    fn kinds_of_traffic(&self) -> Vec<Traffic> {
        let mut kinds = vec![Traffic::Portless];
        let mut seen = HashSet::<_, RandomState>::default();

        for entry in self.effective().flat_map(|rule| &rule.ports) {
            let bounds = [Some(*entry.ports.start()), entry.ports.end().checked_add(1)];
            let samples = bounds.into_iter().flatten();
            let samples = samples.map(|port| Traffic::Port { protocol: entry.protocol, port });
            kinds.extend(samples.filter(|traffic| seen.insert(*traffic)));
        }
        kinds
    }
}

fn is_for_dns(rule: &Rule) -> bool {
    rule.action != Action::Deny
        && rule.ports.iter().any(|entry| entry.ports == (DNS_PORT..=DNS_PORT))
}

/// Returns the address that follows `prefix`.
fn after(prefix: IpNetwork) -> Option<IpAddr> {
    match prefix.broadcast() {
        IpAddr::V4(last) => Some(Ipv4Addr::from_bits(last.to_bits().checked_add(1)?).into()),
        IpAddr::V6(last) => Some(Ipv6Addr::from_bits(last.to_bits().checked_add(1)?).into()),
    }
}
