//! Problems that keep this node or another node out of the cluster.

use std::net::SocketAddr;
use std::time::Duration;

use super::Agent;
use super::sites::Driver;

/// How long a node waits for its seeds before it reports that none answers.
const SEED_WAIT: Duration = Duration::from_secs(5);

/// How long joining may take once a seed has answered the probes of a node behind NAT.
const JOIN_WAIT: Duration = Duration::from_secs(15);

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
        let has_alias = |seen: &SocketAddr| {
            self.sites.as_ref().is_some_and(|sites| sites.has_source(seen.ip()))
        };
        let outsiders = self
            .gossip
            .translated()
            .filter(|(advertised, seen)| !has_joined(advertised) && !has_alias(seen));
        let remedy = match self.sites {
            Some(_) => {
                "let its packets reach the tunnel's UDP port (`vxlan_port`) too, and set \
                 `mode = \"require\"` under [encryption] there"
            }
            None => "set `mode = \"require\"` under [encryption] on all nodes",
        };
        let translated = outsiders.take(NAMED_MAX).map(|(advertised, seen)| {
            format!(
                "a node that advertises {advertised} cannot join because its gossip arrives from \
                 {seen}, translated by NAT: {remedy}, \
                 or `address = \"{}\"` under [advertise] on that node if the NAT is 1:1",
                seen.ip()
            )
        });
        let unsaved = self.sites.as_ref().and_then(Driver::storage_problem);
        self.seed_problem().into_iter().chain(translated).chain(unsaved).collect()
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
        if self.sites.as_ref().is_some_and(Driver::has_reached_a_seed) {
            return (self.started.elapsed() >= JOIN_WAIT).then(|| {
                format!(
                    "a seed answers probes but sends its gossip elsewhere, so another node has this \
                     node's ID and alias {}. If this machine is a clone, stop weftd, delete `node-id` \
                     in the state directory and start it again",
                    self.addresses[0].ip()
                )
            });
        }
        let seeds = Vec::from_iter(
            self.seeds.borrow().addresses.iter().take(NAMED_MAX).map(SocketAddr::to_string),
        );
        Some(format!(
            "no seed answers ({}), so this node is alone: check that weftd runs there with the \
             same network name and key, that this is its underlay address, and that the UDP port is open. If this node is behind \
             NAT, both need `mode = \"require\"` under [encryption] and the \
             same IP family and `vxlan_port`, which must be open too; with 1:1 NAT, `address` under [advertise] suffices",
            seeds.join(", ")
        ))
    }
}
