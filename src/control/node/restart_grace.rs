//! Who is expected back: this node's pods after a restart of its daemon, and other nodes that were there a moment ago. Who sends
//! to them meanwhile is not told that nobody has their address.

use std::time::{Duration, Instant};

use vswitch::tables::Awaited;

/// How long somebody is awaited.
const RETURN: Duration = Duration::from_secs(5);

/// What is known of that.
#[derive(Debug)]
pub(super) struct RestartGrace {
    /// When this daemon was started.
    started: Instant,
    /// Until when somebody is awaited, if anybody is.
    until: Option<Instant>,
    /// How many other nodes the tables have.
    peers: usize,
}

impl RestartGrace {
    /// Begins with a start of the daemon; `has_been_here` says whether it is a restart.
    pub(super) fn new(has_been_here: bool, now: Instant) -> Self {
        Self { started: now, until: has_been_here.then(|| now + RETURN), peers: 0 }
    }

    /// Takes up how many other nodes there are now. Whoever is gone may come back.
    pub(super) fn set_peers(&mut self, peers: usize, now: Instant) {
        if peers < self.peers {
            self.until = Some(now + RETURN);
        }
        self.peers = peers;
    }

    /// Whether the time is over in which somebody was awaited. True once.
    pub(super) fn ends(&mut self, now: Instant) -> bool {
        self.until.take_if(|until| *until <= now).is_some()
    }

    /// Who is awaited. Without a lease of its own, a node knows no others.
    pub(super) fn awaited(&self, is_at_home: bool, now: Instant) -> Awaited {
        let is_awaited = self.until.is_some();
        if is_awaited && now.duration_since(self.started) < RETURN {
            Awaited::All
        } else if is_awaited || !is_at_home {
            Awaited::Nodes
        } else {
            Awaited::Nobody
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_are_awaited_after_a_restart_and_nodes_when_one_is_gone() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(RestartGrace::new(false, start).awaited(true, start), Awaited::Nobody);
        assert_eq!(RestartGrace::new(false, start).awaited(false, start), Awaited::Nodes);

        let mut returning = RestartGrace::new(true, start);
        returning.set_peers(3, at(1));
        assert_eq!(returning.awaited(true, at(4)), Awaited::All);
        assert!(!returning.ends(at(4)) && returning.ends(at(5)) && !returning.ends(at(6)));
        assert_eq!(returning.awaited(true, at(6)), Awaited::Nobody);

        returning.set_peers(2, at(60));
        assert_eq!(returning.awaited(true, at(61)), Awaited::Nodes);
        assert!(returning.ends(at(65)));
        returning.set_peers(3, at(66));
        assert_eq!(returning.awaited(true, at(66)), Awaited::Nobody);
    }
}
