//! The status of kernel offloads for the tunnel and the ports, with reasons and retry times.
//!
//! | cause | recovery |
//! | --- | --- |
//! | unsupported when the tunnel or port was opened | a newer kernel |
//! | socket buffer limited by the kernel | retried every minute |
//! | UDP GSO rejected by a route | retried after 10 s to 10 min: [`overlay::send_offload`] |
//! | BIG TCP probe dropped at startup | a newer kernel: [`kernel::host::big_tcp`] |
//! | GSO or BIG TCP frame rejected by an interface | retried after 100 ms |

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use api::FallbackCount;
use api::capability::{Capability, CapabilityName, CapabilityScope};
use kernel::host::big_tcp::{NotTaken, Probed};
use overlay::buffers::{RECEIVE_BUFFER, SEND_BUFFER};
use overlay::send_offload::Fallback;
use overlay::tunnel::TunnelStatus;
use overlay::udp::SEGMENTS_MAX;
use vswitch::device::tap::Tap;
use vswitch::device::veth::{self, Veth};
use vswitch::frame::GsoKind;
use vswitch::port::GsoFallback;

use super::View;
use crate::control::pods::device::Device;
use crate::control::pods::{Attached, PortCounts};

/// Maximum number of destinations named in a reason. There may be thousands.
const NAMED_MAX: usize = 3;

/// The GSO kinds that support BIG TCP, and their capability names.
const BIG_TCP: [(GsoKind, CapabilityName); 2] =
    [(GsoKind::Tcp4, CapabilityName::BigTcpV4), (GsoKind::Tcp6, CapabilityName::BigTcpV6)];

/// The reason why a capability is off.
struct Off {
    reason: String,
    remedy: String,
    since: Option<Instant>,
    next_try: Option<Instant>,
}

impl Off {
    fn new(reason: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { reason: reason.into(), remedy: remedy.into(), since: None, next_try: None }
    }

    /// Describes a capability that requires Linux `release` or later.
    fn old_kernel(reason: impl Into<String>, release: &str) -> Self {
        let remedy = format!("upgrade to Linux {release} or later");
        Self::new(reason, remedy)
    }
}

/// A collector for the capabilities of one scope.
struct List<'a> {
    list: &'a mut Vec<Capability>,
    at: CapabilityScope,
    port: Option<String>,
    opened: Instant,
    now: Instant,
}

impl List<'_> {
    fn add(&mut self, name: CapabilityName, value: Option<String>, off: Option<Off>) {
        let since = off.as_ref().and_then(|off| off.since).unwrap_or(self.opened);
        let next_try = off.as_ref().and_then(|off| off.next_try);
        let on = off.is_none();
        let (reason, remedy) = off.map(|off| (off.reason, off.remedy)).unzip();
        self.list.push(Capability {
            name,
            at: self.at,
            port: self.port.clone(),
            on,
            value,
            reason,
            remedy,
            since_s: self.now.saturating_duration_since(since).as_secs(),
            next_try_s: next_try.map(|at| at.saturating_duration_since(self.now).as_secs()),
        });
    }
}

