//! Pod addresses outside their node's subnet, both of local pods and of other nodes' pods.
//!
//! When a node loses its lease, its pods keep their addresses. These stay routed to the node while
//! the subnet's new holder grants them, which it does unless its own pods use them. See
//! `overlay/src/gossip/README.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use api::LeasePhase;
use ipam::{Allocation, Ipam};
use overlay::gossip::Holdings;
use overlay::node_id::NodeId;

use super::NodeState;
use crate::control::context::Context;
use crate::control::diagnostics::Subject;

/// The state of conflicting and granted addresses.
#[derive(Debug, Default)]
pub(super) struct Exceptions {
    /// Local pod addresses that pods on other nodes own.
    cut_off: BTreeSet<IpAddr>,
    /// Since when each node with granted addresses has been missing from the map.
    absent: BTreeMap<NodeId, Instant>,
}

impl NodeState {
    /// Returns the pod addresses and grants for gossip to advertise. Call this after the map or the
    /// lease changes, and periodically.
    pub(in crate::control) fn holdings(&mut self, cx: &mut Context, ipam: &mut Ipam) -> Holdings {
        if self.lease.phase == LeasePhase::Held {
            self.lend(cx, ipam);
        }
        let pods = ipam.iter().flat_map(Allocation::addresses).collect();
        let grants = ipam.lent().iter();
        let grants = grants.filter_map(|(address, to)| Some((*address, to.parse().ok()?)));
        Holdings { pods, grants: grants.collect() }
    }

    /// Grants addresses in this node's subnet to the nodes whose pods use them.
    fn lend(&mut self, cx: &mut Context, ipam: &mut Ipam) {
        let own = cx.identity.id;
        let mut wanted: BTreeMap<IpAddr, String> = BTreeMap::new();
        let (now, hold) = (Instant::now(), u64::from(cx.config.lease.hold_s));
        for (address, text) in ipam.lent() {
            let Ok(to) = text.parse::<NodeId>() else { continue };
            let stays = match self.map.asks(to, *address) {
                Some(asks) => {
                    self.exceptions.absent.remove(&to);
                    asks
                }
                // The node may just not have been heard from since this daemon started.
                None => {
                    let since = *self.exceptions.absent.entry(to).or_insert(now);
                    now.duration_since(since) < Duration::from_secs(hold)
                }
            };
            if stays {
                wanted.insert(*address, text.clone());
            }
        }
        for (address, to) in self.map.requests(own) {
            wanted.entry(address).or_insert_with(|| to.to_string());
        }
        wanted.retain(|address, _| ipam.holder(*address).is_none());
        if wanted == *ipam.lent() {
            return;
        }
        match ipam.lend(&wanted) {
            Ok(_) => cx.diagnostics.clear(Subject::Lending),
            Err(error) => {
                let problem = format!(
                    "cannot grant addresses to pods on other nodes, which stay unreachable: \
                     {error}"
                );
                cx.diagnostics.raise(Subject::Lending, problem);
            }
        }
    }

    /// Reports the local pods whose addresses belong to pods on other nodes.
    pub(super) fn update_cut_off(&mut self, cx: &mut Context, ipam: &Ipam) {
        let is_suspended = self.lease.phase == LeasePhase::Suspended;
        // Another node has the same ID and may have pods with the same addresses.
        let cut_off: BTreeSet<IpAddr> = match is_suspended {
            true => ipam.iter().flat_map(Allocation::addresses).collect(),
            false => self.map.cut_off(cx.identity.id),
        };
        let former = std::mem::replace(&mut self.exceptions.cut_off, cut_off);
        let solved: BTreeSet<_> = former.difference(&self.exceptions.cut_off).copied().collect();
        for address in solved {
            cx.diagnostics.clear(Subject::CutOff(address));
        }
        for address in self.exceptions.cut_off.clone() {
            let Some(held) = ipam.holder(address) else { continue };
            let pod = held.record.pod.as_ref().map_or_else(
                || held.attachment.to_string(),
                |pod| format!("{}/{}", pod.namespace, pod.name),
            );
            let problem = if is_suspended {
                format!(
                    "pod {pod} with the address {address} is cut off: this node is suspended \
                     because another node has the same ID and may have a pod with this address. \
                     Give this node a new ID, or delete the pod"
                )
            } else {
                format!(
                    "pod {pod} is cut off: its address {address} is used by a pod on the node \
                     that now holds the subnet. Delete the pod so that it is recreated with \
                     another address"
                )
            };
            cx.diagnostics.raise(Subject::CutOff(address), problem);
        }
    }
}
