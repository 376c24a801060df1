//! Local pods whose Pod object is still that of a predecessor with the same name.
//!
//! The kubelet may attach a recreated pod before the watch delivers its object. The old labels must
//! not apply to it, so it counts as unknown until then.

use std::collections::BTreeSet;
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::{ClusterState, Object};
use conf::source::kubernetes::SharedObjects;

/// The length of the UIDs that an API server assigns. A static pod has a shorter hash, which its
/// mirror pod does not share.
const UID_LEN: usize = 36;

#[derive(Debug, Default)]
pub(super) struct Successors {
    /// The UIDs of the local pods whose own object has arrived.
    confirmed: BTreeSet<String>,
    /// The addresses of the pods that wait for theirs.
    pub(super) waiting: BTreeSet<IpAddr>,
}

impl Successors {
    pub(super) fn update(
        &mut self,
        objects: &SharedObjects,
        state: &ClusterState,
        ipam: &ipam::Ipam,
    ) {
        let mut before = mem::take(self);
        for held in ipam.iter() {
            let Some(ipam::Pod { namespace, name, uid: Some(uid) }) = &held.record.pod else {
                continue;
            };
            if let Some(uid) = before.confirmed.take(uid) {
                self.confirmed.insert(uid);
                continue;
            }
            let view = state.pod(namespace, name).filter(|_| uid.len() == UID_LEN);
            let Some(applied) = view.and_then(|view| view.manifest.as_ref()) else { continue };
            match objects
                .pod(&applied.id)
                .filter(|(latest, _)| *latest == Object::Pod(Arc::clone(applied)))
            {
                Some((_, Some(own))) if own == *uid => drop(self.confirmed.insert(own)),
                // The snapshot has no UIDs, and already omits the pods that are newer than it.
                Some((_, None)) => {}
                Some(_) | None => self.waiting.extend(held.addresses()),
            }
        }
    }
}
