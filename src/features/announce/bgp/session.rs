//! The BGP state machine (RFC 4271 §8) of one connection, for a speaker that only announces.
//! Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, anyhow, bail};
use bytes::{Buf as _, BytesMut};
use conf::BgpConfig;
use ipnetwork::IpNetwork;
use netgauze_bgp_pkt::BgpMessage;
use netgauze_bgp_pkt::capabilities::BgpCapability;
use netgauze_bgp_pkt::codec::{BgpCodec, BgpCodecDecoderError};
use netgauze_bgp_pkt::notification::{
    BgpNotificationMessage as Notification, CeaseError, FiniteStateMachineError,
    HoldTimerExpiredError, MessageHeaderError, OpenMessageError,
};
use netgauze_bgp_pkt::open::BgpOpenMessage;
use tokio_util::codec::{Decoder as _, Encoder as _};

use super::messages::{self, IPV4_VIA_IPV6, Local, PREFIXES_MAX, VIA_IPV6, family};
use super::notification;

/// How long the router may take to send its OPEN.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// RFC 4271 §4.1.
const HEADER_LEN: usize = 19;
const MESSAGE_LEN_MAX: usize = 4096;
const MARKER: [u8; 16] = [0xff; 16];
const UPDATE: u8 = 2;
const NOTIFICATION: u8 = 3;
/// RFC 2918 §3.
const ROUTE_REFRESH: u8 = 5;

/// What an established session has achieved.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// The number of prefixes that the router has.
    pub(super) announced: usize,
    /// Whether it keeps them during a restart.
    pub(super) has_graceful_restart: bool,
    /// The families that both sides support.
    pub(super) has_ipv4: bool,
    pub(super) has_ipv6: bool,
    /// Why the session's interface drops the packets of remote clients.
    pub(super) interface_problem: Option<String>,
}

/// The states after the TCP connection is up. The caller handles the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    OpenSent,
    OpenConfirm,
    Established,
}

/// One connection to a router. After an error, send the remaining output and close it.
#[derive(Debug)]
pub struct Session {
    local: Local,
    /// The next hop for [`VIA_IPV6`], even if the router takes no IPv6 routes.
    ipv6_hop: Option<IpAddr>,
    peer_asn: u32,
    state: State,
    codec: BgpCodec,
    input: BytesMut,
    output: BytesMut,
    /// Zero disables both timers.
    hold_time: Duration,
    last_received: Instant,
    last_keepalive: Instant,
    /// What the router has, once it has received the initial routes.
    announced: Option<BTreeSet<IpNetwork>>,
    metrics: BTreeMap<IpNetwork, u32>,
    /// Whether the next update repeats the routes that the router already has.
    needs_refresh: bool,
    has_graceful_restart: bool,
}

impl Session {
    /// Starts a session with a router in the AS `peer_asn`.
    ///
    /// # Errors
    /// Fails if the OPEN cannot be encoded.
    pub fn new(local: Local, peer_asn: u32, now: Instant) -> Result<Self> {
        let open = local.open();
        let mut session = Self {
            ipv6_hop: local.next_hops.iter().copied().find(IpAddr::is_ipv6),
            local,
            peer_asn,
            state: State::OpenSent,
            codec: BgpCodec::new(true),
            input: BytesMut::new(),
            output: BytesMut::new(),
            hold_time: OPEN_TIMEOUT,
            last_received: now,
            last_keepalive: now,
            announced: None,
            metrics: BTreeMap::new(),
            needs_refresh: false,
            has_graceful_restart: false,
        };
        session.send(open)?;
        Ok(session)
    }

    /// Takes the bytes to send.
    pub fn take_output(&mut self) -> BytesMut {
        self.output.split()
    }

    /// `None` until the session is established.
    pub(super) fn progress(&self) -> Option<Progress> {
        Some(Progress {
            announced: self.announced.as_ref()?.len(),
            has_graceful_restart: self.has_graceful_restart,
            has_ipv4: self.local.next_hops.iter().any(IpAddr::is_ipv4),
            has_ipv6: self.local.next_hops.iter().any(IpAddr::is_ipv6),
            interface_problem: None,
        })
    }