impl View<'_> {
    /// Returns all capabilities: the tunnel's, the host's, then the ports'.
    pub(super) fn capabilities(&self, now: Instant) -> Vec<Capability> {
        let mut list = Vec::new();
        if let Some(tunnel) = self.node.tunnel() {
            let opened = tunnel.opened();
            let mut list =
                List { list: &mut list, at: CapabilityScope::Tunnel, port: None, opened, now };
            self.add_tunnel(tunnel, &mut list);
        }
        if let Some(host) = self.host.device() {
            let opened = host.opened();
            let mut list =
                List { list: &mut list, at: CapabilityScope::Host, port: None, opened, now };
            add_tap(host.tap(), &mut list);
        }
        for allocation in self.pods.ipam().iter() {
            let Some(attached) = self.pods.attached().get(&allocation.attachment) else { continue };
            let port = Some(self.pod(allocation).title());
            let Attached { opened, device, .. } = attached;
            let mut list =
                List { list: &mut list, at: CapabilityScope::Port, port, opened: *opened, now };
            match device {
                Device::Tap { tap, .. } => {
                    add_tap(tap, &mut list);
                    add_big_tcp(&tap.chain_fallbacks(), self.pods.big_tcp(), &mut list);
                }
                Device::Veth { veth, .. } => {
                    add_veth(veth, self.next_growth, &mut list);
                }
            }
        }
        list
    }

    /// Returns the number of offload fallbacks since startup.
    pub(super) fn fallbacks(&self) -> Vec<FallbackCount> {
        let PortCounts { gso_fallbacks, big_tcp_fallbacks: chains, .. } = self.pods.counts();
        let counts = [
            (CapabilityName::UdpGso, CapabilityScope::Tunnel, self.node.gso_fallbacks()),
            (CapabilityName::GsoWrite, CapabilityScope::Host, self.host.gso_fallbacks()),
            (CapabilityName::GsoWrite, CapabilityScope::Port, gso_fallbacks),
        ];
        let chains =
            BIG_TCP.iter().zip(chains).map(|((_, name), n)| (*name, CapabilityScope::Port, n));
        (counts.into_iter().chain(chains))
            .map(|(name, at, count)| FallbackCount { name, at, count })
            .collect()
    }

    fn add_tunnel(&self, tunnel: &TunnelStatus, list: &mut List<'_>) {
        let kernel = tunnel.capabilities();
        let off = kernel.receive_offload.as_ref().err().map(|why| {
            let reason = format!(
                "the kernel rejected UDP_GRO ({why}) when the tunnel was opened, so datagrams \
                 are received one by one"
            );
            Off::old_kernel(reason, "5.0")
        });
        list.add(CapabilityName::UdpGro, None, off);

        let [old, new] = SEGMENTS_MAX;
        let available = kernel.send_offload.is_ok();
        let off = match &kernel.send_offload {
            Ok(()) => self.lost_offload(tunnel),
            Err(why) => {
                let reason = format!(
                    "the kernel rejected UDP_SEGMENT ({why}) when the tunnel was opened, so \
                     datagrams are sent one by one"
                );
                Some(Off::old_kernel(reason, "4.18"))
            }
        };
        let value = available.then(|| format!("{} datagrams per send", kernel.segments_max));
        list.add(CapabilityName::UdpGso, value, off);
        let off = (kernel.segments_max < new).then(|| {
            let taken = if available { old } else { 1 };
            Off::old_kernel(format!("the kernel sends at most {taken} datagrams per call"), "6.9")
        });
        list.add(CapabilityName::UdpGso128, None, off);

        let buffers = tunnel.buffers();
        let next = self.next_growth;
        for (name, granted, asked, sysctl) in [
            (CapabilityName::ReceiveBuffer, buffers.receive(), RECEIVE_BUFFER, "net.core.rmem_max"),
            (CapabilityName::SendBuffer, buffers.send(), SEND_BUFFER, "net.core.wmem_max"),
        ] {
            list.add(name, Some(bytes(granted)), small_buffer(granted, asked, sysctl, next));
        }
    }

    /// Describes the live nodes for which UDP GSO is off, if any.
    fn lost_offload(&self, tunnel: &TunnelStatus) -> Option<Off> {
        let names: BTreeMap<SocketAddr, &str> = (self.node.map().members.values())
            .filter(|member| member.state.is_active())
            .map(|member| {
                (SocketAddr::new(member.underlay, member.vxlan_port), member.name.as_str())
            })
            .collect();
        let lost: Vec<Fallback> =
            tunnel.fallbacks().iter().flat_map(|worker| worker.lost()).collect();
        lost_offload(&lost, &names)
    }
}

