//! Cross-origin resource sharing.

use crate::message::fields::{self, Fields};

#[derive(Debug)]
pub(crate) struct Cors {
    /// The allowed origins, in which `*.` stands for one label. `None` allows all.
    pub(crate) origins: Option<Vec<String>>,
    pub(crate) headers: Vec<(&'static str, String)>,
}

impl Cors {
    /// Returns the value of `Access-Control-Allow-Origin`, if the request's origin is allowed.
    pub(super) fn allowed<'r>(&self, request: &'r Fields) -> Option<&'r str> {
        let Some(origins) = &self.origins else { return Some("*") };
        request.text("origin").filter(|origin| origins.iter().any(|own| is_origin(own, origin)))
    }

    /// Sets the headers of a response.
    pub(super) fn apply(&self, request: &Fields, response: &mut Fields) {
        if self.origins.is_some() && !response.has_element("vary", "origin") {
            response.append("Vary", "Origin");
        }
        let Some(origin) = self.allowed(request) else {
            // The backend's own headers would admit the origins that the Ingress leaves out.
            return response.retain(|name| !fields::starts_with(name, "access-control-"));
        };
        response.set("Access-Control-Allow-Origin", origin);
        response.remove("access-control-allow-credentials");
        self.headers.iter().for_each(|(name, value)| response.set(name, value));
    }
}

fn is_origin(pattern: &str, origin: &str) -> bool {
    let origin = origin.to_ascii_lowercase();
    let Some((scheme, domain)) = pattern.split_once('*') else { return pattern == origin };
    let label = origin.strip_prefix(scheme).and_then(|rest| rest.strip_suffix(domain));
    label.is_some_and(|label| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    })
}
