//! The translation between the model's routes and `weft explain`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result};
use model::cluster::Node;
use model::report::Explanation;
use model::route::{Host, Route};
use model::violation::{Source, Symptom, Violation};
use model::world::World;
use plan::explain::{Explained, Query, Verdict};

use crate::addresses::Addresses;
use crate::manifests::{namespace_name, pod_name};

/// Asks the node of each client about its routes, and returns the wrong answers.
pub fn wrong_explanations(
    world: &World,
    addresses: &Addresses,
    ask: impl Fn(Node, &Query) -> Result<Explained>,
) -> Vec<Violation> {
    let explain = |route: Route| {
        let node = route.client.node().context("the client is not in the cluster")?;
        let explained = ask(node, &query(route, node, addresses)?)?;
        explanation(explained, world, addresses)
    };

    let check = |route| match explain(route) {
        Ok(explanation) => world.check_explanation(route, &explanation),
        Err(error) => Some(Violation::on(route, Symptom::WrongExplanation, format!("{error:#}"))),
    };
    world.explained_routes().into_iter().filter_map(check).collect()
}

fn query(route: Route, node: Node, addresses: &Addresses) -> Result<Query> {
    let from = match route.client {
        Host::Pod(pod) => format!("{}/{}", namespace_name(pod.namespace()), pod_name(pod)),
        Host::Node(_) | Host::External | Host::LinkedPod => node.to_string(),
    };

    let to = addresses.destination(route).context("the target has no address")?;
    Ok(Query {
        from,
        to: to.ip().to_string(),
        port: to.port().to_string(),
        protocol: None,
        node: None,
    })
}

fn explanation(explained: Explained, world: &World, addresses: &Addresses) -> Result<Explanation> {
    let mut endpoints = BTreeSet::new();
    for candidate in explained.details.candidates.iter().filter(|candidate| candidate.chosen) {
        let address = candidate.endpoint.parse::<SocketAddr>()?.ip();
        endpoints.extend(current_owners(address, world, addresses));
    }

    let is_forwarded = explained.answer.verdict == Verdict::Forward;
    let node =
        world.cluster.nodes().find(|node| explained.details.to.contains(&format!("node {node},")));
    Ok(Explanation { is_forwarded, endpoints, node, reason: explained.answer.reason })
}

/// Of several pods that have had the address, returns only the running one.
fn current_owners(address: IpAddr, world: &World, addresses: &Addresses) -> Vec<Host> {
    let owners = addresses.owners(address, Host::External).into_iter();
    let hosts = Vec::from_iter(owners.filter_map(|owner| match owner {
        Source::Host(host) => Some(host),
        Source::EgressAddress => None,
    }));

    let mut running = world.pods.values().map(|pod| Host::Pod(pod.id));
    running.find(|pod| hosts.contains(pod)).map_or(hosts, |pod| vec![pod])
}
