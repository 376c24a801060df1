//! What the proxy would do with a request.

use std::cmp::Reverse;
use std::net::IpAddr;

use http::{HeaderName, HeaderValue, Uri};
use objects::cluster::gateway::{ListenerProtocol, Spec};
use serde::{Deserialize, Serialize};

use super::message::head::RequestHead;
use super::report;
use super::routing::backend::{Backend, Choice};
use super::routing::decide::{self, Admitted};
use super::routing::filters::Step;
use super::routing::listener::{Rule, covering_keys};
use super::routing::matched::Matched;
use super::routing::port::{Entrance, GatewayPort, Port};
use super::routing::reply::Reply;
use super::routing::request::{Peer, Request, host_of};
use super::routing::route::Route;
use super::routing::table::{Table, host_key};
use super::routing::{respond, select};
use super::translate::Compiled;

/// A request to route without sending it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UrlQuery {
    /// Its absolute URL.
    pub url: String,
    /// Each as `Name: value`.
    pub headers: Vec<String>,
    /// The client's address.
    pub from: Option<IpAddr>,
    /// The default is GET.
    pub method: Option<String>,
    /// The Gateway that gets it, as `namespace/name`. The default is one with a route for its host.
    pub gateway: Option<String>,
}

/// What the proxy does with a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Passes it to a backend.
    #[default]
    Forward,
    /// Responds with a redirect.
    Redirect,
    /// Responds without a backend.
    Reject,
}

/// The route that a request would take.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Explanation {
    /// What happens to the request.
    pub verdict: Verdict,
    /// `None` if the backend decides.
    pub status: Option<u16>,
    /// The target of a redirect.
    pub location: Option<String>,
    /// Why it is not forwarded.
    pub reason: Option<String>,
    /// The Gateway listener, as `namespace/owner/listener`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listener: Option<String>,
    /// The name or index of the rule in a Gateway API route.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    /// An Ingress as `namespace/name`, or a route as `kind/namespace/name`.
    pub route: Option<String>,
    /// The backend's Service.
    pub service: Option<String>,
    /// The path and query that the backend gets.
    pub path: Option<String>,
    /// The addresses that may get the request.
    pub endpoints: Vec<String>,
    /// Further steps that apply to it.
    pub notes: Vec<String>,
}

/// Routes `query` through the table. Fails if its URL or a header is invalid.
pub fn explain(compiled: &Compiled, query: &UrlQuery) -> Result<Explanation, String> {
    let (table, (head, mut peer, port)) = (&compiled.table, parse(query)?);
    peer.is_imagined = true;
    let (mut answer, mut matched) = (Explanation::default(), Matched::default());
    let host = head.fields.text("host").and_then(host_of).unwrap_or_default();
    peer.server_name = peer.is_tls.then(|| host.to_string());
    peer.entrance = entrance(compiled, query, (&host, port, peer.is_tls), &mut answer.notes)?;
    answer.notes.extend(unattached(compiled, &host));
    let (request, result) = match Request::new(&head, &peer, "", jiff::Timestamp::now()) {
        Ok(mut request) => {
            let result = follow(table, (&mut request, &mut matched), &mut answer);
            (Some(request), result)
        }
        Err(reply) => (None, Err(reply)),
    };
    if let Err(reply) = result {
        let (head, _) =
            respond::generate(&reply, request.as_ref().map(|request| (request, &matched)));
        answer.location = head.fields.text("location").map(str::to_owned);
        answer.verdict =
            if answer.location.is_some() { Verdict::Redirect } else { Verdict::Reject };
        (answer.status, answer.reason) =
            (Some(reply.status.as_u16()), Some(reply.reason.into_owned()));
    }
    Ok(answer)
}

/// Chooses between the Ingresses and the Gateways, which in a cluster the address would do.
fn entrance(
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
    let may_be_shared = !compiled.ports.contains(&port)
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
    Ok(chosen.map(|&at| Entrance::Gateway(at.clone())).unwrap_or_default())
}

