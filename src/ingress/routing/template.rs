//! URLs with nginx's variables, such as `https://$host/login?rd=$escaped_request_uri`.
//!
//! A template is parsed once into typed parts. Request data is only ever inserted as a value.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use regex::bytes::Captures;

use super::request::Request;

/// The bytes to encode in a query parameter.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

const VARIABLES: [(&str, Part); 14] = [
    ("args", Part::Query),
    ("best_http_host", Part::Authority),
    ("escaped_request_uri", Part::EscapedTarget),
    ("host", Part::Host),
    ("http_host", Part::Authority),
    ("is_args", Part::QuestionMark),
    ("pass_access_scheme", Part::Scheme),
    ("query_string", Part::Query),
    ("remote_addr", Part::Client),
    ("request_method", Part::Method),
    ("request_uri", Part::Target),
    ("scheme", Part::Scheme),
    ("server_name", Part::Host),
    ("uri", Part::Path),
];

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(String),
    Capture(usize),
    Authority,
    Client,
    EscapedTarget,
    Host,
    Method,
    Path,
    Query,
    QuestionMark,
    Scheme,
    Target,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::ingress) struct Template(Vec<Part>);

impl Template {
    pub(in crate::ingress) fn parse(text: &str) -> Result<Self, String> {
        if !text.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"<>\\`".contains(&byte)) {
            return Err("a URL may contain only printable ASCII, without spaces or quotes".into());
        }
        let (mut parts, mut rest) = (Vec::new(), text);
        while let Some((before, variable)) = rest.split_once('$') {
            parts.push(Part::Text(before.to_owned()));
            let name;
            (name, rest) = match variable.strip_prefix('{') {
                Some(braced) => {
                    braced.split_once('}').ok_or("a variable lacks its closing brace")?
                }
                None if variable.starts_with(|c: char| c.is_ascii_digit()) => variable.split_at(1),
                None => {
                    let end = variable.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
                    variable.split_at(end.unwrap_or(variable.len()))
                }
            };
            let named =
                || VARIABLES.into_iter().find_map(|(known, part)| (known == name).then_some(part));
            let part = name.parse().ok().map(Part::Capture).or_else(named);
            parts.push(part.ok_or_else(|| format!("unknown variable ${name}"))?);
        }
        parts.push(Part::Text(rest.to_owned()));
        Ok(Self(parts))
    }

    pub(in crate::ingress) fn has_captures(&self) -> bool {
        self.0.iter().any(|part| matches!(part, Part::Capture(_)))
    }

    pub(in crate::ingress) fn expand(
        &self,
        request: &Request<'_>,
        captures: Option<&Captures<'_>>,
    ) -> String {
        let mut text = String::new();
        for part in &self.0 {
            match part {
                Part::Text(literal) => text += literal,
                Part::Capture(number) => {
                    let group = captures.and_then(|captures| captures.get(*number));
                    text += &String::from_utf8_lossy(group.map_or(&[], |group| group.as_bytes()));
                }
                Part::Authority => text += request.authority,
                Part::Client => text.extend(request.client.map(|client| client.to_string())),
                Part::EscapedTarget => text += &escape(&request.target()),
                Part::Host => text += &request.host,
                Part::Method => text += request.method.as_str(),
                Part::Path => text += &request.path,
                Part::Query => text.extend(request.query),
                Part::QuestionMark => text.extend(request.query.map(|_| '?')),
                Part::Scheme => text += request.scheme(),
                Part::Target => text += &request.target(),
            }
        }
        text
    }
}

/// Encodes `text` as the value of a query parameter.
pub(in crate::ingress) fn escape(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}
