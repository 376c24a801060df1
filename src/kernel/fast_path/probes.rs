//! Probes of the packet forms that differ from the switch's own: unencapsulated packets, VXLAN
//! packets without a UDP checksum, and those of the vxlan device.
//!
//! A probe travels between the SNAT addresses of two nodes, through the same program as the
//! switch's frames, so it meets the same filters as pod traffic. The peer's program returns it.
//! Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;
use plan::outputs::kernel::KernelRoutes;
use vswitch::mac::Mac;
use vswitch::tables::{Peer, Tables};
use vswitch::wire::{checksum, tcp, udp};

use super::abi::Finding;

/// Number of unanswered rounds in a row after which a form is no longer used.
const MISSES_MAX: u8 = 3;
/// The same for reporting a direct path. A peer's routes may take a while to reach the routers.
const MISSES_REPORTED: u8 = 8;
/// Maximum number of targets per round and form. With more, they take turns. The answers to all
/// five forms must fit the programs' map.
const PROBES_MAX: usize = 200;

/// How long a direct path stays unused after real packets have failed on it. Each retry may lose
/// packets again, so the time grows by a factor, up to a limit.
const DISTRUST_MIN: Duration = Duration::from_secs(60);
const DISTRUST_FACTOR: u32 = 8;
const DISTRUST_MAX: Duration = Duration::from_secs(86_400);

/// The ports of `bpf/programs.c`.
const PORTS: [u8; 4] = [0, 9, 0, 7];
/// The destination MAC address that asks the program for encapsulation.
const FOR_TUNNEL: Mac = Mac([0xff, 0xff, 0xff, 0xff, 0xff, 0]);

/// The transport header of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Segment {
    Udp,
    Syn,
    /// A FIN outside any connection. A network that tracks TCP drops it, as it would drop the
    /// connections that move between VXLAN and the direct path.
    Stray,
}

/// What the programs have observed since the last round.
pub(super) type Findings = BTreeSet<(IpAddr, Finding)>;

/// The state of the direct path to each subnet.
#[derive(Debug, Default)]
pub(super) struct DirectProber {
    paths: BTreeMap<IpNetwork, Path>,
    /// The subnets of the last round.
    probed: Vec<IpNetwork>,
    next: usize,
    /// For each peer whose packets were rejected, the end and the length of its last suspension.
    distrusted: BTreeMap<Mac, (Instant, Duration)>,
}

#[derive(Debug, Default)]
struct Path {
    is_up: bool,
    misses: u8,
}

impl DirectProber {
    /// Evaluates the `findings` of the last round and returns the frames of the next one.
    pub(super) fn round(
        &mut self,
        tables: &Tables,
        links: &KernelRoutes,
        findings: &Findings,
        now: Instant,
    ) -> Vec<Vec<u8>> {
        for subnet in self.probed.drain(..) {
            let found = |finding| findings.contains(&(subnet.network(), finding));
            let path = self.paths.entry(subnet).or_default();
            let passes_tcp = found(Finding::DirectTcp) && found(Finding::DirectStray);
            if found(Finding::DirectUdp) && passes_tcp {
                *path = Path { is_up: true, misses: 0 };
            } else if found(Finding::Unsendable) && !path.is_up {
                // The peer is behind a router, which is no fault.
                path.misses = 0;
            } else {
                path.misses = path.misses.saturating_add(1);
                path.is_up &= path.misses < MISSES_MAX;
            }
        }
        let peers =
            || tables.peers().iter().filter(|peer| links.direct_peers.contains(&peer.vtep_mac));
        self.distrusted.retain(|_, (end, _)| now < *end + DISTRUST_MAX);
        for peer in
            peers().filter(|peer| findings.contains(&(peer.underlay.ip(), Finding::Rejected)))
        {
            self.distrust(peer.vtep_mac, now);
        }
        let distrusted = self.distrusted(now);
        let trusted = peers().filter(|peer| !distrusted.contains(&peer.vtep_mac));
        let subnets = BTreeSet::from_iter(trusted.flat_map(|peer| &peer.leases).copied());
        self.paths.retain(|subnet, _| subnets.contains(subnet));
        self.probed = take_turn(&Vec::from_iter(subnets), &mut self.next);
        let probes = self.probed.iter().flat_map(|subnet| {
            let all = [Segment::Udp, Segment::Syn, Segment::Stray].into_iter();
            all.filter_map(|kind| probe(tables, Mac::BROADCAST, kind, subnet.network()))
        });
        probes.collect()
    }

