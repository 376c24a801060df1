//! Notes on the path that a node's plan has for a destination.

use std::net::IpAddr;

use vswitch::tables::Route;

use crate::Plan;
use crate::addresses::Owner;
use crate::paths::Cause;

/// Says why `to` is unreachable, or that the packets to it are encrypted.
pub(super) fn note(plan: &Plan, to: IpAddr) -> Option<String> {
    match plan.tables().route(to) {
        Route::Node(ix) => {
            let peer = plan.tables().peer(ix)?;
            let is_encrypted =
                plan.tunnels.sessions.iter().any(|session| session.to == peer.underlay);
            is_encrypted.then(|| format!("the tunnel to {} is encrypted", peer.name))
        }
        Route::Nobody => Some(match plan.paths().cause(to)? {
            Cause::Unencrypted => format!(
                "{to} {}, to which there is no encrypted path, and plaintext is not allowed. If it is \
                 another machine's, list it in `external` under [encryption]",
                whose(plan, to)
            ),
            Cause::Refused => {
                format!(
                    "{to} {}, which requires encryption, and this node has `auto` or `off`",
                    whose(plan, to)
                )
            }
            Cause::Linked => format!("{to} belongs to a link that is down or was removed"),
        }),
        Route::Port(_) | Route::Host | Route::Router | Route::Outside => None,
    }
}

fn whose(plan: &Plan, address: IpAddr) -> String {
    match plan.addresses.owner(address) {
        Owner::Node { name, .. } => format!("belongs to node {name}"),
        Owner::PossiblyNode | Owner::Other => "may belong to a node".to_owned(),
    }
}
