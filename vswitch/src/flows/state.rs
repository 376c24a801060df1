//! Connection states and their timeouts.
//!
//! States select timeouts, and distinguish a reply to a connection request from traffic of an
//! earlier connection on the same ports. Translation otherwise depends only on the tuple: packets
//! are never dropped because of the flow's state or the TCP window.

use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::flows::{Direction, FlowProtocol, Ticks};
use crate::wire::sctp::chunk;
use crate::wire::tcp::flag;

/// The state flags of a flow.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Seen(pub(super) u32);

impl Seen {
    /// The flow is in use.
    pub(super) const LIVE: Self = Self(1);
    /// The flow was removed, but its slot is not reclaimed yet.
    pub(super) const DEAD: Self = Self(1 << 1);
    /// The endpoint has replied.
    pub(super) const REPLIED: Self = Self(1 << 2);
    /// The client has sent again after the reply.
    pub(super) const CONFIRMED: Self = Self(1 << 3);
    /// The client has finished sending.
    pub(super) const FINISHED_ORIGINAL: Self = Self(1 << 4);
    /// The endpoint has finished sending.
    pub(super) const FINISHED_REPLY: Self = Self(1 << 5);
    /// One side reset the connection.
    pub(super) const RESET: Self = Self(1 << 6);
    /// The flow is included in its endpoint's connection count.
    pub(super) const COUNTED: Self = Self(1 << 7);
    /// The flow began with a connection request.
    pub(super) const REQUESTED: Self = Self(1 << 8);
    /// The client is another node's host, and sends through the tunnel.
    pub(super) const TUNNELLED: Self = Self(1 << 9);
    /// A cache outside the switch has the flow, so it is not reported to the observer.
    pub(super) const CACHED: Self = Self(1 << 10);
    /// The endpoint was the address of an absent node, so the connection began through the host.
    pub(super) const DETOURED: Self = Self(1 << 11);
    /// The client is a pod, and the host has forwarded its packets to a Service.
    pub(super) const FORWARDED: Self = Self(1 << 12);

    pub(super) fn has(self, all: Self) -> bool {
        self.0 & all.0 == all.0
    }

    #[must_use]
    pub(super) fn with(self, more: Self) -> Self {
        Self(self.0 | more.0)
    }

    #[must_use]
    pub(super) fn without(self, less: Self) -> Self {
        Self(self.0 & !less.0)
    }

    /// The flags that describe the connection, without the table's bookkeeping flags.
    pub(super) fn progress(self) -> Self {
        let path = Self::TUNNELLED.with(Self::DETOURED).with(Self::FORWARDED);
        let all = Self::REPLIED.with(Self::CONFIRMED).with(path);
        Self(self.0 & all.with(Self::FINISHED_ORIGINAL).with(Self::FINISHED_REPLY).0)
    }

    /// Returns the state after one more packet. `mark` is the result of [`super::mark`].
    #[must_use]
    #[inline]
    pub(super) fn after(self, protocol: FlowProtocol, direction: Direction, mark: u8) -> Self {
        let mut seen = match direction {
            Direction::Reply => self.with(Self::REPLIED),
            Direction::Original if self.has(Self::REPLIED) => self.with(Self::CONFIRMED),
            Direction::Original => self,
        };
        match protocol {
            FlowProtocol::Tcp if mark & flag::RST != 0 => seen = seen.with(Self::RESET),
            FlowProtocol::Tcp => {
                // Traffic after a reset means that the reset was ignored.
                seen = seen.without(Self::RESET);
                if mark & flag::FIN != 0 {
                    seen = seen.with(match direction {
                        Direction::Original => Self::FINISHED_ORIGINAL,
                        Direction::Reply => Self::FINISHED_REPLY,
                    });
                }
            }
            FlowProtocol::Sctp => {
                let ends = matches!(mark, chunk::ABORT | chunk::SHUTDOWN_COMPLETE);
                seen = if ends { seen.with(Self::RESET) } else { seen.without(Self::RESET) };
            }
            FlowProtocol::Udp | FlowProtocol::Echo | FlowProtocol::Other(_) => {}
        }
        if seen.is_over() { seen.without(Self::COUNTED) } else { seen }
    }

    /// Whether an ordinary packet in this direction leaves the state unchanged.
    #[inline(always)]
    pub(super) fn is_steady(self, direction: Direction) -> bool {
        let answered = self.0 & Self::REPLIED.with(Self::CONFIRMED).0;
        let is_settled = match direction {
            Direction::Reply => answered != 0,
            Direction::Original => answered != Self::REPLIED.0,
        };
        is_settled && !self.has(Self::RESET)
    }

    /// Whether the flow began with a connection request that has no reply yet.
    #[inline(always)]
    pub(super) fn is_requesting(self) -> bool {
        self.0 & Self::REQUESTED.with(Self::REPLIED).0 == Self::REQUESTED.0
    }

    /// Whether the connection is closed or reset.
    pub(super) fn is_over(self) -> bool {
        self.has(Self::RESET) || self.has(Self::FINISHED_ORIGINAL.with(Self::FINISHED_REPLY))
    }

