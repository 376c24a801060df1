//! The packets that the switch generates: ICMP errors, TCP resets and echo replies.

use super::routing::Next;
use super::sender::Sender;
use super::{Round, Switch};
use crate::flows::Hit;
use crate::frame::{Frame, Ingress, Meta};
use crate::mac::Mac;
use crate::pipeline::icmp_error::{self, Ends, Error};
use crate::pipeline::service::Translated;
use crate::pipeline::{dhcp, reset};
use crate::port::PortIx;
use crate::tables::{ROUTER_V4, ROUTER_V6, Route, Tables};
use crate::verdict::{Egress, Reason, Verdict};
use crate::wire::{ETHERNET_LEN, Fragment, Headers, Ip, Network, Transport, checksum};
use std::net::IpAddr;

impl Switch {
    /// Rejects the packet with a TCP reset or ICMP port unreachable from its original destination.
    pub(super) fn reject(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        headers: &Headers,
        ip: &Ip,
        reason: Reason,
    ) -> Verdict {
        if matches!(ip.transport, Transport::Tcp { .. }) {
            self.reset(round, frame, ip);
            return Verdict::Drop(reason);
        }
        let speaker = Some(ip.destination);
        self.refuse_as(round, frame, headers, reason, Error::PortUnreachable, speaker)
    }

    /// Handles a translated packet whose destination no longer exists.
    pub(super) fn lose(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        headers: &Headers,
        written: &Ip,
        translated: &Translated,
    ) -> Verdict {
        if translated.is_original() && matches!(written.transport, Transport::Tcp { .. }) {
            // The pod keeps running while its node's daemon is down, so the client retransmits.
            if translated.hit().is_some_and(Hit::is_established)
                && round.context.tables.is_absent(translated.destination().0)
            {
                return Verdict::Drop(Reason::Awaited);
            }
            if let Some(hit) = translated.hit() {
                self.flows.remove(hit);
            }
            self.reset(round, frame, written);
            return Verdict::Drop(Reason::EndpointGone);
        }
        let speaker = speaker(Some(translated), written);
        let error = Error::HostUnreachable;
        self.refuse_as(round, frame, headers, Reason::NoSuchAddress, error, speaker)
    }

    /// Sends a reset for the segment in `frame`, from its original destination.
    fn reset(&mut self, round: &mut Round<'_, '_>, frame: &Frame, ip: &Ip) {
        let egress = return_egress(round.context.tables, ip.source);
        let Ok(next) = Next::find(round.context.tables, egress) else { return };
        if !may_answer(round.context.tables, ip) || !self.errors.take(ip.source, round.now) {
            return;
        }
        let Some(mut reply) = round.context.pool.take() else { return };
        if reset::write(&mut reply, frame, ip) {
            next.address(reply.data_mut());
            round.context.counters.originated.add(1);
            round.out.push((egress, reply));
        } else {
            round.context.pool.put(reply);
        }
    }

    /// Handles a packet addressed to the switch. Echo requests and DHCP get a reply, and other TCP
    /// and UDP packets get an ICMP error.
    pub(super) fn answer(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &mut Frame,
        headers: &Headers,
        ip: &Ip,
        sender: Sender<'_>,
    ) -> Verdict {
        match ip.transport {
            Transport::Icmp { code: 0, .. }
                if ip.is_echo_request() && ip.fragment == Fragment::Whole =>
            {
                match write_echo_reply(frame, ip) {
                    Ok(()) => Verdict::Answered,
                    Err(reason) => Verdict::Drop(reason),
                }
            }
            Transport::Tcp { .. } | Transport::Udp { .. } => {
                if let Sender::Port(asker) = sender
                    && dhcp::is_question(asker, ip)
                {
                    return dhcp::answer(round.context.tables, asker, ip, frame);
                }
                self.refuse(round, frame, headers, Reason::NoService, Error::PortUnreachable)
            }
            Transport::Sctp { .. } | Transport::Icmp { .. } | Transport::Other => {
                Verdict::Drop(Reason::NoService)
            }
        }
    }

    /// Drops the packet and sends an ICMP error if allowed. `frame` must be unmodified.
    pub(super) fn refuse(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        headers: &Headers,
        reason: Reason,
        error: Error,
    ) -> Verdict {
        self.refuse_as(round, frame, headers, reason, error, None)
    }

    /// Like `refuse`, with `speaker` as the error's source address.
    pub(super) fn refuse_as(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        headers: &Headers,
        reason: Reason,
        error: Error,
        speaker: Option<IpAddr>,
    ) -> Verdict {
        if let Some((egress, reply)) = self.make_error(round, frame, headers, error, speaker) {
            round.context.counters.originated.add(1);
            round.out.push((egress, reply));
        }
        Verdict::Drop(reason)
    }

