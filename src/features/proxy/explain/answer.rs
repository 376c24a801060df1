//! A query and its explanation.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::report;
use crate::routing::backend::Backend;
use crate::routing::reply::Reply;
use crate::routing::request::Request;
use crate::routing::route::Route;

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

pub(super) fn show_backend(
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