    /// Whether one side has begun to close.
    pub(super) fn is_closing(self) -> bool {
        let any = Self::RESET.with(Self::FINISHED_ORIGINAL).with(Self::FINISHED_REPLY);
        self.0 & any.0 != 0
    }

    /// Whether the flow should be protected from eviction.
    pub(super) fn is_assured(self, protocol: FlowProtocol) -> bool {
        match protocol {
            FlowProtocol::Tcp | FlowProtocol::Sctp => self.has(Self::CONFIRMED) && !self.is_over(),
            FlowProtocol::Udp | FlowProtocol::Echo | FlowProtocol::Other(_) => {
                self.has(Self::CONFIRMED)
            }
        }
    }

    /// The flow's idle timeout.
    pub(super) fn timeout(self, protocol: FlowProtocol, udp: &UdpTimeouts) -> Ticks {
        let seconds = match protocol {
            FlowProtocol::Tcp if self.has(Self::RESET) => RESET_S,
            FlowProtocol::Tcp if self.is_over() => TCP_TIME_WAIT_S,
            FlowProtocol::Tcp if self.is_closing() => TCP_HALF_CLOSED_S,
            FlowProtocol::Tcp if self.has(Self::CONFIRMED) => TCP_ESTABLISHED_S,
            FlowProtocol::Tcp if self.has(Self::REPLIED) => TCP_ANSWERED_S,
            FlowProtocol::Tcp => TCP_UNREPLIED_S,
            FlowProtocol::Udp if self.has(Self::CONFIRMED) => udp.stream_s.load(Ordering::Relaxed),
            FlowProtocol::Udp => udp.single_s.load(Ordering::Relaxed),
            FlowProtocol::Echo => ECHO_S,
            FlowProtocol::Other(_) => OTHER_S,
            FlowProtocol::Sctp if self.has(Self::RESET) => RESET_S,
            FlowProtocol::Sctp if self.has(Self::REPLIED) => SCTP_ESTABLISHED_S,
            FlowProtocol::Sctp => SCTP_UNREPLIED_S,
        };
        Ticks::from_secs(seconds)
    }

    /// The state's name, as in `conntrack -L`.
    pub(super) fn name(self, protocol: FlowProtocol) -> &'static str {
        match protocol {
            _ if self.has(Self::RESET) => "CLOSE",
            _ if self.is_over() => "TIME_WAIT",
            FlowProtocol::Tcp if self.is_closing() => "CLOSE_WAIT",
            FlowProtocol::Tcp if self.has(Self::CONFIRMED) => "ESTABLISHED",
            FlowProtocol::Tcp if self.has(Self::REPLIED) => "SYN_RECV",
            FlowProtocol::Tcp => "SYN_SENT",
            FlowProtocol::Udp | FlowProtocol::Echo | FlowProtocol::Other(_)
                if self.has(Self::CONFIRMED) =>
            {
                "ASSURED"
            }
            FlowProtocol::Udp | FlowProtocol::Echo | FlowProtocol::Other(_)
                if self.has(Self::REPLIED) =>
            {
                "REPLIED"
            }
            FlowProtocol::Sctp if self.has(Self::REPLIED) => "ESTABLISHED",
            FlowProtocol::Udp
            | FlowProtocol::Sctp
            | FlowProtocol::Echo
            | FlowProtocol::Other(_) => "UNREPLIED",
        }
    }
}

impl fmt::Debug for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Seen({:#b})", self.0)
    }
}

// Timeouts are the Linux defaults (Documentation/networking/nf_conntrack-sysctl.rst), except for
// two that kube-proxy sets (`--conntrack-tcp-timeout-established`,
// `--conntrack-tcp-timeout-close-wait`).

/// The shortest timeout.
pub(super) const TIMEOUT_MIN: Ticks = Ticks(RESET_S * Ticks::PER_S);

/// After a reset or an abort.
const RESET_S: u32 = 10;
/// A connection request without a reply.
const TCP_UNREPLIED_S: u32 = 120;
/// A reply that the client has not acknowledged.
const TCP_ANSWERED_S: u32 = 60;
/// One day, as in kube-proxy.
const TCP_ESTABLISHED_S: u32 = 86_400;
/// One hour, as in kube-proxy, because half-closed connections can be long-lived.
const TCP_HALF_CLOSED_S: u32 = 3600;
/// Both sides have finished.
const TCP_TIME_WAIT_S: u32 = 120;
/// An unreplied datagram, or a single request and response.
const UDP_UNREPLIED_S: u32 = 30;
/// More than one request, or replies for more than 2 s.
const UDP_STREAM_S: u32 = 120;
/// An association that is not established yet.
const SCTP_UNREPLIED_S: u32 = 30;
/// An established association. Heartbeats are sent every 30 s (RFC 9260 §8.3).
const SCTP_ESTABLISHED_S: u32 = 210;
/// An echo request, and its reply.
const ECHO_S: u32 = 30;
/// Anything else.
const OTHER_S: u32 = 600;

