//! Text with nginx's variables, such as `https://$host/login?rd=$escaped_request_uri`.
//!
//! A template is parsed once into typed parts. Request data is only ever inserted as a value.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::request::Request;
use super::variables::{self, Getter, before, field};
use crate::message::head::ResponseHead;

#[derive(Debug, Clone)]
enum Part {
    Text(String),
    Capture(usize),
    Variable(Getter),
    /// A variable that a snippet sets, or a named group.
    Own(String),
    Header(String),
    Cookie(String),
    Argument(String),
    Status,
    ResponseHeader(String),
    ResponseCookie(String),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Template(Vec<Part>);

impl Template {
    /// Parses a template. `own` has the names of the variables that snippets set.
    pub(crate) fn parse(text: &str, own: &[String]) -> Result<Self, String> {
        let (mut parts, mut rest) = (Vec::new(), text);
        while let Some((before, variable)) = rest.split_once('$') {
            parts.push(Part::Text(before.to_owned()));
            let name;
            (name, rest) = match variable.strip_prefix('{') {
                Some(braced) => {
                    braced.split_once('}').ok_or("a variable lacks its closing brace")?
                }
                None if variable.starts_with(|c: char| c.is_ascii_digit()) => variable.split_at(1),
                None => variable.split_at(name_len(variable)),
            };
            let part = part(&name.to_ascii_lowercase(), own);
            parts.push(part.ok_or_else(|| format!("unknown variable ${name}"))?);
        }
        parts.push(Part::Text(rest.to_owned()));
        Ok(Self(parts))
    }

    /// Returns a template without variables.
    pub(crate) fn literal(text: &str) -> Self {
        Self(vec![Part::Text(text.to_owned())])
    }

    /// Whether `name` is one of the variables that the proxy provides.
    pub(crate) fn is_built_in(name: &str) -> bool {
        part(name, &[]).is_some()
    }

    pub(crate) fn has_captures(&self) -> bool {
        self.0.iter().any(|part| matches!(part, Part::Capture(_)))
    }

    /// Whether the text itself, and not a variable, makes this a URL.
    pub(crate) fn starts_with_scheme(text: &str) -> bool {
        ["http://", "https://", "$scheme", "$pass_access_scheme"]
            .iter()
            .any(|start| text.starts_with(start))
    }

    /// Expands the template into text that is safe in a header.
    pub(crate) fn expand(&self, request: &Request<'_>) -> String {
        self.expand_with(request, None)
    }

    /// The same for the target of a rewrite. Like nginx, it escapes the groups that move from the path
    /// to the query, if the path has an escape or a plus sign.
    pub(crate) fn expand_target(&self, request: &Request<'_>) -> String {
        const DELIMITERS: &AsciiSet = &CONTROLS.add(b'&').add(b'+').add(b';');
        let starts_query = |part: &Part| matches!(part, Part::Text(text) if text.contains('?'));
        let start = self.0.iter().position(starts_query);
        let Some(start) = start.filter(|_| request.path.contains(['%', '+'])) else {
            return self.expand(request);
        };
        let mut escaped = self.clone();
        for part in &mut escaped.0[start..] {
            if let Part::Capture(number) = part
                && let Some(group) = request.groups.numbered.get(*number)
            {
                *part = Part::Text(utf8_percent_encode(group, DELIMITERS).to_string());
            }
        }
        escaped.expand(request)
    }

    /// The same for a template that may refer to a response.
    pub(crate) fn expand_with(
        &self,
        request: &Request<'_>,
        response: Option<&ResponseHead>,
    ) -> String {
        let text = self.expand_text(request, response);
        let is_control = |character: char| character.is_ascii_control();
        if text.contains(is_control) { text.replace(is_control, " ") } else { text }
    }

    /// Expands the template into text that may have several lines.
    pub(crate) fn expand_text(
        &self,
        request: &Request<'_>,
        response: Option<&ResponseHead>,
    ) -> String {
        let mut text = String::new();
        for part in &self.0 {
            match part {
                Part::Text(literal) => text += literal,
                Part::Capture(number) => text.extend(request.groups.numbered.get(*number).cloned()),
                Part::Variable(get) => text += &get(request),
                Part::Own(name) => {
                    let set = request.groups.named.iter().rfind(|(known, _)| known == name);
                    text.extend(set.map(|(_, value)| value.as_str()));
                }
                Part::Header(name) => {
                    text += &field(request.fields(), name, request.reads_underscores);
                }
                Part::Cookie(name) => text.extend(request.cookie(name)),
                Part::Argument(name) => {
                    let pairs = request.query.iter().flat_map(|query| query.split('&'));
                    text.extend(value_of(pairs, name));
                }
                Part::Status => text.extend(response.map(|head| head.status.as_str())),
                Part::ResponseHeader(name) => {
                    text.extend(response.map(|head| field(&head.fields, name, true)));
                }
                Part::ResponseCookie(name) => {
                    let lines =
                        response.into_iter().flat_map(|head| head.fields.get_all("set-cookie"));
                    let pairs =
                        lines.filter_map(|line| Some(before(str::from_utf8(line).ok()?, ';')));
                    text.extend(value_of(pairs, name));
                }
            }
        }
        text
    }
}

/// Returns the length of the variable name at the start of `text`.
pub(crate) fn name_len(text: &str) -> usize {
    text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len())
}

fn part(name: &str, own: &[String]) -> Option<Part> {
    let field = |start: &str| name.strip_prefix(start).map(|name| name.replace('_', "-"));
    let item = |start: &str| name.strip_prefix(start).map(str::to_owned);
    name.parse()
        .ok()
        .map(Part::Capture)
        .or_else(|| variables::find(name).map(Part::Variable))
        .or_else(|| own.iter().find(|own| *own == name).cloned().map(Part::Own))
        .or_else(|| matches!(name, "status" | "upstream_status").then_some(Part::Status))
        .or_else(|| field("http_").map(Part::Header))
        .or_else(|| {
            field("upstream_http_").or_else(|| field("sent_http_")).map(Part::ResponseHeader)
        })
        .or_else(|| item("cookie_").map(Part::Cookie))
        .or_else(|| item("upstream_cookie_").map(Part::ResponseCookie))
        .or_else(|| item("arg_").map(Part::Argument))
}

fn value_of<'t>(pairs: impl Iterator<Item = &'t str>, name: &str) -> Option<&'t str> {
    let mut pairs = pairs.filter_map(|pair| pair.split_once('='));
    pairs.find_map(|(found, value)| found.eq_ignore_ascii_case(name).then_some(value))
}