    /// Replaces the next hops of the session's families, and announces all routes again.
    pub(super) fn set_next_hops(&mut self, new: &[IpAddr]) {
        for hop in &mut self.local.next_hops {
            *hop = new
                .iter()
                .copied()
                .find(|address| address.is_ipv4() == hop.is_ipv4())
                .unwrap_or(*hop);
        }
        self.ipv6_hop = new.iter().copied().find(IpAddr::is_ipv6);
        self.needs_refresh = true;
    }

    /// Queues the NOTIFICATION that ends the session for good.
    pub(super) fn cease(&mut self) -> Result<()> {
        let reason = CeaseError::PeerDeConfigured { value: [].into() };
        self.send(BgpMessage::Notification(Notification::CeaseError(reason)))
    }

    fn send(&mut self, message: BgpMessage) -> Result<()> {
        Ok(self.codec.encode(message, &mut self.output)?)
    }

    /// Queues a NOTIFICATION, and returns the error that ends the session.
    fn fail(&mut self, notification: Notification, why: &str) -> Error {
        self.send(BgpMessage::Notification(notification)).err().unwrap_or_else(|| anyhow!("{why}"))
    }

    /// Processes received bytes. The router's routes are discarded without being parsed, so none can
    /// end the session.
    ///
    /// # Errors
    /// Fails on a NOTIFICATION, or on a malformed or unexpected message.
    pub fn receive(&mut self, bytes: &[u8], now: Instant) -> Result<()> {
        self.input.extend_from_slice(bytes);
        while let Some(&[marker @ .., high, low, kind]) = self.input.first_chunk::<HEADER_LEN>() {
            let len = usize::from(u16::from_be_bytes([high, low]));
            if !(HEADER_LEN..=MESSAGE_LEN_MAX).contains(&len) {
                let error = MessageHeaderError::BadMessageLength { value: [high, low].into() };
                let why = "malformed message: invalid length";
                return Err(self.fail(Notification::MessageHeaderError(error), why));
            }
            if self.input.len() < len {
                break;
            }
            let is_established = self.state == State::Established;
            match kind {
                NOTIFICATION if marker == MARKER => {
                    let why = notification::describe(&self.input[HEADER_LEN..len]);
                    bail!("the router closed the session: {why}");
                }
                // Repeating all routes answers a request for any family.
                UPDATE | ROUTE_REFRESH if marker == MARKER && is_established => {
                    self.needs_refresh |= kind == ROUTE_REFRESH;
                    self.last_received = now;
                    self.input.advance(len);
                    continue;
                }
                _ => {}
            }
            match self.codec.decode(&mut self.input) {
                Ok(None) => break,
                Ok(Some((message, _))) => self.handle(message, now)?,
                Err(BgpCodecDecoderError::BgpMessageParsingError(error)) => {
                    let why = format!("malformed message: {error}");
                    return Err(self.fail(error.into(), &why));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn handle(&mut self, message: BgpMessage, now: Instant) -> Result<()> {
        self.last_received = now;
        match (self.state, message) {
            (State::OpenSent, BgpMessage::Open(open)) => self.accept(&open)?,
            (State::OpenConfirm, BgpMessage::KeepAlive) => self.state = State::Established,
            (State::Established, BgpMessage::KeepAlive) => {}
            (state, _) => {
                let error = FiniteStateMachineError::Unspecific { value: [].into() };
                let why = format!("unexpected message in the state {state:?}");
                return Err(self.fail(Notification::FiniteStateMachineError(error), &why));
            }
        }
        Ok(())
    }

    /// Checks the router's OPEN (RFC 4271 §6.2), and keeps the families that both sides support.
    fn accept(&mut self, open: &BgpOpenMessage) -> Result<()> {
        let (capabilities, value) = (open.capabilities(), Box::default());
        let families = Vec::from_iter(capabilities.iter().filter_map(|capability| {
            let BgpCapability::MultiProtocolExtensions(extension) = capability else { return None };
            Some(extension.address_type())
        }));
        let takes_ipv6_hops = capabilities.iter().any(|capability| {
            matches!(capability, BgpCapability::ExtendedNextHopEncoding(hops) if hops.encodings().contains(&IPV4_VIA_IPV6))
        });
        self.local.next_hops.retain(|hop| *hop != VIA_IPV6 || takes_ipv6_hops);
        // A router without the multiprotocol extensions has IPv4.
        self.local.next_hops.retain(|hop| {
            families.contains(&family(*hop)) || (families.is_empty() && hop.is_ipv4())
        });
        let (error, why) = if open.my_asn4() != self.peer_asn {
            let why = format!("the router is in AS {}, not {}", open.my_asn4(), self.peer_asn);
            (OpenMessageError::BadPeerAs { value }, why)
        } else if !capabilities
            .iter()
            .any(|capability| matches!(capability, BgpCapability::FourOctetAs(_)))
        {
            let why = "the router does not support 4-byte AS numbers";
            (OpenMessageError::UnsupportedCapability { value }, why.to_owned())
        } else if self.local.next_hops.is_empty() {
            let why = "the router has no address family of this node";
            (OpenMessageError::UnsupportedCapability { value }, why.to_owned())
        } else if matches!(open.hold_time(), 1 | 2) {
            let why = "the router's hold time is below 3 s";
            (OpenMessageError::UnacceptableHoldTime { value }, why.to_owned())
        } else {
            let BgpConfig { hold_time_s, restart_time_s, .. } = self.local.config;
            self.hold_time = Duration::from_secs(open.hold_time().min(hold_time_s).into());
            self.has_graceful_restart = restart_time_s > 0
                && capabilities.iter().any(|capability| {
                    matches!(capability, BgpCapability::GracefulRestartCapability(_))
                });
            self.state = State::OpenConfirm;
            return self.send(BgpMessage::KeepAlive);
        };
        Err(self.fail(Notification::OpenMessageError(error), &why))
    }

    /// Runs the timers, and makes the router's routes match `wanted`. Call this after
    /// [`Session::receive`], and at least twice a second.
    ///
    /// # Errors
    /// Fails if the hold timer has expired.
    pub fn poll(&mut self, wanted: &BTreeSet<IpNetwork>, now: Instant) -> Result<()> {
        if !self.hold_time.is_zero() {
            if now >= self.last_received + self.hold_time {
                let error = HoldTimerExpiredError::Unspecific { sub_code: 0, value: [].into() };
                return Err(
                    self.fail(Notification::HoldTimerExpiredError(error), "the hold timer expired")
                );
            }
            // RFC 4271 §4.4 suggests a third of the hold time.
            if self.state != State::OpenSent && now >= self.last_keepalive + self.hold_time / 3 {
                self.last_keepalive = now;
                self.send(BgpMessage::KeepAlive)?;
            }
        }
        if self.state == State::Established { self.update(wanted) } else { Ok(()) }
    }

    /// Sets the `MULTI_EXIT_DISC` of some of the prefixes that the next [`Session::poll`] wants.
    pub(super) fn set_metrics(&mut self, metrics: &BTreeMap<IpNetwork, u32>) {
        if let Some(announced) = &mut self.announced {
            for (prefix, _) in
                metrics.iter().filter(|(prefix, new)| self.metrics.get(prefix) != Some(new))
            {
                announced.remove(prefix);
            }
        }
        self.metrics.clone_from(metrics);
    }

    /// Sends the difference between the router's routes and `wanted`.
    fn update(&mut self, wanted: &BTreeSet<IpNetwork>) -> Result<()> {
        let (is_first, is_internal) = (self.announced.is_none(), self.peer_asn == self.local.asn());
        let mut announced = self.announced.take().unwrap_or_default();
        let needs_all = std::mem::take(&mut self.needs_refresh);
        for hop in self.local.next_hops.clone() {
            let of_family = |prefix: &&IpNetwork| prefix.is_ipv4() == hop.is_ipv4();
            let gone = Vec::from_iter(announced.difference(wanted).filter(of_family).copied());
            let new = wanted
                .iter()
                .filter(of_family)
                .filter(|prefix| announced.insert(**prefix) || needs_all);
            let mut by_metric = BTreeMap::<_, Vec<_>>::new();
            for prefix in new {
                by_metric.entry(self.metrics.get(prefix).copied()).or_default().push(*prefix);
            }
            for prefixes in gone.chunks(PREFIXES_MAX) {
                self.send(messages::withdraw(hop, prefixes)?)?;
            }
            for (metric, new) in by_metric {
                for prefixes in new.chunks(PREFIXES_MAX) {
                    let hop = self.ipv6_hop.filter(|_| hop == VIA_IPV6).unwrap_or(hop);
                    self.send(self.local.announce(is_internal, hop, metric, prefixes)?)?;
                }
            }
            if is_first {
                // The End-of-RIB marker lets the router drop the previous run's routes (RFC 4724
                // §2).
                self.send(messages::withdraw(hop, &[])?)?;
            }
        }
        announced.retain(|prefix| wanted.contains(prefix));
        self.announced = Some(announced);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use conf::Community;

    use super::*;

    fn session(asn: u32, peer_asn: u32, now: Instant) -> Session {
        let mut config = BgpConfig::default();
        (config.asn, config.communities) = (Some(asn), vec![Community::Large(1, 2, 3); 16]);
        let next_hops = vec![[10, 0, 0, 1].into(), "fd00::1".parse().unwrap()];
        let local = Local { config, id: [10, 0, 0, 1].into(), next_hops, has_restarted: true };
        Session::new(local, peer_asn, now).unwrap()
    }

    fn established(now: Instant) -> (Session, Session) {
        let (mut node, mut router) =
            (session(4_200_000_000, 7, now), session(7, 4_200_000_000, now));
        for _ in 0..2 {
            // One byte at a time, as TCP may deliver them.
            node.take_output().iter().for_each(|byte| router.receive(&[*byte], now).unwrap());
            node.receive(&router.take_output(), now).unwrap();
        }
        assert_eq!([node.state, router.state], [State::Established; 2]);
        (node, router)
    }

    #[test]
    fn large_tables_are_split_and_only_changes_are_sent() {
        let now = Instant::now();
        let (mut node, mut router) = established(now);
        let address = |ix| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, ix]).into();
        let mut wanted = BTreeSet::from_iter((0..5000).map(address));
        node.poll(&wanted, now).unwrap();
        router.receive(&node.take_output(), now).unwrap();
        let progress = node.progress().unwrap();
        assert_eq!((progress.announced, progress.has_graceful_restart), (5000, true));
        node.poll(&wanted, now).unwrap();
        assert!(node.take_output().is_empty());
        wanted.pop_first();
        node.poll(&wanted, now).unwrap();
        assert_eq!((node.take_output().len(), node.progress().unwrap().announced), (47, 4999));
    }

    #[test]
    fn no_update_or_route_refresh_ends_the_session() {
        let now = Instant::now();
        let (mut node, _) = established(now);
        // Only-to-Customer with the Partial bit (RFC 9234), a truncated UPDATE, and an unknown family.
        let partial = [0, 0, 0, 7, 0xe0, 35, 4, 0, 0, 0xfd, 0xe7, 24, 192, 0, 2];
        for (kind, body) in
            [(UPDATE, &partial[..]), (UPDATE, &[0, 9]), (ROUTE_REFRESH, &[0x77, 7, 0, 99])]
        {
            let len = u8::try_from(HEADER_LEN + body.len()).unwrap();
            node.receive(&[&MARKER[..], &[0, len, kind], body].concat(), now).unwrap();
        }
        assert!(node.take_output().is_empty() && node.needs_refresh);
    }

    /// Returns the error and the code of the NOTIFICATION.
    fn failure(session: &mut Session, result: Result<()>) -> (String, u8) {
        let output = session.take_output();
        assert_eq!(output[18], 3);
        (result.unwrap_err().to_string(), output[19])
    }

    #[test]
    fn errors_end_with_a_notification() {
        let now = Instant::now();
        let (mut node, _) = established(now);
        let result = node.poll(&BTreeSet::new(), now + Duration::from_secs(9));
        assert_eq!(failure(&mut node, result), ("the hold timer expired".to_owned(), 4));

        let unmarked_update = [&[0; 16][..], &[0, 23, 2, 0, 0, 0, 0]].concat();
        for message in [vec![0xff; 19], vec![0; 19], unmarked_update] {
            let (mut node, _) = established(now);
            let result = node.receive(&message, now);
            let (why, sent) = failure(&mut node, result);
            assert!(why.starts_with("malformed") && sent == 1, "{why} {sent}");
        }

        let mut node = session(1, 2, now);
        node.take_output();
        let result = node.receive(&session(3, 1, now).take_output(), now);
        assert_eq!(failure(&mut node, result), ("the router is in AS 3, not 2".to_owned(), 2));
    }
}
