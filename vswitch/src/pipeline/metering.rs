//! The packets as the [meter](crate::flows::Meter) counts them.

use crate::flows::{self, FlowProtocol, FlowTable, Hit, Meter, Sample, Tuple};
use crate::frame::{Frame, Ingress};
use crate::policy::Direction;
use crate::verdict::{Egress, Reason, Verdict};
use crate::wire::{self, ETHERNET_LEN, Fragment, Ip, Network, Transport, udp};

/// The length of an echo header (RFC 792), and of SCTP's common header (RFC 9260 §3.1).
const ECHO_HEADER_LEN: usize = 8;
const SCTP_HEADER_LEN: usize = 12;

/// Describes a frame as if it passed unchanged. Later fragments and ICMP errors belong to no tuple.
pub(super) fn sample(frame: &Frame) -> Option<Sample> {
    let Network::Ip(ip) = wire::parse(frame.data()).ok()?.network else { return None };
    if ip.fragment == Fragment::Later {
        return None;
    }
    let before = Tuple::of(&ip).or_else(|| Tuple::of_portless(frame.data(), &ip))?;
    let tcp_flags = if before.protocol == FlowProtocol::Tcp { flows::mark(frame, &ip) } else { 0 };
    Some(Sample {
        before,
        after: before,
        is_from_tunnel: matches!(frame.meta.ingress, Ingress::Node(_)),
        is_to_tunnel: false,
        denied: None,
        lacks_endpoint: false,
        opens: flows::opens(FlowProtocol::Tcp, tcp_flags),
        tcp_flags,
        packets: frame.packets(),
        bytes: payload_len(frame, &ip)? as u64,
    })
}

fn payload_len(frame: &Frame, ip: &Ip) -> Option<usize> {
    let segment = frame.data().get(ip.transport_offset..ETHERNET_LEN + ip.len)?;
    let (len, header_len) = match ip.transport {
        Transport::Tcp { header_len, .. } => (segment.len(), header_len),
        // The first fragment stands for the whole datagram.
        Transport::Udp { .. } if ip.fragment != Fragment::Whole => {
            (udp::len(segment)?, udp::HEADER_LEN)
        }
        Transport::Udp { .. } => (segment.len(), udp::HEADER_LEN),
        Transport::Sctp { .. } => (segment.len(), SCTP_HEADER_LEN),
        Transport::Icmp { .. } => (segment.len(), ECHO_HEADER_LEN),
        Transport::Other => (segment.len(), 0),
    };
    Some(len.saturating_sub(header_len))
}

/// Counts a frame after the pipeline. `sample` describes it as it arrived.
pub(super) fn count(meter: &Meter, sample: &Sample, frame: &Frame, verdict: Verdict) {
    if let Verdict::Forward(egress) = verdict {
        let after = self::sample(frame).map_or(sample.before, |rewritten| rewritten.before);
        meter.count(&Sample { after, is_to_tunnel: matches!(egress, Egress::Node(_)), ..*sample });
    } else if let Verdict::Drop(Reason::NoEndpoint | Reason::NoLocalEndpoint) = verdict {
        meter.count(&Sample { lacks_endpoint: true, ..*sample });
    }
}

/// Counts a packet that the policy stage drops. Only that stage knows which endpoint it was for.
#[cold]
#[inline(never)]
pub(super) fn count_denial(flows: &FlowTable, frame: &Frame, hit: Option<&Hit>, reason: Reason) {
    let denials = [
        (Reason::PolicyDeniedEgress, Direction::Egress),
        (Reason::PolicyDeniedIngress, Direction::Ingress),
    ];
    if let Some(meter) = flows.meter()
        && let Some((_, direction)) = denials.into_iter().find(|(denial, _)| *denial == reason)
        && let Some(sample) = sample(frame)
    {
        let after = hit.map_or(sample.before, Hit::to);
        meter.count(&Sample { after, denied: Some(direction), ..sample });
    }
}
