//! Whether a probe may arrive where it did, and with its source address.

use crate::round::{Round, beliefs};
use crate::route::{Host, Route};
use crate::violation::{Source, Symptom};
use crate::world::World;

/// A probe at a server.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrival<'a> {
    pub(crate) route: Route,
    pub(crate) server: Host,
    /// Whose source address the server has seen.
    pub(crate) owners: &'a [Source],
    /// Whether it came on a TCP connection to this server that is older than the round.
    pub(crate) is_established: bool,
}

impl Arrival<'_> {
    /// Returns what no belief can explain. Each step may follow another belief, because different nodes
    /// take them.
    pub(crate) fn fault(self, rounds: &[Round]) -> Option<Symptom> {
        let Self { server, owners, is_established, .. } = self;
        let identities =
            |host| Vec::from_iter(rounds.iter().flat_map(|round| round.identities(host)));
        let clients = identities(self.route.client);
        let servers = identities(server);

        let is_believed = |holds: &dyn Fn(&World, Route, Host) -> bool| {
            clients.iter().any(|&client| {
                let route = Route { client, ..self.route };
                beliefs(rounds)
                    .any(|world| servers.iter().any(|&server| holds(world, route, server)))
            })
        };

        // An open connection keeps its endpoint, and whether it has SNAT.
        if !is_established
            && !is_believed(&|world, route, server| world.endpoints(route).contains(&server))
        {
            return Some(Symptom::WrongServer);
        }

        let has_both_ends = |world: &World, route: Route, server| {
            [route.client, server]
                .into_iter()
                .all(|end| !matches!(end, Host::Pod(id) if world.pod(id).is_none()))
        };
        // A Service may still lead to a former pod's address, but no policy may take one pod for another.
        let route = self.route;
        let may_leave = beliefs(rounds).any(|world| {
            // An open connection also keeps the node that translates it, so only its server counts.
            let is_allowed = match is_established {
                true => world.allows_egress_to(route, server),
                false => world.allows_egress(route, server),
            };
            has_both_ends(world, route, server) && is_allowed
        });
        let may_enter = beliefs(rounds).any(|world| {
            has_both_ends(world, route, server)
                && (world.allows_ingress(route, server) || world.allows_as_reply(route, server))
        });
        if !may_leave || !may_enter {
            return Some(Symptom::DeniedArrival);
        }

        let is_external = server == Host::External;
        let has_right_source = is_believed(&|world, route, server| {
            has_both_ends(world, route, server)
                && world.sources(route, server).iter().any(|source| owners.contains(source))
        });
        if has_right_source || (is_established && !is_external) {
            return None;
        }

        let is_selected = is_believed(&|world, route, _| world.has_egress_address(route.client));
        Some(if is_external && is_selected {
            Symptom::BypassedEgress
        } else {
            Symptom::WrongSource
        })
    }
}
