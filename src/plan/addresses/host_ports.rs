//! The host ports of the other nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay::node_id::NodeId;

use super::own::PORT_RANGES_MAX;
use crate::draft::Draft;
use crate::inputs::attributes::HostPortRange;
use crate::inputs::stored::Ledger;
use crate::lingering::Lingering;

/// How long a port counts after its node has stopped advertising it. The node's daemon may be restarting.
const LINGER: Duration = Duration::from_secs(15);

/// `None` before the first plan.
#[derive(Debug, Clone, Default)]
pub(super) struct HostPorts(Option<Lingering<(NodeId, HostPortRange)>>);

impl HostPorts {
    /// Returns the ports, if encryption or policies need them. A node that `is_down` keeps those that it had.
    pub(super) fn follow(
        &mut self,
        draft: &Draft<'_>,
        is_down: impl Fn(NodeId) -> bool,
    ) -> BTreeSet<HostPortRange> {
        let stored = || draft.stored.ledger.host_ports.iter().copied().collect();
        let ports = self.0.get_or_insert_with(stored);
        if !draft.requires_encryption() && !draft.has_policies() {
            *ports = Lingering::default();
            return BTreeSet::new();
        }

        let current = draft.advertising_peers().flat_map(|(peer, attributes)| {
            attributes.host_ports.iter().take(PORT_RANGES_MAX).map(|range| (peer.id, *range))
        });
        ports.renew(|(id, _)| is_down(*id));
        ports.follow(current, LINGER, draft.now);
        ports.iter().map(|(_, range)| range).collect()
    }

    pub(super) fn save(&self, ledger: &mut Ledger) {
        ledger.host_ports = self.0.iter().flat_map(Lingering::iter).collect();
    }
}