/// Describes the UDP GSO fallbacks. Several workers may report the same node.
fn lost_offload(lost: &[Fallback], names: &BTreeMap<SocketAddr, &str>) -> Option<Off> {
    let lost = || lost.iter().filter(|fallback| names.contains_key(&fallback.to));
    let nodes: BTreeSet<(&str, IpAddr)> =
        lost().filter_map(|f| names.get(&f.to).map(|name| (*name, f.to.ip()))).collect();
    let why = &lost().next()?.why;
    let named = nodes.iter().take(NAMED_MAX).map(|(name, ip)| format!("{name} ({ip})"));
    let mut named = named.collect::<Vec<_>>().join(", ");
    if nodes.len() > NAMED_MAX {
        named += &format!(" and {} more", nodes.len() - NAMED_MAX);
    }
    Some(Off {
        reason: format!(
            "the route rejected UDP GSO ({why}), so datagrams are sent one by one to {named}"
        ),
        remedy: "enable transmit checksum offload (`ethtool -K INTERFACE tx on`), or use Linux \
         6.11, which does not need it; IPsec routes never support UDP GSO"
            .to_owned(),
        since: lost().map(|fallback| fallback.since).min(),
        next_try: lost().map(|fallback| fallback.next_try).min(),
    })
}

fn small_buffer(granted: usize, asked: usize, sysctl: &str, next_try: Instant) -> Option<Off> {
    (granted < asked).then(|| Off {
        next_try: Some(next_try),
        ..Off::new(
            format!(
                "{} requested but {} granted: without CAP_NET_ADMIN in the initial user \
                 namespace, {sysctl} is the limit",
                bytes(asked),
                bytes(granted)
            ),
            format!("`sysctl -w {sysctl}={asked}` on the host, or give weftd that capability"),
        )
    })
}

fn add_tap(tap: &Tap, list: &mut List<'_>) {
    let offloads = tap.offloads();
    for (name, on, flags, release) in [
        (CapabilityName::TapChecksum, offloads.checksum, "TUN_F_CSUM", "2.6.27"),
        (CapabilityName::TapTso, offloads.tcp, "TUN_F_TSO4 and TUN_F_TSO6", "2.6.27"),
        (CapabilityName::TapUso, offloads.udp, "TUN_F_USO4 and TUN_F_USO6", "6.2"),
    ] {
        let off = (!on).then(|| {
            let reason = format!(
                "TUNSETOFFLOAD rejected {flags} when the port was opened, so the kernel does \
                 that work in software"
            );
            Off::old_kernel(reason, release)
        });
        list.add(name, None, off);
    }
    list.add(CapabilityName::GsoWrite, None, refused_gso(&tap.gso_fallbacks()));
}

/// Adds the BIG TCP capabilities. `refused` lists the writes that the port's interface rejected.
fn add_big_tcp(refused: &[GsoFallback], probed: &Probed, list: &mut List<'_>) {
    let tried = [&probed.tcp4, &probed.tcp6];
    for ((kind, name), tried) in BIG_TCP.into_iter().zip(tried) {
        let off = match tried {
            Err(why) => Some(probe_failure(why)),
            Ok(()) => refused.iter().find(|refused| refused.kind == kind).map(refused_chain),
        };
        list.add(name, None, off);
    }
}

fn probe_failure(why: &NotTaken) -> Off {
    let reason = format!("{why} (probed at daemon startup)");
    let remedy = match why {
        NotTaken::Dropped { .. } | NotTaken::CutShort { .. } => {
            return Off::old_kernel(reason, "6.6");
        }
        NotTaken::Refused { .. } => {
            "before Linux 6.6, upgrade the kernel; otherwise free memory and restart weftd"
        }
        NotTaken::Untried { .. } => "fix the error and restart weftd",
    };
    Off::new(reason, remedy)
}

fn refused_chain(refused: &GsoFallback) -> Off {
    Off {
        reason: "the kernel rejected a BIG TCP write (EINVAL, EMSGSIZE or ENOBUFS), so GSO frames \
         are written one by one"
            .to_owned(),
        remedy: "none: BIG TCP is retried after 100 ms. If this persists, the node is short of \
         contiguous memory"
            .to_owned(),
        since: Some(refused.since),
        next_try: Some(refused.next_try),
    }
}