/// Says why routes for `host` are not attached.
fn unattached(compiled: &Compiled, host: &str) -> Vec<String> {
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

fn parse(query: &UrlQuery) -> Result<(RequestHead, Peer, Port), String> {
    let invalid = |why: &str| format!("invalid URL {:?}: {why}", query.url);
    let uri: Uri =
        query.url.parse().map_err(|error: http::uri::InvalidUri| invalid(&error.to_string()))?;
    let is_tls = match uri.scheme_str().map(str::to_ascii_lowercase).as_deref() {
        Some("http" | "ws") => false,
        Some("https" | "wss") => true,
        Some(_) | None => return Err(invalid("it must start with http:// or https://")),
    };
    let target = super::routing::request::with_query(uri.path(), uri.query());
    let method = query.method.as_deref().unwrap_or("GET");
    let method = method.parse().map_err(|_| format!("invalid method {method:?}"))?;
    let mut head = RequestHead { method, target, ..RequestHead::default() };
    for line in &query.headers {
        let is_valid = |(name, value): &(&str, &str)| {
            name.parse::<HeaderName>().is_ok() && value.parse::<HeaderValue>().is_ok()
        };
        let header = line.split_once(':').filter(is_valid);
        let (name, value) =
            header.ok_or_else(|| format!("invalid header {line:?}: expected 'Name: value'"))?;
        head.fields.append(name, value.trim());
    }
    // As with curl, a Host header overrides the URL's host.
    if !head.fields.contains("host") {
        head.fields.append("Host", uri.authority().map_or("", |authority| authority.as_str()));
    }
    let port = Port::tcp(uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 }));
    Ok((head, Peer::new(query.from.map(|from| from.to_canonical()), is_tls), port))
}

fn follow<'t>(
    table: &'t Table,
    (request, matched): (&mut Request<'t>, &mut Matched<'t>),
    answer: &mut Explanation,
) -> Result<(), Reply> {
    if let Entrance::Gateway(_) = request.peer.entrance {
        return follow_gateway(table, (request, matched), answer);
    }
    let server = table.server(&request.host).filter(|_| request.peer.is_tls);
    if let Some((route, verdict)) =
        server.and_then(|server| decide::pass_through(server, request.client))
    {
        answer.notes.push("the TLS connection is passed through to the backend".into());
        answer.route = Some(route.policy.name.to_string());
        verdict?;
        return show_backend(route, &route.backend, request, answer);
    }
    if request.peer.is_tls && table.certificate(&request.host).is_none() {
        answer.notes.push("the host has no certificate, so clients get a self-signed one".into());
    }
    let admitted = decide::admit(table, request, matched);
    answer.route = matched.policy.map(|policy| policy.name.to_string());
    let Admitted { route, needs_auth } = admitted?;
    if request.client.is_none()
        && !(matched.rules().next().is_none() && route.policy.access.denied.is_empty())
    {
        answer.notes.push("the route restricts source addresses; check one with --from".into());
    }
    if needs_auth {
        let credentials =
            route.resources.users.as_ref().zip(request.head.fields.get("authorization"));
        if decide::needs_service(
            &route.policy.access,
            credentials.is_some_and(|(users, header)| users.verify(header)),
        )? {
            answer.notes.push("only if the service at auth-url returns 2xx".into());
        }
    }
    // The highest roll chooses a canary only if it gets all requests.
    let mut is_by_weight = false;
    let selected = select::select(route, request, |bound| {
        is_by_weight |= bound < u64::MAX;
        bound - 1
    })?;
    if let Some(other) =
        route.canary.as_ref().filter(|other| is_by_weight && other.canary.weight > 0)
    {
        let (weight, total, backend) =
            (other.canary.weight, other.canary.weight_total, &other.backend.name);
        answer.notes.push(format!("{weight} of {total} such requests go to the canary {backend}"));
    }
    answer.route = Some(selected.owner.to_string());
    if let (true, Choice::Key { key, .. } | Choice::Only(key)) =
        (selected.has_session, selected.choice)
    {
        let endpoint =
            selected.backend.endpoints().iter().min_by_key(|endpoint| endpoint.rank(key));
        answer.notes.extend(
            endpoint.map(|endpoint| format!("the affinity cookie selects {}", endpoint.address)),
        );
    }
    show_backend(route, selected.backend, request, answer)
}

fn follow_gateway<'t>(
    table: &'t Table,
    (request, matched): (&mut Request<'t>, &mut Matched<'t>),
    answer: &mut Explanation,
) -> Result<(), Reply> {
    let listener = table.listener(&request.peer.entrance, &request.host);
    answer.listener = listener.map(|listener| listener.settings.name.clone());
    if let Some(listener) = listener
        && !matches!(listener.settings.protocol, ListenerProtocol::Http | ListenerProtocol::Https)
    {
        answer.notes.push("the connection is relayed to the backend".into());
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

fn show_backend(
    route: &Route,
    backend: &Backend,
    request: &Request<'_>,
    answer: &mut Explanation,
) -> Result<(), Reply> {
    let standby = route.standby(backend);
    answer.notes.extend(standby.map(|_| format!("default-backend stands in for {}", backend.name)));
    let backend = standby.map_or(backend, |standby| standby);
    answer.service = Some(backend.name.to_string()).filter(|name| !name.is_empty());
    backend.refusal().map_or(Ok(()), Err)?;
    answer.path = Some(request.forwarded_target());
    answer.endpoints = report::endpoints(backend);
    Ok(())
}
