//! The rules that keep link-local traffic on the node.
//!
//! The switch lets pods open connections only to assigned addresses, which needs no nftables. The
//! rules also cover the moment after an address is removed, and link-local sources on other hosts.

use super::{Builder, Edge, Ip, stage, when};

/// The IPv6 addresses of the metadata services of AWS and Google Cloud, which are not link-local.
const METADATA_V6: &str = "{ fd00:ec2::254, fd20:ce::254 }";

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, families, .. } = edge;
    if host.forwards_link_local {
        return;
    }

    let checks = rules.stage(stage::FORWARD_SEEN);
    for ip in families {
        match ip {
            Ip::V4 => checks.extend([
                when!("iifname {weft} ip daddr 169.254.0.0/16").drop(),
                when!("oifname {weft} ip saddr 169.254.0.0/16").drop(),
            ]),
            Ip::V6 => checks.push(when!("iifname {weft} ip6 daddr {METADATA_V6}").drop()),
        }
    }
}