    fn distrust(&mut self, peer: Mac, now: Instant) {
        let length = match self.distrusted.get(&peer) {
            Some((end, _)) if now < *end => return,
            Some((_, length)) => DISTRUST_MAX.min(*length * DISTRUST_FACTOR),
            None => DISTRUST_MIN,
        };
        self.distrusted.insert(peer, (now + length, length));
    }

    /// Stops using all direct paths.
    pub(super) fn reset(&mut self) {
        self.paths.clear();
        self.probed.clear();
    }

    /// The subnets whose direct path works.
    pub(super) fn up(&self) -> BTreeSet<IpNetwork> {
        self.paths.iter().filter(|(_, path)| path.is_up).map(|(subnet, _)| *subnet).collect()
    }

    /// The peers whose probes go unanswered here, so that they return to VXLAN too.
    pub(super) fn distrusted(&self, now: Instant) -> BTreeSet<Mac> {
        self.distrusted.iter().filter(|(_, (end, _))| now < *end).map(|(peer, _)| *peer).collect()
    }

    /// Whether the direct path to `peer` should work and has not for a while.
    pub(super) fn is_silent(&self, peer: &Peer) -> bool {
        let mut paths = peer.leases.iter().filter_map(|subnet| self.paths.get(subnet));
        paths.any(|path| path.misses >= MISSES_REPORTED)
    }
}

/// How the kernel encapsulates a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TunnelForm {
    /// The program writes the header, which has no UDP checksum.
    OwnHeader,
    /// The vxlan device does. Its packets belong to no process, which owner rules may require.
    Device,
}

/// Whether VXLAN packets of one form reach each peer. They are used until probes fail.
#[derive(Debug)]
pub(super) struct TunnelProber {
    form: TunnelForm,
    /// The unanswered probes in a row, for the peers that have any.
    misses: BTreeMap<Mac, u8>,
    probed: Vec<(Mac, IpAddr)>,
    next: usize,
}

impl TunnelProber {
    pub(super) fn new(form: TunnelForm) -> Self {
        Self { form, misses: BTreeMap::new(), probed: Vec::new(), next: 0 }
    }

    /// Like [`DirectProber::round`]. Only the `active` peers and the failing ones are probed.
    pub(super) fn round(
        &mut self,
        tables: &Tables,
        links: &KernelRoutes,
        findings: &Findings,
        active: &BTreeSet<Mac>,
    ) -> Vec<Vec<u8>> {
        let is_device = self.form == TunnelForm::Device;
        let (kind, answer) = match self.form {
            TunnelForm::OwnHeader => (Segment::Udp, Finding::Tunnel),
            TunnelForm::Device => (Segment::Syn, Finding::Device),
        };
        for (peer, address) in self.probed.drain(..) {
            if findings.contains(&(address, answer)) {
                self.misses.remove(&peer);
            } else if is_device || !findings.contains(&(address, Finding::Unsendable)) {
                let misses = self.misses.entry(peer).or_default();
                *misses = misses.saturating_add(1);
            }
        }
        self.misses.retain(|peer, _| links.fast_peers.contains(peer));
        let peers = tables.peers().iter().filter(|peer| {
            // The answer leaves through the peer's vxlan device, which knows only its own port.
            links.fast_peers.contains(&peer.vtep_mac)
                && (is_device || peer.underlay.is_ipv4())
                && peer.underlay.port() == tables.node.vxlan_port
                && (active.contains(&peer.vtep_mac) || self.misses.contains_key(&peer.vtep_mac))
        });
        let targets =
            peers.filter_map(|peer| Some((peer.vtep_mac, peer.leases.first()?.network())));
        self.probed = take_turn(&Vec::from_iter(targets), &mut self.next);
        self.probed.retain(|(_, to)| tables.masquerade().for_family_of(*to).is_some());
        let targets = self.probed.iter();
        targets.filter_map(|(_, to)| probe(tables, FOR_TUNNEL, kind, *to)).collect()
    }

