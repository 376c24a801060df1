//! The connection between a pod's veth pair and its TAP: eBPF programs or a macvlan.

use cni::link::{Difference, LinkError, Pair, is_host_off, keep_host_off};
use ipam::{Allocation, PortKind};
use kernel::fast_path::{FastPath, Wiring};

use super::device::{self, DeviceError};
use crate::control::context::Context;

/// Returns whether the programs connect the allocation's pair.
fn is_fast(cx: &Context, allocation: &Allocation) -> bool {
    cx.fast_path.is_some() && device::fast_pair(&cx.config.network, allocation).is_some()
}

fn fast<'c>(cx: &'c mut Context, allocation: &Allocation) -> Option<(&'c mut FastPath, Pair)> {
    Some((cx.fast_path.as_mut()?, device::fast_pair(&cx.config.network, allocation)?))
}

/// Attaches the programs, if the allocation is for the fast path.
pub(super) fn connect_fast(
    cx: &mut Context,
    allocation: &Allocation,
) -> Result<Option<Wiring>, DeviceError> {
    let (Some((fast_path, pair)), Some(netns)) =
        (fast(cx, allocation), allocation.record.port.netns())
    else {
        return Ok(None);
    };
    let wiring = fast_path.connect(&pair, &netns.path, &allocation.attachment.ifname);
    wiring.map(Some).map_err(|error| DeviceError::FastPath(format!("{error:#}")))
}

/// Connects any other pair.
pub(super) fn connect_macvlan(cx: &Context, allocation: &Allocation) -> Result<(), LinkError> {
    let pair = device::pair_of(allocation).filter(|_| !is_fast(cx, allocation));
    let (Some(pair), Some(netns)) = (pair, allocation.record.port.netns()) else { return Ok(()) };
    pair.connect(&netns.path, &allocation.attachment.ifname)
}

/// Returns how the host's interfaces of an allocation differ from their connected state.
pub(in crate::control) fn check(
    cx: &mut Context,
    allocation: &Allocation,
) -> Result<Vec<Difference>, LinkError> {
    match fast(cx, allocation) {
        Some((fast_path, pair)) => fast_path.check_pod(&pair),
        None => device::pair_of(allocation).map_or(Ok(Vec::new()), |pair| pair.check()),
    }
}

/// Returns whether the allocation has a veth pair and it was deleted.
pub(super) fn is_gone(cx: &mut Context, allocation: &Allocation) -> Result<bool, LinkError> {
    match fast(cx, allocation) {
        Some((fast_path, pair)) => fast_path.is_gone(&pair),
        None => device::pair_of(allocation).map_or(Ok(false), |pair| pair.is_gone()),
    }
}

/// Restores the host's devices of an allocation. Returns what had been changed, if anything.
pub(super) fn repair_host_side(
    cx: &mut Context,
    allocation: &Allocation,
) -> Result<Option<String>, DeviceError> {
    match &allocation.record.port {
        PortKind::Pair { .. } => {
            let difference = check(cx, allocation)?.into_iter().next();
            let Some(difference) = difference else { return Ok(None) };
            connect_fast(cx, allocation)?;
            connect_macvlan(cx, allocation)?;
            Ok(Some(difference.to_string()))
        }
        PortKind::AfPacket { device, .. } if !is_host_off(device) => {
            keep_host_off(device)?;
            Ok(Some(format!("rp_filter or disable_ipv6 of {device} was changed")))
        }
        PortKind::AfPacket { .. } | PortKind::Tap { .. } | PortKind::Foreign { .. } => Ok(None),
    }
}