fn add_veth(veth: &Veth, next_growth: Instant, list: &mut List<'_>) {
    list.add(CapabilityName::GsoWrite, None, refused_gso(&veth.gso_fallbacks()));
    // This fails if the interface has vanished, which its port reports.
    if let Ok(granted) = veth.receive_buffer() {
        let off = small_buffer(granted, veth::RECEIVE_BUFFER, "net.core.rmem_max", next_growth);
        list.add(CapabilityName::ReceiveBuffer, Some(bytes(granted)), off);
    }
}

fn refused_gso(refused: &[GsoFallback]) -> Option<Off> {
    let kinds: Vec<&str> = (refused.iter())
        .map(|fallback| match fallback.kind {
            GsoKind::Tcp4 => "TCP over IPv4",
            GsoKind::Tcp6 => "TCP over IPv6",
            GsoKind::Udp => "UDP",
        })
        .collect();
    (!kinds.is_empty()).then(|| Off {
        reason: format!(
            "the kernel rejected a GSO frame (EINVAL: {}), so frames are segmented before they \
             are written",
            kinds.join(", ")
        ),
        remedy:
            "none: GSO is retried after 100 ms. If this persists, a pod sends frames that this \
         kernel rejects, or the kernel does not support this GSO type"
                .to_owned(),
        since: refused.iter().map(|fallback| fallback.since).min(),
        next_try: refused.iter().map(|fallback| fallback.next_try).min(),
    })
}

