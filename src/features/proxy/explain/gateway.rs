//! The explanation of a request to a Gateway.

use std::cmp::Reverse;

use objects::cluster::gateway::{ListenerProtocol, Spec};

use super::answer::{Explanation, UrlQuery, show_backend};
use crate::message::head::RequestHead;
use crate::routing::decide;
use crate::routing::filters::Step;
use crate::routing::listener::covering_keys;
use crate::routing::matched::Matched;
use crate::routing::port::{Entrance, GatewayPort, Port};
use crate::routing::reply::Reply;
use crate::routing::request::Request;
use crate::routing::route::Route;
use crate::routing::rule::Rule;
use crate::routing::table::{Table, host_key};
use crate::translate::Compiled;

/// Chooses between the Ingresses and the Gateways, which in a cluster the address would do.
pub(super) fn entrance(
    compiled: &Compiled,
    query: &UrlQuery,
    (host, port, is_tls): (&str, Port, bool),
    notes: &mut Vec<String>,
) -> Result<Entrance, String> {
    let (table, gateways) = (&compiled.table, &compiled.table.gateways);
    let fits = |at: &&GatewayPort| {
        at.port == port
            && gateways
                .protocol(at)
                .is_some_and(|own| own.is_tls() == is_tls || own == ListenerProtocol::Tcp)
    };
    let mut all = Vec::from_iter(gateways.listeners.keys().filter(fits));
    if let Some(name) = &query.gateway {
        let at = all.into_iter().find(|at| at.gateway.to_string() == *name);
        let at = at
            .ok_or_else(|| format!("no Gateway {name} has a listener for this scheme on {port}"))?;
        return Ok(Entrance::Gateway(at.clone()));
    }
    // The length of the most specific name with a route.
    let fit = |at: &GatewayPort| {
        let listener = gateways.listener(at, host)?;
        Some(covering_keys(host).find(|key| listener.hosts.contains_key(*key)).map(str::len))
    };
    all.sort_by_key(|&at| (Reverse(fit(at)), at));
    let may_be_shared = !port.is_udp
        && !compiled.ports.contains(&port)
        && (gateways.local.contains_key(&port) || [80, 443].contains(&port.number));
    let chosen = all.first().filter(|at| {
        gateways
            .listener(at, host)
            .is_some_and(|listener| !(may_be_shared && table.prefers_ingress(listener, host)))
    });
    let others =
        all.iter().skip(usize::from(chosen.is_some())).filter(|at| fit(at).flatten().is_some());
    notes.extend(
        others.map(|at| {
            format!("Gateway {} has routes for this host too; see --gateway", at.gateway)
        }),
    );
    if !table.knows(host)
        && compiled.outcomes.iter().next().is_some()
        && all.iter().all(|at| fit(at).is_none())
    {
        notes.push(format!("no Gateway serves this scheme and host on {port}"));
    }
    let covering = chosen
        .into_iter()
        .flat_map(|&at| covering_keys(host).filter_map(move |key| gateways.listeners[at].get(key)));
    for hidden in covering.skip(1).filter(|listener| listener.entries(host).next().is_some()) {
        notes.push(format!(
            "the routes of the less specific listener {} are not tried",
            hidden.settings.name
        ));
    }
    Ok(chosen.map(|&at| Entrance::Gateway(at.clone())).unwrap_or_default())
}

/// Says why routes for `host` are not attached.
pub(super) fn unattached(compiled: &Compiled, host: &str) -> Vec<String> {
    const NOTES_MAX: usize = 20;
    let mut notes = Vec::new();
    for outcome in compiled.outcomes.iter() {
        let (Spec::Route(route), status) = (&outcome.object.spec, &outcome.status) else {
            continue;
        };
        if !route.hostnames.iter().any(|name| covering_keys(host).any(|key| key == host_key(name)))
        {
            continue;
        }
        let mut conditions = status.parents.iter().flat_map(|parent| &parent.conditions);
        let causes =
            if conditions.any(|condition| condition.kind == "Accepted" && !condition.status) {
                status.faults()
            } else if status.parents.len() < route.parents.len().max(1) {
                status.warnings.iter().chain(&status.skipped).cloned().collect()
            } else {
                continue;
            };
        notes.extend(causes.iter().map(|cause| format!("{}: {cause}", outcome.object.key)));
    }
    notes.sort();
    notes.truncate(NOTES_MAX);
    notes
}

pub(super) fn follow<'t>(
    table: &'t Table,
    (request, matched): (&mut Request<'t>, &mut Matched<'t>),
    answer: &mut Explanation,
) -> Result<(), Reply> {
    let listener = table.listener(&request.peer.entrance, &request.host);
    answer.listener = listener.map(|listener| listener.settings.name.clone());
    if let Some(listener) = listener
        && !listener.settings.protocol.is_http()
    {
        answer.notes.push("the traffic is relayed to the backend".into());
        let route = show_rule(listener.stream_rule(&request.host)?, answer);
        route.fault.as_deref().map_or(Ok(()), |why| Err(Reply::unavailable(why.to_owned())))?;
        return show_backend(route, &route.backend, request, answer);
    }
    let admitted = decide::admit(table, request, matched);
    if matched.settings().is_some() {
        answer.notes.push("the listener asks for a client certificate".into());
    }
    if let Some(rule) = matched.rule {
        show_rule(rule, answer);
    }
    let route = admitted?.route;
    let mut head = RequestHead { target: request.forwarded_target(), ..RequestHead::default() };
    if let Some(filters) = route.filters() {
        for step in &filters.steps {
            if let Step::Auth(_, service) = step {
                answer.notes.push(format!("only if {} allows it", service.backend.name));
            }
        }
        filters.change_url(request, &mut head)?;
        answer.notes.extend(
            head.fields.text("host").map(|host| format!("the backend gets the host {host}")),
        );
        answer.notes.extend(
            filters
                .mirrors
                .iter()
                .map(|(_, service)| format!("mirrored to {}", service.backend.name)),
        );
    }
    let tls = route.resources.service.as_ref().and_then(|service| service.tls.as_ref());
    answer.notes.extend(tls.map(|(_, name)| format!("sent over TLS with the server name {name}")));
    show_backend(route, &route.backend, request, answer)?;
    answer.path = Some(head.target);
    Ok(())
}

/// Returns the rule's first backend, and adds a note for each other one.
fn show_rule<'r>(rule: &'r Rule, answer: &mut Explanation) -> &'r Route {
    let (first, total) = (rule.pick(|| 0), rule.total_weight());
    (answer.route, answer.rule) =
        (Some(first.policy.name.to_string()), Some(rule.name.to_string()));
    answer.notes.extend(rule.shares[1..].iter().map(|(weight, route)| match &route.fault {
        Some(why) => format!("{weight} of {total} such requests are rejected: {why}"),
        None => format!("{weight} of {total} such requests go to {}", route.backend.name),
    }));
    first
}
