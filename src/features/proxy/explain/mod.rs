//! What the proxy would do with a request.

mod answer;
mod gateway;

use http::{HeaderName, HeaderValue, Uri};

use self::answer::show_backend;
pub use self::answer::{Explanation, UrlQuery, Verdict};
use crate::message::head::RequestHead;
use crate::routing::backend::Choice;
use crate::routing::decide::{self, Admitted};
use crate::routing::matched::Matched;
use crate::routing::port::{Entrance, Port};
use crate::routing::reply::Reply;
use crate::routing::request::{Peer, Request, host_of};
use crate::routing::table::Table;
use crate::routing::{respond, select};
use crate::translate::Compiled;

/// Routes `query` through the table. Fails if its URL or a header is invalid.
pub fn explain(compiled: &Compiled, query: &UrlQuery) -> Result<Explanation, String> {
    let (table, (head, mut peer, port)) = (&compiled.table, parse(query)?);
    peer.is_imagined = true;
    let (mut answer, mut matched) = (Explanation::default(), Matched::default());
    let host = head.fields.text("host").and_then(host_of).unwrap_or_default();
    peer.server_name = peer.is_tls.then(|| host.to_string());
    peer.entrance =
        gateway::entrance(compiled, query, (&host, port, peer.is_tls), &mut answer.notes)?;
    answer.notes.extend(gateway::unattached(compiled, &host));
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

fn parse(query: &UrlQuery) -> Result<(RequestHead, Peer, Port), String> {
    let invalid = |why: &str| format!("invalid URL {:?}: {why}", query.url);
    let uri: Uri =
        query.url.parse().map_err(|error: http::uri::InvalidUri| invalid(&error.to_string()))?;
    let scheme = uri.scheme_str().map(str::to_ascii_lowercase);
    let is_tls = match scheme.as_deref() {
        Some("http" | "ws" | "tcp" | "udp") => false,
        Some("https" | "wss" | "tls") => true,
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
    let port = Port {
        number: uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 }),
        is_udp: scheme.as_deref() == Some("udp"),
    };
    Ok((head, Peer::new(query.from.map(|from| from.to_canonical()), is_tls), port))
}

fn follow<'t>(
    table: &'t Table,
    (request, matched): (&mut Request<'t>, &mut Matched<'t>),
    answer: &mut Explanation,
) -> Result<(), Reply> {
    if let Entrance::Gateway(_) = request.peer.entrance {
        return gateway::follow(table, (request, matched), answer);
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
