//! The description of everything that Weft needs from the host.

use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::detour::Detour;
use super::egress::{EgressRules, Surroundings};
use super::iptables::AcceptRules;
use super::nat::Nat;
use super::nft::{HostRules, Ruleset, family};
use super::steering::{self, SteeringRules};
use super::sysctl::Sysctls;
use super::tunnel_guard::TunnelGuard;
use super::{
    firewall_drops, invalid_packets, link_local, local_sockets, plaintext_guard, source_validation,
};

/// The desired state of the host. A part that is `None` is not known yet and is left as it is, so
/// that the state of the previous run keeps working during startup.
#[derive(Debug, Default)]
pub struct DesiredHost {
    pub interface: Option<Interface>,
    pub sysctls: Option<Sysctls>,
    pub table: Option<Table>,
    pub accept_rules: Option<AcceptRules>,
    /// The Service ports and addresses to steer to the switch. Updated incrementally.
    pub steering: Option<SteeringRules>,
    /// Also updated incrementally.
    pub egress: Arc<EgressRules>,
}

/// The node's interface to the switch, with its addresses and routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    pub mtu: u16,
    /// The node's addresses in its pod subnets, one per family.
    pub gateways: Vec<IpAddr>,
    pub dns: Vec<IpAddr>,
    /// The pod and Service ranges.
    pub ranges: Vec<IpNetwork>,
}

impl Interface {
    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        [&self.gateways[..], &self.dns].concat()
    }
}

/// The nftables table, without the set elements of [`DesiredHost::steering`] and without
/// [`DesiredHost::egress`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// The UDP ports that bypass conntrack.
    pub untracked: Vec<u16>,
    pub guard: Option<TunnelGuard>,
    /// `None` for a secondary network, which has no interface on the host.
    pub host: Option<TableHost>,
}

/// The owned form of [`HostRules`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableHost {
    pub interface: String,
    pub subnets: Vec<IpNetwork>,
    pub masqueraded: Vec<IpNetwork>,
    /// The external destinations that are exempt from masquerading.
    pub exempt: Vec<IpNetwork>,
    pub ranges: Vec<IpNetwork>,
    /// Those of the `ranges` that belong to linked clusters.
    pub linked: Vec<IpNetwork>,
    pub service_ranges: Vec<IpNetwork>,
    pub dns: Vec<IpAddr>,
    pub gateways: Vec<IpAddr>,
    /// Whether link-local traffic of pods may leave the node.
    pub forwards_link_local: bool,
    /// The subnets of foreign peers, each with the node's address that it reaches beside the tunnel.
    pub beside_tunnel: Vec<(IpNetwork, IpAddr)>,
    /// The node's subnets, if packets for all others must be encrypted.
    pub encrypted_beyond: Option<Vec<IpNetwork>>,
    pub has_fast_path: bool,
    pub detour: Detour,
    pub nat: Option<Nat>,
    /// The pods that other machines may connect to directly, unless that is all of them.
    pub routable: Option<Vec<IpAddr>>,
}

/// The parts of the table that an old kernel or `nft` may reject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Features {
    pub(super) udp_replies: bool,
    pub(super) source_validation: bool,
    pub(super) conntrack_labels: bool,
}

impl Features {
    pub(super) const ALL: Self =
        Self { udp_replies: true, source_validation: true, conntrack_labels: true };

    /// Returns the other combinations, from the most to the least desirable.
    pub(super) fn reduced() -> impl Iterator<Item = Self> {
        (1..8).map(|missing: u8| Self {
            conntrack_labels: missing & 1 == 0,
            udp_replies: missing & 2 == 0,
            source_validation: missing & 4 == 0,
        })
    }
}

impl Table {
    /// Returns the script that fills the empty table `name`.
    pub(super) fn script(
        &self,
        name: &str,
        (steering, egress): (&SteeringRules, &EgressRules),
        features: Features,
    ) -> String {
        let host = self.host.as_ref().map(|host| HostRules {
            interface: &host.interface,
            masqueraded: &host.masqueraded,
            ranges: &host.ranges,
            dns: &host.dns,
            gateways: &host.gateways,
            ways: steering,
        });
        let mut script = Ruleset { table: name, untracked: &self.untracked, host }.text();
        script.extend(self.guard.as_ref().map(|guard| guard.script(name)));
        let Some(host) = host else { return script };
        let sockets = local_sockets::rules(&host, features.udp_replies);
        let confined = self.host.as_ref().filter(|host| !host.forwards_link_local);
        let link_local =
            confined.map(|host| link_local::rules(&host.interface)).unwrap_or_default();
        let sources = self.host.as_ref().filter(|_| features.source_validation).map(|host| {
            source_validation::rules(
                &host.interface,
                host.ranges.iter().chain(&host.service_ranges),
                &host.beside_tunnel,
            ) + &source_validation::keep_sources(&host.interface, &host.subnets, &host.ranges)
        });
        let is_tagged =
            sources.is_some() && self.host.as_ref().is_some_and(|host| host.has_fast_path);
        let tag = if is_tagged { source_validation::tag(host.interface) } else { String::new() };
        let sources = sources.unwrap_or_default();
        let plaintext = String::from_iter(self.host.iter().filter_map(|host| {
            let own = host.encrypted_beyond.as_ref()?;
            Some(
                plaintext_guard::rules(&host.interface, own, &host.ranges, &host.service_ranges)
                    + &host.detour.rules(&host.interface, &host.gateways),
            )
        }));
        let nat = String::from_iter(
            self.host.iter().filter_map(|host| Some(host.nat?.rules(&host.interface))),
        );
        let unpublished = String::from_iter(self.host.iter().filter_map(|host| {
            Some(super::unpublished::rules(
                &host.interface,
                &host.subnets,
                &host.ranges,
                host.routable.as_ref()?,
            ))
        }));
        let linked =
            String::from_iter(self.host.iter().map(|host| super::linked::rules(&host.linked)));
        let replies = features.conntrack_labels.then(|| steering::reply_rules(name));
        let (replies, invalid) = (replies.unwrap_or_default(), invalid_packets::rules(&host));
        let checks = firewall_drops::rules(&host, &[link_local, sources, invalid].concat());
        let exempt = self
            .host
            .iter()
            .filter(|host| !host.masqueraded.is_empty())
            .flat_map(|host| &host.exempt);
        // Without SNAT, replies may take another path, which makes packets invalid for conntrack.
        let exempt = String::from_iter(exempt.flat_map(|range| {
            ["postrouting", "unmasqueraded"].map(|chain| {
                format!("insert rule inet {name} {chain} {} daddr {range} return\n", family(range))
            })
        }));
        let egress = String::from_iter(self.host.iter().map(|host| {
            egress.script(&Surroundings {
                table: name,
                interface: &host.interface,
                subnets: &host.subnets,
                ranges: &host.ranges,
                guards_plaintext: host.encrypted_beyond.is_some(),
            })
        }));
        format!(
            "{script}table inet {name} {{\n\
             {sockets}{checks}{plaintext}{nat}{unpublished}{linked}{tag}}}\n{replies}{exempt}{egress}"
        )
    }

    /// Returns whether any feature is lost if `nft` is not installed.
    pub(super) fn is_needed(&self, steering: &SteeringRules) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.has_fast_path)
            || self
                .host
                .as_ref()
                .is_some_and(|host| !host.masqueraded.is_empty() || !steering.is_empty())
    }
}
