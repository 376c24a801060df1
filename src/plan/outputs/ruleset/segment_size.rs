//! The nftables rules that fit the packets for the switch to the pods' MTU.
//!
//! A socket takes its MTU from the route to the frontend, such as the loopback for the node's own NodePort.
//! It does not learn that steering sends its packets another way, so the server's MSS has to limit a TCP
//! socket. The switch fragments a longer datagram.
//!
//! A pod may route for a network with a larger MTU, as with Docker in Docker. Its MSS is lowered too, because
//! many external servers get no ICMP errors.

use super::{Builder, Edge, Ip, TO_HOST, stage, when};

/// The IP and TCP headers without options (RFC 9293 §3.7.1).
const HEADERS_V4: u16 = 40;
const HEADERS_V6: u16 = 60;

/// The kernel only ever lowers the option.
pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, families, .. } = edge;

    for ip in families {
        let headers = if *ip == Ip::V4 { HEADERS_V4 } else { HEADERS_V6 };
        let limit = host.mtu.saturating_sub(headers);
        let clamp =
            when!("meta nfproto ipv{}", ip.version()).rewrite("tcp option maxseg size", limit);

        let handshake = || when!("tcp flags & syn == syn");
        rules.chain(TO_HOST).push(handshake().then(&clamp));
        rules
            .stage(stage::FORWARD_SEEN)
            .push(handshake().and(format!("iifname {weft}")).then(&clamp));
    }
}
