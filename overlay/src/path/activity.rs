//! Per-node traffic flags, set by the workers and read by the path monitor.

use std::sync::atomic::{AtomicBool, Ordering};

use vswitch::port::NodeIx;

/// The number of possible [`NodeIx`] values.
const NODES: usize = 1 << 16;

/// One flag per node, shared by all workers. A flag that is already set is not written again.
#[derive(Debug)]
pub struct Activity {
    marks: Box<[AtomicBool; NODES]>,
}

impl Default for Activity {
    fn default() -> Self {
        let marks: Box<[AtomicBool]> = (0..NODES).map(|_| AtomicBool::new(false)).collect();
        Self { marks: marks.try_into().expect("the slice has NODES elements") }
    }
}

impl Activity {
    /// Records traffic to `node`, an index into the current tables. If the tables were just
    /// replaced, another node may be marked, which only makes it probed more often for a while.
    pub fn mark(&self, node: NodeIx) {
        let mark = &self.marks[node.ix()];
        if !mark.load(Ordering::Relaxed) {
            mark.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the node was marked since the last call.
    pub fn take(&self, node: NodeIx) -> bool {
        let mark = &self.marks[node.ix()];
        mark.load(Ordering::Relaxed) && mark.swap(false, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn take_clears_mark() {
        let activity = Activity::default();
        activity.mark(NodeIx(u16::MAX));
        activity.mark(NodeIx(u16::MAX));
        assert!(activity.take(NodeIx(u16::MAX)));
        assert!(!activity.take(NodeIx(u16::MAX)) && !activity.take(NodeIx(0)));
    }
}
