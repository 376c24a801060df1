//! What the proxy would do with a GET request.

use std::net::IpAddr;

use http::{HeaderName, HeaderValue, Uri};
use serde::{Deserialize, Serialize};

use super::message::head::RequestHead;
use super::report;
use super::routing::backend::{Backend, Choice};
use super::routing::decide::{self, Admitted, Matched};
use super::routing::reply::Reply;
use super::routing::request::{Peer, Request};
use super::routing::table::{Route, Table};
use super::routing::{respond, select};

/// A request to route without sending it.
#[derive(Debug, Serialize, Deserialize)]
pub struct UrlQuery {
    /// Its absolute URL.
    pub url: String,
    /// Each as `Name: value`.
    pub headers: Vec<String>,
    /// The client's address.
    pub from: Option<IpAddr>,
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
    /// The Ingress, as `namespace/name`.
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

/// Routes `query` through `table`. Fails if its URL or a header is invalid.
pub fn explain(table: &Table, query: &UrlQuery) -> Result<Explanation, String> {
    let (head, peer) = parse(query)?;
    let (mut answer, mut matched) = (Explanation::default(), Matched::default());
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

fn parse(query: &UrlQuery) -> Result<(RequestHead, Peer), String> {
    let invalid = |why: &str| format!("invalid URL {:?}: {why}", query.url);
    let uri: Uri =
        query.url.parse().map_err(|error: http::uri::InvalidUri| invalid(&error.to_string()))?;
    let is_tls = match uri.scheme_str().map(str::to_ascii_lowercase).as_deref() {
        Some("http" | "ws") => false,
        Some("https" | "wss") => true,
        Some(_) | None => return Err(invalid("it must start with http:// or https://")),
    };
    let target = super::routing::request::with_query(uri.path(), uri.query());
    let mut head = RequestHead { target, ..RequestHead::default() };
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
    Ok((head, Peer::new(query.from.map(|from| from.to_canonical()), is_tls)))
}

fn follow<'t>(
    table: &'t Table,
    (request, matched): (&mut Request<'t>, &mut Matched<'t>),
    answer: &mut Explanation,
) -> Result<(), Reply> {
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