/// The timeouts of UDP flows, which operators raise for protocols such as SIP.
#[derive(Debug)]
pub(super) struct UdpTimeouts {
    single_s: AtomicU32,
    stream_s: AtomicU32,
}

impl Default for UdpTimeouts {
    fn default() -> Self {
        Self { single_s: UDP_UNREPLIED_S.into(), stream_s: UDP_STREAM_S.into() }
    }
}

impl UdpTimeouts {
    pub(super) fn set(&self, single_s: u32, stream_s: u32) {
        self.single_s.store(single_s.clamp(UDP_UNREPLIED_S, TCP_ESTABLISHED_S), Ordering::Relaxed);
        self.stream_s.store(stream_s.clamp(UDP_STREAM_S, TCP_ESTABLISHED_S), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::tcp::flag::{ACK, FIN, RST, SYN};

    fn walk(protocol: FlowProtocol, packets: &[(Direction, u8)]) -> (u32, &'static str) {
        let seen = packets
            .iter()
            .fold(Seen::LIVE, |seen, (direction, mark)| seen.after(protocol, *direction, *mark));
        (seen.timeout(protocol, &UdpTimeouts::default()).as_secs(), seen.name(protocol))
    }

    #[test]
    fn tcp_state_transitions() {
        use Direction::{Original, Reply};
        let steps = [
            ((Original, SYN), (120, "SYN_SENT")),
            ((Reply, SYN | ACK), (60, "SYN_RECV")),
            ((Original, ACK), (86_400, "ESTABLISHED")),
            ((Reply, ACK), (86_400, "ESTABLISHED")),
            ((Original, FIN | ACK), (3600, "CLOSE_WAIT")),
            ((Reply, ACK), (3600, "CLOSE_WAIT")),
            ((Reply, FIN | ACK), (120, "TIME_WAIT")),
            ((Original, ACK), (120, "TIME_WAIT")),
        ];
        let packets: Vec<_> = steps.iter().map(|(packet, _)| *packet).collect();
        for (ix, (_, expected)) in steps.iter().enumerate() {
            assert_eq!(walk(FlowProtocol::Tcp, &packets[..=ix]), *expected, "after packet {ix}");
        }
        let reset = [(Original, SYN), (Reply, RST | ACK)];
        assert_eq!(walk(FlowProtocol::Tcp, &reset), (10, "CLOSE"));
        let ignored = [(Original, SYN), (Reply, SYN | ACK), (Original, RST), (Original, ACK)];
        assert_eq!(
            walk(FlowProtocol::Tcp, &ignored),
            (86_400, "ESTABLISHED"),
            "the reset was ignored"
        );
    }

    #[test]
    fn udp_and_sctp_timeouts() {
        use Direction::{Original, Reply};
        assert_eq!(walk(FlowProtocol::Udp, &[(Original, 0)]), (30, "UNREPLIED"));
        assert_eq!(walk(FlowProtocol::Udp, &[(Original, 0), (Reply, 0)]), (30, "REPLIED"));
        let stream = [(Original, 0), (Reply, 0), (Original, 0)];
        assert_eq!(walk(FlowProtocol::Udp, &stream), (120, "ASSURED"));
        let init = (Original, chunk::INIT);
        assert_eq!(walk(FlowProtocol::Sctp, &[init]), (30, "UNREPLIED"));
        assert_eq!(walk(FlowProtocol::Sctp, &[init, (Reply, 2)]), (210, "ESTABLISHED"));
        assert_eq!(walk(FlowProtocol::Sctp, &[init, (Reply, chunk::ABORT)]), (10, "CLOSE"));
    }

    #[test]
    fn steady_states_do_not_change() {
        use Direction::{Original, Reply};
        for seen in (0..1 << 9).map(Seen) {
            // Skip unreachable states.
            let is_possible = !seen.has(Seen::CONFIRMED) || seen.has(Seen::REPLIED);
            let is_counted = seen.has(Seen::COUNTED) && seen.is_over();
            for direction in [Original, Reply].into_iter().filter(|_| is_possible && !is_counted) {
                let stays = |protocol, mark| seen.after(protocol, direction, mark) == seen;
                let is_steady = seen.is_steady(direction);
                assert_eq!(is_steady, stays(FlowProtocol::Tcp, ACK), "{seen:?} {direction:?}");
                assert!(!is_steady || stays(FlowProtocol::Udp, 0), "{seen:?} {direction:?}");
            }
        }
    }

    #[test]
    fn closed_flow_is_not_counted() {
        let counted = Seen::LIVE.with(Seen::COUNTED);
        let after = counted.after(FlowProtocol::Tcp, Direction::Original, FIN);
        assert!(after.has(Seen::COUNTED));
        assert!(!after.after(FlowProtocol::Tcp, Direction::Reply, FIN).has(Seen::COUNTED));
        assert!(!counted.after(FlowProtocol::Tcp, Direction::Reply, RST).has(Seen::COUNTED));
    }
}
