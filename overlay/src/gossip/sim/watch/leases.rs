//! Checks for I2 and I4: lease acquisition and loss.

use std::time::Instant;

use ipnetwork::IpNetwork;

use super::super::Network;
use super::{Violation, Watch};
use crate::config::overlaps;
use crate::gossip::Event;
use crate::node_id::NodeId;
use crate::subnet::{Claim, Standing, rank};

impl Watch {
    pub(super) fn follow_leases(&mut self, network: &Network, ix: usize) -> Result<(), Violation> {
        let node = &network.nodes[ix];
        let Some(gossip) = &node.gossip else { return Ok(()) };
        let seen = &self.nodes[ix];
        let leases = gossip.claims.records().map(|lease| {
            let used = lease.prefix().filter(|prefix| gossip.claims.uses(*prefix));
            used.map(|prefix| (prefix, lease.epoch))
        });
        let is_quiet = seen.events_read == node.events.len() && seen.claims.is_empty();
        if is_quiet && leases.eq(seen.held.iter().copied().map(Some)) {
            return Ok(());
        }
        let mut lost: Vec<(IpNetwork, NodeId)> = Vec::new();
        let mut released = Vec::new();
        for (_, event) in &node.events[self.nodes[ix].events_read..] {
            if let Event::LeaseLost { prefix, winner, held: true } = event {
                lost.push((*prefix, *winner));
            } else if let Event::LeaseReleased { prefix, .. } = event {
                self.nodes[ix].entitled.retain(|(entitled, _)| entitled != prefix);
                released.push(*prefix);
            } else if let Event::LeaseUnproven { prefix } = event {
                released.push(*prefix);
            }
        }
        self.nodes[ix].events_read = node.events.len();
        let mut held = Vec::new();
        let mut claims = Vec::new();
        for lease in gossip.claims.records() {
            let Some(prefix) = lease.prefix() else { continue };
            if lease.held {
                self.grants.insert((prefix, node.local.id, lease.epoch));
            }
            if gossip.claims.uses(prefix) {
                held.push((prefix, lease.epoch));
            } else {
                let known = self.nodes[ix].claims.iter().find(|(claim, _)| *claim == prefix);
                claims.push((prefix, known.map_or(network.now, |(_, since)| *since)));
            }
        }
        for (prefix, winner) in &lost {
            self.judge_loss(network, ix, *prefix, *winner)?;
        }
        if !lost.is_empty() || !released.is_empty() {
            self.nodes[ix].pods_due = Some(network.now);
        }
        if held == self.nodes[ix].held {
            self.nodes[ix].claims = claims;
            return Ok(());
        }
        let before = std::mem::replace(&mut self.nodes[ix].held, held.clone());
        for (prefix, epoch) in &before {
            let kept = held.iter().any(|(now, _)| now == prefix);
            let told = released.contains(prefix) || lost.iter().any(|(lost, _)| lost == prefix);
            if !kept && !told {
                let what = format!(
                    "{} dropped {prefix} (epoch {epoch}) without an event",
                    node.local.name
                );
                return self.broken(network, "I4", what);
            }
        }
        let claimed = std::mem::replace(&mut self.nodes[ix].claims, claims);
        for (prefix, epoch) in held.iter().filter(|lease| !before.contains(lease)) {
            let claimed_at = claimed.iter().find(|(claim, _)| claim == prefix).map(|(_, at)| *at);
            self.judge_grant(network, ix, *prefix, *epoch, claimed_at)?;
        }
        self.nodes[ix].pods_due = Some(network.now);
        self.find_doubles(network);
        Ok(())
    }

    /// Checks that a lease was lost to a better claim or a duplicate node ID.
    fn judge_loss(
        &mut self,
        network: &Network,
        ix: usize,
        prefix: IpNetwork,
        winner: NodeId,
    ) -> Result<(), Violation> {
        self.tally.losses += 1;
        let node = &network.nodes[ix];
        let own = node.local.id;
        let entitled = self.nodes[ix].entitled.iter().find(|(entitled, _)| *entitled == prefix);
        let epoch = entitled.map_or(0, |(_, epoch)| *epoch);
        self.nodes[ix].entitled.retain(|(entitled, _)| *entitled != prefix);
        if winner == own {
            let twins = self.by_id.get(&own).map_or(0, Vec::len);
            if twins < 2 {
                let what =
                    format!("{} released {prefix} for a nonexistent duplicate ID", node.local.name);
                return self.broken(network, "I4", what);
            }
            return Ok(());
        }
        let better = self.grants.iter().any(|(granted, holder, theirs)| {
            let standing = |epoch, id| Standing { fixed: false, claim: Claim::Held, epoch, id };
            let is_better = rank(standing(*theirs, *holder), standing(epoch, own)).is_gt();
            overlaps(*granted, prefix) && *holder == winner && is_better
        });
        if !better {
            let what = format!(
                "{} (epoch {epoch}) lost {prefix} to {}, which never held it with a better claim",
                node.local.name,
                self.name_of(network, winner)
            );
            return self.broken(network, "I4", what);
        }
        Ok(())
    }

    /// Checks that acquiring a lease was valid.
    fn judge_grant(
        &mut self,
        network: &Network,
        ix: usize,
        prefix: IpNetwork,
        epoch: u64,
        claimed_at: Option<Instant>,
    ) -> Result<(), Violation> {
        let node = &network.nodes[ix];
        let other = self.nodes[ix]
            .entitled
            .iter()
            .find(|(entitled, _)| *entitled != prefix && entitled.is_ipv6() == prefix.is_ipv6());
        if let Some((entitled, _)) = other {
            let what = format!(
                "{} moved from {entitled} to {prefix} without reporting a loss",
                node.local.name
            );
            return self.broken(network, "I4", what);
        }
        let entitled = &mut self.nodes[ix].entitled;
        entitled.retain(|(entitled, _)| *entitled != prefix);
        entitled.push((prefix, epoch));
        let Some(claimed_at) = claimed_at else { return Ok(()) };
        for other in (0..self.nodes.len()).filter(|other| *other != ix) {
            let theirs = self.nodes[other].held.iter().find(|(held, _)| overlaps(*held, prefix));
            let Some((held, their_epoch)) = theirs.filter(|_| self.nodes[other].is_running) else {
                continue;
            };
            if self.could_ask(network, ix, other, claimed_at) {
                let what = format!(
                    "{} was granted {prefix} (epoch {epoch}), claimed {:.3} s ago, though {} holds {held} (epoch {their_epoch}) and was reachable",
                    node.local.name,
                    (network.now - claimed_at).as_secs_f64(),
                    network.nodes[other].local.name,
                );
                return self.broken(network, "I2", what);
            }
        }
        Ok(())
    }
}
