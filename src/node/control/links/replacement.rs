//! Which nodes take over from the gateways that are gone. No I/O.

use std::time::Duration;

use clusterset::link::{GATEWAYS_MAX, Gateway};

/// How long a gateway that Weft has chosen may be down. A reboot takes less.
const ABSENCE_MAX: Duration = Duration::from_secs(300);

/// The number of running gateways that a link should have.
const PRESENT_MIN: usize = 2;

/// How long a gateway may be down before it no longer counts as running.
const OUTAGE_MAX: Duration = Duration::from_secs(10);

/// A node that is a gateway or could become one.
#[derive(Debug, Clone)]
pub(super) struct Candidate {
    pub(super) gateway: Gateway,
    /// Zero while it is alive.
    pub(super) absence: Duration,
    /// Whether the other cluster is known to have no way to call it.
    pub(super) is_behind_nat: bool,
}

impl Candidate {
    fn is_present(&self) -> bool {
        self.absence < OUTAGE_MAX
    }

    fn is_lost(&self) -> bool {
        self.gateway.endpoint.is_none() && self.absence >= ABSENCE_MAX
    }
}

/// Returns the gateways that a link should have. `spare` are the other live nodes, the best first.
///
/// A cluster behind NAT can only call the gateways that it knows, so a node behind NAT never displaces a reachable one.
pub(super) fn replaced(mut gateways: Vec<Candidate>, spare: Vec<Candidate>) -> Vec<Gateway> {
    let mut spare = spare.into_iter().peekable();

    for old in gateways.iter_mut().filter(|old| old.is_lost()) {
        if let Some(new) = spare.next_if(|new| old.is_behind_nat || !new.is_behind_nat) {
            *old = new;
        }
    }

    // Such a cluster also learns of a new gateway only through an old one, so this cannot wait
    // for the last. The others stay, because a firewall may admit only them.
    let present = Vec::from_iter(gateways.iter().filter(|old| old.is_present()));
    let is_short = present.len() < PRESENT_MIN;
    let is_hidden = present.iter().all(|old| old.is_behind_nat);
    if let Some(new) = spare.next_if(|new| is_short || (is_hidden && !new.is_behind_nat)) {
        if gateways.len() >= GATEWAYS_MAX {
            remove_least_useful(&mut gateways);
        }
        gateways.push(new);
    }

    gateways.into_iter().map(|candidate| candidate.gateway).collect()
}

fn remove_least_useful(gateways: &mut Vec<Candidate>) {
    let usefulness = |ix: &usize| (gateways[*ix].is_present(), !gateways[*ix].is_behind_nat);
    if let Some(ix) = (0..gateways.len()).min_by_key(usefulness) {
        gateways.remove(ix);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A name that begins with `home` is behind NAT.
    fn node(name: &str, absence_s: u64) -> Candidate {
        Candidate {
            gateway: Gateway { node: name.to_owned(), endpoint: None },
            absence: Duration::from_secs(absence_s),
            is_behind_nat: name.starts_with("home"),
        }
    }

    fn names(gateways: &[Candidate], spare: &str) -> Vec<String> {
        let result = replaced(gateways.to_vec(), vec![node(spare, 0)]);
        result.into_iter().map(|gateway| gateway.node).collect()
    }

    #[test]
    fn a_gateway_gets_help_after_ten_seconds_and_is_replaced_after_five_minutes() {
        assert_eq!(names(&[node("a", 9), node("b", 0)], "c"), ["a", "b"]);
        assert_eq!(names(&[node("a", 10), node("b", 0)], "c"), ["a", "b", "c"]);
        assert_eq!(names(&[node("a", 300), node("b", 0)], "c"), ["c", "b"]);
        assert_eq!(names(&[node("home1", 300), node("b", 0)], "home2"), ["home2", "b"]);
    }

    #[test]
    fn a_reachable_gateway_keeps_its_place_against_a_node_behind_nat() {
        let outage = [node("server", 9000), node("home1", 0), node("home2", 0)];
        assert_eq!(names(&outage, "home3"), ["server", "home1", "home2"]);

        let full = [node("server", 20), node("home1", 20), node("home2", 20), node("home3", 0)];
        assert_eq!(names(&full, "home4"), ["server", "home2", "home3", "home4"]);
    }

    #[test]
    fn a_reachable_node_joins_gateways_that_are_all_behind_nat() {
        let hidden = ["home1", "home2", "home3", "home4"].map(|name| node(name, 0));
        assert_eq!(names(&hidden[..2], "server"), ["home1", "home2", "server"]);
        assert_eq!(names(&hidden, "server"), ["home2", "home3", "home4", "server"]);
    }
}
