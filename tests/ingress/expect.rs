//! Comparison of results with the patterns of a row.

use std::io::Read as _;

use regex::bytes::RegexBuilder;
use serde_json::Value;

use crate::client::Outcome;
use crate::message::{Message, generated_body};
use crate::table::{Fields, Request};

/// One line for each result that differs from its pattern.
#[derive(Default)]
pub(crate) struct Mismatches(pub(crate) Vec<String>);

impl Mismatches {
    /// Returns whether the result matches.
    pub(crate) fn compare(
        &mut self,
        what: &str,
        pattern: Option<&str>,
        found: Option<&str>,
    ) -> bool {
        let is_match = match (pattern, found) {
            (Some(pattern), Some(found)) => matches(pattern, found),
            _ => pattern == found,
        };
        if !is_match {
            let show = |text: Option<&str>| {
                text.map_or_else(
                    || "absent".to_owned(),
                    |text| format!("`{text:.400}`").replace('\n', "\\n"),
                )
            };
            self.0.push(format!("{what} is {}, expected {}", show(found), show(pattern)));
        }
        is_match
    }

    /// Compares a finding of `weft ingress check` with its status, or with an overriding pattern.
    pub(crate) fn finding(
        &mut self,
        findings: &Value,
        name: &str,
        status: &str,
        pattern: Option<&String>,
    ) {
        let mut findings = findings.as_array().into_iter().flatten();
        let found = findings.find(|finding| finding["annotation"] == name).map(|finding| {
            let status = finding["status"].as_str().unwrap();
            format!("{status}: {}", finding["reason"].as_str().unwrap_or_default())
        });
        let pattern = pattern.cloned().unwrap_or_else(|| format!("~^{status}:"));
        self.compare(&format!("check of {name}"), Some(&pattern), found.as_deref());
    }

    pub(crate) fn exchange(&mut self, request: &Request, outcome: &Outcome, received: &[Message]) {
        let status = request.status.as_deref().unwrap_or("200");
        let what = outcome
            .error
            .as_ref()
            .map_or_else(|| "status".to_owned(), |error| format!("status ({error})"));
        let default = if request.status.is_none() { "web" } else { "none" };
        let services = request.reached.as_deref().unwrap_or(default);
        if !(self.compare(&what, Some(status), Some(&outcome.status()))
            & self.compare("reached", Some(services), Some(&reached(received))))
        {
            return;
        }
        let response = outcome.responses.last();
        let backend = received.iter().rfind(|message| !is_auth(message));
        self.fields("response", &request.response, response);
        self.fields("backend", &request.backend, backend);
        self.fields("auth", &request.auth, received.iter().rfind(|message| is_auth(message)));
        self.compare("connection", request.connection.as_deref(), outcome.connection);
        if let (Some(size), Some(backend)) = (request.size, backend) {
            self.body("request", size, backend);
        }
        if let (Some(size), Some(response)) = (request.reply.size, response) {
            self.body("response", size, response);
        }
    }

    fn fields(&mut self, side: &str, patterns: &Fields, message: Option<&Message>) {
        for (name, pattern) in patterns {
            let found = message.and_then(|message| message.field(name));
            self.compare(&format!("{side} {name}"), pattern.as_deref(), found.as_deref());
        }
    }

    fn body(&mut self, side: &str, size: usize, message: &Message) {
        let body = &message.body;
        let is_intact = if message.field("Content-Encoding").as_deref() == Some("gzip") {
            let mut inflated = Vec::new();
            flate2::read::GzDecoder::new(&body[..]).read_to_end(&mut inflated).is_ok()
                && inflated == generated_body(size)
                && body.len() < size
        } else {
            *body == generated_body(size)
        };
        if !is_intact {
            self.0.push(format!(
                "the {side} body of {size} bytes arrived changed, as {} bytes",
                body.len()
            ));
        }
    }
}

/// Returns the Services other than `auth` that got these requests.
pub(crate) fn reached(received: &[Message]) -> String {
    let requests = received.iter().filter(|message| !is_auth(message));
    let services: Vec<_> = requests.map(|message| message.properties["service"].as_str()).collect();
    if services.is_empty() { "none".to_owned() } else { services.join(" ") }
}

fn is_auth(message: &Message) -> bool {
    message.properties["service"] == "auth"
}

fn matches(pattern: &str, text: &str) -> bool {
    let search =
        |regex| RegexBuilder::new(regex).unicode(false).build().unwrap().is_match(text.as_bytes());
    match (pattern.strip_prefix('~'), pattern.strip_prefix("!~")) {
        (Some(regex), _) => search(regex),
        (_, Some(regex)) => !search(regex),
        _ => pattern == text,
    }
}