    /// The peers that this form does not reach.
    pub(super) fn failing(&self) -> BTreeSet<Mac> {
        self.misses
            .iter()
            .filter(|(_, misses)| **misses >= MISSES_MAX)
            .map(|(peer, _)| *peer)
            .collect()
    }
}

/// Whether the programs of a node still run although its daemon does not answer.
#[derive(Debug, Default)]
pub(super) struct KernelProber {
    /// The path MTU of each node that answers, and the rounds since its last answer.
    answering: BTreeMap<Mac, (u16, usize)>,
    next: usize,
}

impl KernelProber {
    /// Like [`DirectProber::round`]. Each target is an address with its node and path MTU.
    pub(super) fn round(
        &mut self,
        tables: &Tables,
        targets: &[(IpAddr, Mac, u16)],
        findings: &Findings,
    ) -> Vec<Vec<u8>> {
        let rounds_max = usize::from(MISSES_MAX) * targets.len().div_ceil(PROBES_MAX);
        self.answering.retain(|_, (_, rounds)| {
            *rounds += 1;
            *rounds < rounds_max
        });
        let answered = targets.iter().filter(|(to, ..)| findings.contains(&(*to, Finding::Device)));
        self.answering.extend(answered.map(|(_, node, mtu)| (*node, (*mtu, 0))));
        let turn = take_turn(targets, &mut self.next).into_iter();
        turn.filter_map(|(to, ..)| probe(tables, FOR_TUNNEL, Segment::Syn, to)).collect()
    }

    pub(super) fn answering(&self) -> BTreeMap<Mac, u16> {
        self.answering.iter().map(|(node, (mtu, _))| (*node, *mtu)).collect()
    }
}

/// Returns the targets of one round, starting at `next`, and advances that.
fn take_turn<T: Copy>(all: &[T], next: &mut usize) -> Vec<T> {
    let turn: Vec<T> =
        all.iter().cycle().skip(*next).take(all.len().min(PROBES_MAX)).copied().collect();
    *next = (*next + turn.len()) % all.len().max(1);
    turn
}

/// Builds an empty UDP datagram or TCP segment, unless this node lacks the family of `to`.
fn probe(tables: &Tables, form: Mac, kind: Segment, to: IpAddr) -> Option<Vec<u8>> {
    let from = tables.masquerade().for_family_of(to)?;
    let flags = if kind == Segment::Syn { tcp::flag::SYN } else { tcp::flag::FIN | tcp::flag::ACK };
    let (protocol, rest, checksum_at): (_, &[u8], _) = if kind == Segment::Udp {
        (udp::PROTOCOL, &[0, 8, 0, 0], 6)
    } else {
        (tcp::PROTOCOL, &[0, 0, 0, 1, 0, 0, 0, 0, 0x50, flags, 0xff, 0xff, 0, 0, 0, 0], 16)
    };
    let mut segment = [&PORTS, rest].concat();
    let sum = checksum::transport(from, to, protocol, &segment);
    segment[checksum_at..][..2].copy_from_slice(&sum.to_be_bytes());
    let len = u8::try_from(segment.len()).ok()?;
    let packet = match (from, to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let start = [0x45, 0, 0, 20 + len, 0, 0, 0x40, 0, 64, protocol, 0, 0];
            let mut header = [&start[..], &from.octets(), &to.octets()].concat();
            checksum::set_ipv4_header(&mut header);
            [&[0x08, 0x00], &header[..]].concat()
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            let start = [0x86, 0xdd, 0x60, 0, 0, 0, 0, len, protocol, 64];
            [&start[..], &from.octets(), &to.octets()].concat()
        }
        _ => return None,
    };
    Some([&form.0[..], &Mac::ROUTER.0, &packet, &segment].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_of_real_packets_suspends_a_path_for_longer() {
        let (mut prober, peer, start) = (DirectProber::default(), Mac([2; 6]), Instant::now());
        let at = |minutes: u64| start + Duration::from_secs(60 * minutes);
        let is_suspended =
            |prober: &DirectProber, minutes| !prober.distrusted(at(minutes)).is_empty();
        prober.distrust(peer, at(0));
        prober.distrust(peer, at(0));
        assert!(is_suspended(&prober, 0) && !is_suspended(&prober, 1));
        prober.distrust(peer, at(2));
        assert!(is_suspended(&prober, 9) && !is_suspended(&prober, 10));
    }
}
