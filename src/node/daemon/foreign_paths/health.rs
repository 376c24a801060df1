//! What the answers to pings say about a peer. No I/O.

use crate::control::ForeignPeer;
use crate::daemon::echo::Size;

/// The number of rounds in a row that make a problem.
const ROUNDS_MIN: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Health {
    /// A firewall may filter pings, so only the silence of a peer that has answered means anything.
    has_answered: bool,
    silent_rounds: u32,
    narrow_rounds: u32,
}

impl Health {
    /// Records the `largest` ping that was answered in a round.
    pub(super) fn note(&mut self, largest: Option<Size>) {
        let Some(largest) = largest else {
            self.silent_rounds = self.silent_rounds.saturating_add(1);
            return;
        };

        self.has_answered = true;
        self.silent_rounds = 0;
        self.narrow_rounds = match largest {
            Size::Small => self.narrow_rounds.saturating_add(1),
            Size::Full => 0,
        };
    }

    pub(super) fn is_dead(&self) -> bool {
        self.has_answered && self.silent_rounds >= ROUNDS_MIN
    }

    pub(super) fn problem(
        &self,
        ForeignPeer { name, address, mtu }: &ForeignPeer,
    ) -> Option<String> {
        if self.is_dead() {
            return Some(format!(
                "the peer {name} no longer answers pings at {address}, so its subnets are probably unreachable"
            ));
        }

        (self.narrow_rounds >= ROUNDS_MIN).then(|| {
            format!(
                "the peer {name} answers small pings at {address} but none of {mtu} bytes, so large transfers may hang. \
                 Set `mtu` under [underlay] to that of the path, or let such pings pass"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem_after(rounds: &[Option<Size>]) -> String {
        let mut health = Health::default();
        rounds.iter().for_each(|largest| health.note(*largest));

        let peer = ForeignPeer { name: "a".to_owned(), address: [192, 0, 2, 9].into(), mtu: 1500 };
        health.problem(&peer).unwrap_or_default()
    }

    #[test]
    fn only_lasting_losses_of_a_peer_that_answers_are_a_problem() {
        let [small, full] = [Some(Size::Small), Some(Size::Full)];

        assert_eq!(problem_after(&[None; 9]), "");
        assert_eq!(problem_after(&[full, None, None, None, small, small, small, full]), "");
        assert!(problem_after(&[full, None, None, None, None]).contains("no longer answers"));
        assert!(problem_after(&[small, None, small, small, small]).contains("none of 1500 bytes"));
    }
}
