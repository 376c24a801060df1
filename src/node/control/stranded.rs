//! Finds the pods that a change of the pod ranges has left behind.

use ipam::Allocation;
use ipnetwork::IpNetwork;

/// Maximum number of pods that the problem names.
const NAMED_MAX: usize = 5;

/// Hosts route only the configured `ranges`, so DNS and the nodes cannot reach any other address.
pub(super) fn problem<'a>(
    allocations: impl Iterator<Item = &'a Allocation>,
    ranges: &[IpNetwork],
) -> Option<String> {
    let is_routed = |address| ranges.iter().any(|range| range.contains(address));
    let stranded = Vec::from_iter(allocations.filter(|held| !held.addresses().all(is_routed)));
    if stranded.is_empty() {
        return None;
    }

    let names = Vec::from_iter(stranded.iter().take(NAMED_MAX).copied().map(name));
    Some(format!(
        "pods with an address outside [lease] ranges cannot use it for DNS or to reach the nodes: {} \
         ({} in all). Recreate them, or add their range again",
        names.join(", "),
        stranded.len()
    ))
}

fn name(held: &Allocation) -> String {
    match &held.record.pod {
        Some(pod) => format!("{}/{}", pod.namespace, pod.name),
        None => held.attachment.to_string(),
    }
}
