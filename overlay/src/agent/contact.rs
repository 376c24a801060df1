//! Problems that keep this node or another node out of the cluster.

use std::net::SocketAddr;
use std::time::Duration;

use super::Agent;

/// How long a node waits for its seeds before it reports that none answers.
const SEED_WAIT: Duration = Duration::from_secs(5);

/// How long after its start a lone seed misses its former peers. They may have been removed.
const FORMER_PEERS_WAIT: Duration = Duration::from_secs(3600);

/// Maximum number of seeds or translated senders named in a problem.
const NAMED_MAX: usize = 4;

impl Agent {
    /// Describes the current problems and their fixes.
    pub(super) fn contact_problems(&self) -> Vec<String> {
        // Nodes behind one gateway also hear each other from their private addresses.
        let has_joined = |address: &SocketAddr| {
            self.gossip.map().reachable(self.id).any(|member| member.underlay == address.ip())
        };
        let outsiders = self.gossip.translated().filter(|(advertised, _)| !has_joined(advertised));
        let translated = outsiders.take(NAMED_MAX).map(|(advertised, seen)| {
            format!(
                "a node that advertises {advertised} cannot join because its gossip arrives from \
                 {seen}, translated by NAT: set `address = \"{}\"` under [advertise] on that node \
                 (the NAT must be 1:1 and preserve ports)",
                seen.ip()
            )
        });
        self.seed_problem().into_iter().chain(translated).collect()
    }

    fn former_peers_problem(&self) -> Option<String> {
        let peers = self.gossip.remembered_peers().iter().take(NAMED_MAX);
        let peers = Vec::from_iter(peers.map(SocketAddr::to_string)).join(", ");
        (!peers.is_empty() && self.started.elapsed() < FORMER_PEERS_WAIT).then(|| {
            format!(
                "no former peer answers ({peers}), so this node is alone: check that weftd runs there \
                 and can reach {}. If those nodes were removed, this clears within an hour",
                self.addresses[0]
            )
        })
    }

    fn seed_problem(&self) -> Option<String> {
        let is_alone = self.gossip.map().members.keys().all(|id| *id == self.id);
        let has_seeds = self.has_configured_seeds && self.expects_seeds;
        if !is_alone || self.started.elapsed() < SEED_WAIT {
            return None;
        }
        if !has_seeds {
            return self.former_peers_problem();
        }
        if self.joined.is_empty() {
            let problem = "no seed can be reached because no seed name resolves: check `seeds` \
                           and the host's DNS configuration";
            return Some(problem.to_owned());
        }
        let seeds: Vec<_> = self.joined.iter().take(NAMED_MAX).map(SocketAddr::to_string).collect();
        Some(format!(
            "no seed answers ({}), so this node is alone: check that weftd runs there with the \
             same network name and key, and that the UDP port is open. If this node is behind \
             NAT, set `address` under [advertise] to its public address",
            seeds.join(", ")
        ))
    }
}
