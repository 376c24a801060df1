//! The nftables rules that lower the MSS of pods to the MTU of the cluster.
//!
//! A pod may route for a network with a larger MTU, as with Docker in Docker. Many external servers get
//! no ICMP errors. Neither does the host's own socket on a [detour](super::detour).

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
        if host.encrypted_beyond.is_some() {
            rules.chain(TO_HOST).push(handshake().then(&clamp));
        }
        rules
            .stage(stage::FORWARD_SEEN)
            .push(handshake().and(format!("iifname {weft}")).then(&clamp));
    }
}