/// Formats a byte count with a binary unit.
fn bytes(count: usize) -> String {
    const KIB: usize = 1 << 10;
    const MIB: usize = 1 << 20;
    match count {
        _ if count >= MIB && count.is_multiple_of(MIB) => format!("{} MiB", count / MIB),
        _ if count >= KIB => format!("{} KiB", count / KIB),
        _ => format!("{count} bytes"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kernel::host::big_tcp::Family;

    use super::*;

    fn to(number: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, number], 4789))
    }

    #[test]
    fn gso_fallback_lists_a_bounded_set_of_nodes() {
        let start = Instant::now();
        let fallback = |number: u8, next_s| Fallback {
            to: to(number),
            why: "I/O error".to_owned(),
            since: start + Duration::from_secs(number.into()),
            next_try: start + Duration::from_secs(next_s),
        };
        let members: Vec<_> = (1..=5).map(|number| (to(number), format!("n{number}"))).collect();
        let names: BTreeMap<_, _> = members.iter().map(|(to, name)| (*to, name.as_str())).collect();
        assert!(lost_offload(&[], &names).is_none());
        assert!(lost_offload(&[fallback(9, 1)], &names).is_none(), "not a member");

        let off =
            lost_offload(&[fallback(2, 40), fallback(2, 30), fallback(9, 1)], &names).unwrap();
        assert!(off.reason.ends_with("one by one to n2 (192.0.2.2)"), "{}", off.reason);
        assert!(off.reason.contains("I/O error"), "{}", off.reason);
        assert_eq!(off.since, Some(start + Duration::from_secs(2)));
        assert_eq!(off.next_try, Some(start + Duration::from_secs(30)));

        let all: Vec<_> = (1..=5).map(|number| fallback(number, 50)).collect();
        let reason = lost_offload(&all, &names).unwrap().reason;
        assert!(
            reason.ends_with("n1 (192.0.2.1), n2 (192.0.2.2), n3 (192.0.2.3) and 2 more"),
            "{reason}"
        );
    }

    #[test]
    fn small_buffer_names_the_sysctl() {
        let next = Instant::now();
        assert!(small_buffer(8 << 20, 8 << 20, "net.core.rmem_max", next).is_none());
        let off = small_buffer(212_992, 8 << 20, "net.core.rmem_max", next).unwrap();
        assert!(off.reason.starts_with("8 MiB requested but 208 KiB granted"), "{}", off.reason);
        assert!(off.remedy.contains("sysctl -w net.core.rmem_max=8388608"), "{}", off.remedy);
        assert_eq!(off.next_try, Some(next));
    }

    #[test]
    fn disabled_capability_reports_age_and_retry_time() {
        let opened = Instant::now();
        let at = |secs| opened + Duration::from_secs(secs);
        let mut found = Vec::new();
        let mut list =
            List { list: &mut found, at: CapabilityScope::Host, port: None, opened, now: at(100) };
        list.add(CapabilityName::TapTso, None, None);
        list.add(CapabilityName::TapUso, None, Some(Off::old_kernel("refused", "6.2")));
        let refused = GsoFallback { kind: GsoKind::Udp, since: at(90), next_try: at(99) };
        list.add(CapabilityName::GsoWrite, None, refused_gso(&[refused]));
        let status = |ix: usize| {
            let Capability { on, since_s, next_try_s, .. } = found[ix];
            (on, since_s, next_try_s)
        };
        assert_eq!(status(0), (true, 100, None));
        assert_eq!((&found[0].reason, &found[0].remedy), (&None, &None));
        assert_eq!(status(1), (false, 100, None));
        assert!(found[1].remedy.as_ref().unwrap().contains("Linux 6.2"));
        assert_eq!(status(2), (false, 10, Some(0)));
        assert!(found[2].reason.as_ref().unwrap().contains("EINVAL: UDP"));
    }

    #[test]
    fn big_tcp_is_reported_per_family() {
        let opened = Instant::now();
        let at = |secs| opened + Duration::from_secs(secs);
        let status = |probed: &Probed, refused: &[GsoFallback]| {
            let mut found = Vec::new();
            let mut list = List {
                list: &mut found,
                at: CapabilityScope::Port,
                port: None,
                opened,
                now: at(100),
            };
            add_big_tcp(refused, probed, &mut list);
            assert_eq!(
                found.iter().map(|found| found.name).collect::<Vec<_>>(),
                [CapabilityName::BigTcpV4, CapabilityName::BigTcpV6]
            );
            found
        };
        let both = Probed { tcp4: Ok(()), tcp6: Ok(()) };
        assert!(status(&both, &[]).iter().all(|found| found.on));

        let refused = GsoFallback { kind: GsoKind::Tcp6, since: at(90), next_try: at(101) };
        let found = status(&both, &[refused]);
        assert_eq!((found[0].on, found[1].on), (true, false));
        assert_eq!((found[1].since_s, found[1].next_try_s), (10, Some(1)));

        let old = NotTaken::Dropped { over: Family::V4, kilobytes: 260, release: "6.3" };
        let failed = NotTaken::Untried { over: Family::V6, why: "no such device".to_owned() };
        let found = status(&Probed { tcp4: Err(old), tcp6: Err(failed) }, &[refused]);
        let text = |ix: usize| {
            let Capability { reason, remedy, next_try_s, .. } = &found[ix];
            assert_eq!(*next_try_s, None);
            (reason.as_deref().unwrap(), remedy.as_deref().unwrap())
        };
        assert!(text(0).0.contains("dropped a TCP packet of 260 kB over IPv4"), "{:?}", text(0));
        assert!(text(0).1.contains("Linux 6.6"), "{:?}", text(0));
        assert!(text(1).0.contains("cannot probe for BIG TCP over IPv6: no such device"));
        assert!(text(1).1.contains("restart weftd"), "{:?}", text(1));
    }

    #[test]
    fn bytes_use_binary_units() {
        assert_eq!(bytes(8 << 20), "8 MiB");
        assert_eq!(bytes(212_992), "208 KiB");
        assert_eq!(bytes(3 << 19), "1536 KiB");
        assert_eq!(bytes(7), "7 bytes");
    }
}