    fn make_error(
        &mut self,
        round: &mut Round<'_, '_>,
        frame: &Frame,
        headers: &Headers,
        error: Error,
        speaker: Option<IpAddr>,
    ) -> Option<(Egress, Frame)> {
        let (tables, pool) = (round.context.tables, &mut *round.context.pool);
        let Network::Ip(ip) = &headers.network else { return None };
        if !may_answer(tables, ip) {
            return None;
        }
        let (egress, speaker) = match relayed_from(tables, frame, ip) {
            // The holder's SNAT turns the pod's address into the one that the external host knows.
            Some(egress) => (egress, Some(ip.destination)),
            None => (return_egress(tables, ip.source), speaker),
        };
        let next = Next::find(tables, egress).ok()?;
        let ends = match speaker {
            Some(speaker) => Ends::new(speaker, ip.source)?,
            None => error_ends(tables, egress, ip.source)?,
        };
        if !self.errors.take(ip.source, round.now) {
            return None;
        }
        let mut quote = pool.take()?;
        let reply = match icmp_error::copy_first_packet(frame, headers, &mut quote) {
            Ok(()) => pool.take(),
            Err(_) => None,
        };
        let reply = reply.map(|mut reply| {
            icmp_error::write(&mut reply, error, ends, &quote.data()[ETHERNET_LEN..]);
            next.address(reply.data_mut());
            (egress, reply)
        });
        pool.put(quote);
        reply
    }
}

/// The pods of a linked cluster may have aliases in class E, where no other sender is a host.
fn may_answer(tables: &Tables, ip: &Ip) -> bool {
    icmp_error::may_answer(ip) || (tables.is_linked(ip.source) && icmp_error::may_answer_host(ip))
}

/// The source for an ICMP error to a Service's client: the Service address, since the client does
/// not know the endpoint.
pub(super) fn speaker(translated: Option<&Translated>, written: &Ip) -> Option<IpAddr> {
    translated.filter(|translated| translated.is_original()).map(|_| written.destination)
}

/// The way back, if the packet is an external host's reply to an egress address on another node than
/// its pod.
fn relayed_from(tables: &Tables, frame: &Frame, ip: &Ip) -> Option<Egress> {
    if !tables.has_egress_rules(ip.destination) || tables.route(ip.source) != Route::Outside {
        return None;
    }
    match (frame.meta.ingress, tables.route(ip.destination)) {
        (Ingress::Node(holder), _) => Some(Egress::Node(holder)),
        (Ingress::Port(host), Route::Node(_)) => Some(Egress::Port(host)),
        (Ingress::Port(_) | Ingress::Switch, _) => None,
    }
}

/// The egress for an error to `sender`.
fn return_egress(tables: &Tables, sender: IpAddr) -> Egress {
    match tables.route(sender) {
        Route::Port(port) => Egress::Port(port),
        Route::Node(node) => Egress::Node(node),
        Route::Host | Route::Router | Route::Nobody | Route::Outside => Egress::Port(PortIx::HOST),
    }
}

/// Returns the addresses for an ICMP error, or `None` if the switch has none in that family.
///
/// The gateway address belongs to the host, which drops packets from its own address. Errors to the
/// host therefore use the switch's next-hop address.
fn error_ends(tables: &Tables, egress: Egress, sender: IpAddr) -> Option<Ends> {
    let to_host = egress == Egress::Port(PortIx::HOST);
    Some(match sender {
        IpAddr::V4(target) => {
            let source = if to_host { ROUTER_V4 } else { tables.node.gateway_v4? };
            Ends::V4 { source, target }
        }
        IpAddr::V6(target) => {
            let source = if to_host { ROUTER_V6 } else { tables.node.gateway_v6? };
            Ends::V6 { source, target }
        }
    })
}

/// Turns an echo request into its reply in place (RFC 792 p. 14, RFC 4443 §4.2).
fn write_echo_reply(frame: &mut Frame, ip: &Ip) -> Result<(), Reason> {
    checksum::complete_payload(frame, ip)?;
    let data = frame.data_mut();
    data.copy_within(6..12, 0);
    data[6..12].copy_from_slice(&Mac::ROUTER.0);
    let (header, message) = data[ETHERNET_LEN..].split_at_mut(ip.transport_offset - ETHERNET_LEN);
    let reply = match ip.source {
        IpAddr::V4(_) => {
            let (source, destination) = header[12..20].split_at_mut(4);
            source.swap_with_slice(destination);
            header[8] = REPLY_TTL;
            checksum::set_ipv4_header(header);
            V4_ECHO_REPLY
        }
        IpAddr::V6(_) => {
            let (source, destination) = header[8..40].split_at_mut(16);
            source.swap_with_slice(destination);
            header[7] = REPLY_TTL;
            V6_ECHO_REPLY
        }
    };
    // Update the checksum incrementally, so that a corrupt request does not get a valid reply.
    let before = u16::from_be_bytes([message[0], message[1]]);
    message[0] = reply;
    let after = u16::from_be_bytes([message[0], message[1]]);
    let sum = checksum::update(u16::from_be_bytes([message[2], message[3]]), before, after);
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    frame.meta = Meta { ingress: Ingress::Switch, gso: None, checksum: frame.meta.checksum };
    Ok(())
}

// RFC 792.
const V4_ECHO_REPLY: u8 = 0;

// RFC 4443 §4.
const V6_ECHO_REPLY: u8 = 129;

const REPLY_TTL: u8 = 64;
