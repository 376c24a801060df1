//! What the proxy would do with a GET request.

use std::net::IpAddr;

use http::{HeaderMap, HeaderName, Method, Uri, header};
use serde::{Deserialize, Serialize};

use super::report;
use super::routing::backend::Targets;
use super::routing::decide::{self, Admitted};
use super::routing::request::{Reply, Request};
use super::routing::table::{Route, Table};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UrlQuery {
    pub(crate) url: String,
    /// Each as `Name: value`.
    pub(crate) headers: Vec<String>,
    pub(crate) from: Option<IpAddr>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    #[default]
    Forward,
    Redirect,
    Reject,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Explanation {
    pub(crate) verdict: Verdict,
    /// `None` if the backend decides.
    pub(crate) status: Option<u16>,
    pub(crate) location: Option<String>,
    pub(crate) reason: Option<String>,
    /// The Ingress, as `namespace/name`.
    pub(crate) route: Option<String>,
    pub(crate) service: Option<String>,
    /// The path and query that the backend gets.
    pub(crate) path: Option<String>,
    pub(crate) endpoints: Vec<String>,
    pub(crate) notes: Vec<String>,
}

pub(super) fn explain(table: &Table, query: &UrlQuery) -> Result<Explanation, String> {
    let invalid = |why: &str| format!("invalid URL {:?}: {why}", query.url);
    let mut uri: Uri =
        query.url.parse().map_err(|error: http::uri::InvalidUri| invalid(&error.to_string()))?;
    let is_https = match uri.scheme_str().map(str::to_ascii_lowercase).as_deref() {
        Some("http" | "ws") => false,
        Some("https" | "wss") => true,
        Some(_) | None => return Err(invalid("it must start with http:// or https://")),
    };
    let mut headers = HeaderMap::new();
    for line in &query.headers {
        let header = line.split_once(':').and_then(|(name, value)| {
            name.parse::<HeaderName>().ok().zip(value.trim().parse().ok())
        });
        let (name, value) =
            header.ok_or_else(|| format!("invalid header {line:?}: expected 'Name: value'"))?;
        headers.try_append(name, value).map_err(|_| "too many headers")?;
    }
    // As with curl, a Host header overrides the URL's host.
    if headers.contains_key(header::HOST) {
        uri = uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
    }
    let mut answer = Explanation::default();
    let request = Request::new(
        (&Method::GET, &uri, &headers),
        is_https,
        query.from.map(|from| from.to_canonical()),
    );
    if let Err(reply) = request.and_then(|request| follow(table, &request, &mut answer)) {
        let location = reply.headers.iter().find(|(name, _)| name == header::LOCATION);
        answer.location =
            location.map(|(_, value)| String::from_utf8_lossy(value.as_bytes()).into_owned());
        answer.verdict = if location.is_some() { Verdict::Redirect } else { Verdict::Reject };
        (answer.status, answer.reason) =
            (Some(reply.status.as_u16()), Some(reply.reason.into_owned()));
    }
    Ok(answer)
}

fn follow(table: &Table, request: &Request<'_>, answer: &mut Explanation) -> Result<(), Reply> {
    let (policy, admitted) = decide::admit(table, request);
    answer.route = policy.as_ref().map(|policy| policy.name.to_string());
    if request.is_https && table.certificate(&request.host).is_none() {
        answer.notes.push("the host has no certificate, so clients get a self-signed one".into());
    }
    let Admitted { route, needs_auth } = admitted?;
    if request.client.is_none()
        && (route.policy.allowed.is_some() || !route.policy.denied.is_empty())
    {
        answer.notes.push("the route restricts source addresses; check one with --from".into());
    }
    if needs_auth {
        authenticate(&route, request, answer)?;
    }
    // The highest roll chooses a canary only if it gets all requests.
    let mut is_by_weight = false;
    let selected = decide::select(&route, request, |total| {
        is_by_weight = true;
        total - 1
    })?;
    if let Some((canary, backend, _)) =
        route.canary.as_ref().filter(|(canary, ..)| is_by_weight && canary.weight > 0)
    {
        answer.notes.push(format!(
            "{} of {} such requests go to the canary {}",
            canary.weight, canary.weight_total, backend.name
        ));
    }
    answer.route = Some(selected.owner.to_string());
    answer.service = Some(selected.backend.name.to_string()).filter(|name| !name.is_empty());
    if let Targets::None(why) = &selected.backend.targets {
        return Err(Reply::unavailable(why.clone()));
    }
    answer.notes.extend(
        selected.sticky.map(|endpoint| format!("the affinity cookie selects {}", endpoint.address)),
    );
    answer.path = Some(selected.target.unwrap_or_else(|| request.target()));
    answer.endpoints = report::endpoints(selected.backend);
    Ok(())
}

fn authenticate(
    route: &Route,
    request: &Request<'_>,
    answer: &mut Explanation,
) -> Result<(), Reply> {
    let credentials = route.users.as_ref().zip(request.headers.get(header::AUTHORIZATION));
    if decide::needs_service(
        &route.policy,
        credentials.is_some_and(|(users, header)| users.verify(header)),
    )? {
        answer.notes.push("only if the service at auth-url returns 2xx".into());
    }
    Ok(())
}
