//! Combines the [probes](super::probes) and route lookups into the packet forms that work for each peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use plan::outputs::kernel::{KernelRoutes, PacketForms};
use vswitch::mac::Mac;
use vswitch::tables::{Peer, Tables};

use super::probes::{DirectProber, Findings, KernelProber, TunnelForm, TunnelProber};
use super::route_mtus::RouteMtus;

/// Maximum number of nodes that a problem names.
const NODES_NAMED: usize = 5;

#[derive(Debug)]
pub(super) struct PathMonitor {
    is_direct: bool,
    direct_prober: DirectProber,
    header_prober: TunnelProber,
    device_prober: TunnelProber,
    kernel_prober: KernelProber,
    route_mtus: RouteMtus,
}

/// The inputs of one round of probes.
#[derive(Clone, Copy)]
pub(super) struct Round<'a> {
    pub(super) tables: &'a Tables,
    pub(super) links: &'a KernelRoutes,
    pub(super) findings: &'a Findings,
    /// The peers that the programs have sent to since the last round.
    pub(super) active: &'a BTreeSet<Mac>,
    /// The targets for [`KernelProber::round`].
    pub(super) watched: &'a [(IpAddr, Mac, u16)],
    /// Whether the programs may bypass the host's IP stack.
    pub(super) may_bypass: bool,
}

impl PathMonitor {
    pub(super) fn new(is_direct: bool) -> Self {
        Self {
            is_direct,
            direct_prober: DirectProber::default(),
            header_prober: TunnelProber::new(TunnelForm::OwnHeader),
            device_prober: TunnelProber::new(TunnelForm::Device),
            kernel_prober: KernelProber::default(),
            route_mtus: RouteMtus::default(),
        }
    }

    /// Evaluates the last round, and returns the frames of the next one.
    pub(super) fn round(&mut self, round: Round<'_>, now: Instant) -> Vec<Vec<u8>> {
        let Round { tables, links, findings, active, watched, may_bypass } = round;
        self.route_mtus.round(tables, active);
        let mut probes = self.device_prober.round(tables, links, findings, active);
        probes.extend(self.kernel_prober.round(tables, watched, findings));
        if !may_bypass {
            self.direct_prober.reset();
            self.header_prober = TunnelProber::new(TunnelForm::OwnHeader);
            return probes;
        }
        probes.extend(self.header_prober.round(tables, links, findings, active));
        if self.is_direct {
            probes.extend(self.direct_prober.round(tables, links, findings, now));
        }
        probes
    }

    /// Returns the watched nodes whose programs answer, with their path MTUs.
    pub(super) fn answering_nodes(&self) -> BTreeMap<Mac, u16> {
        self.kernel_prober.answering()
    }

    /// Returns the results. The fields that describe the tunnel itself have their defaults.
    pub(super) fn forms(
        &self,
        tables: &Tables,
        has_owner_rules: bool,
        now: Instant,
    ) -> PacketForms {
        let by_owner = tables.peers().iter().filter(|_| has_owner_rules);
        PacketForms {
            direct: self.direct_prober.up(),
            distrusted: self.direct_prober.distrusted(now),
            has_owner_rules,
            need_checksum: self.header_prober.failing(),
            need_socket: by_owner
                .map(|peer| peer.vtep_mac)
                .chain(self.device_prober.failing())
                .chain(self.route_mtus.too_small.iter().copied())
                .collect(),
            ..PacketForms::default()
        }
    }

    /// Describes why direct routing is enabled and not in use. An `obstacle` prevents the bypass.
    pub(super) fn direct_problem(
        &self,
        tables: &Tables,
        forms: &PacketForms,
        obstacle: Option<&str>,
    ) -> Option<String> {
        if !self.is_direct {
            return None;
        } else if let Some(obstacle) = obstacle {
            return Some(format!(
                "direct routing would bypass the host's configuration, so VXLAN is used: {obstacle}. See \
                 `bypass` under [fast_path], or remove `direct` under [routing]"
            ));
        }
        let names = |is_named: &dyn Fn(&Peer) -> bool| {
            let peers = tables.peers().iter().filter(|peer| is_named(peer)).take(NODES_NAMED);
            Some(Vec::from_iter(peers.map(|peer| &*peer.name)).join(", "))
                .filter(|names| !names.is_empty())
        };
        if let Some(names) = names(&|peer| forms.distrusted.contains(&peer.vtep_mac)) {
            return Some(format!(
                "direct routing with {names} is suspended, and VXLAN is used: packets with their pods' \
                 addresses came from another MAC address than the next hop's, as with a balancing \
                 bond, several routers or a spoofing host"
            ));
        }
        let names = names(&|peer| self.direct_prober.is_silent(peer))?;
        Some(format!(
            "the probes of direct routing to {names} get no answer, so VXLAN is used. The network may \
             filter pod addresses, TCP or UDP or track connections, the route may use another interface \
             than the underlay, or an underlay may be a bridge with `bridge-nf-call-iptables`. \
             See also `weft status` there"
        ))
    }
}
