//! Envoy's variables in the values of header filters.

use std::borrow::Cow;

use super::request::Request;
use crate::message::fields::Fields;

/// Shorter names may be escapes, as in `%AB%CD`.
const NAME_LEN_MIN: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Variable<'v> {
    Client,
    Header(&'v str),
    Method,
    Authority,
    Path,
    Unknown,
}

/// A variable in a value, with its two percent signs.
#[derive(Debug)]
struct Found<'v> {
    before: &'v str,
    text: &'v str,
    after: &'v str,
    variable: Variable<'v>,
}

impl<'v> Variable<'v> {
    fn parse(text: &'v str) -> Option<Self> {
        let (name, argument) = match text.strip_suffix(')') {
            Some(call) => call.split_once('(')?,
            None => (text, ""),
        };
        if name.len() < NAME_LEN_MIN
            || !name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_')
        {
            return None;
        }

        let is_request = matches!(name, "REQ" | "REQUEST_HEADER");
        let is_header = !argument.is_empty() && !argument.contains([':', '?']);
        Some(match name {
            "DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT" => Self::Client,
            _ if is_request && is_header => Self::Header(argument),
            _ if is_request && argument.eq_ignore_ascii_case(":method") => Self::Method,
            _ if is_request && argument.eq_ignore_ascii_case(":authority") => Self::Authority,
            _ if is_request && argument.eq_ignore_ascii_case(":path") => Self::Path,
            _ => Self::Unknown,
        })
    }
}

fn first_variable(value: &str) -> Option<Found<'_>> {
    value.match_indices('%').find_map(|(start, _)| {
        let (inner, after) = value[start + 1..].split_once('%')?;
        let variable = Variable::parse(inner)?;
        let text = &value[start..start + inner.len() + 2];
        Some(Found { before: &value[..start], text, after, variable })
    })
}

fn variables(value: &str) -> impl Iterator<Item = Found<'_>> {
    std::iter::successors(first_variable(value), |found| first_variable(found.after))
}

/// Returns the variables that [`expand`] leaves as they are.
pub(crate) fn unknown(value: &str) -> impl Iterator<Item = &str> {
    variables(value).filter(|found| found.variable == Variable::Unknown).map(|found| found.text)
}

/// Replaces the variables in `value`. `headers` are those of the request.
pub(super) fn expand<'v>(value: &'v str, request: &Request<'_>, headers: &Fields) -> Cow<'v, [u8]> {
    let mut expanded = Vec::new();
    let mut rest = None;
    for Found { before, text, after, variable } in variables(value) {
        expanded.extend(before.bytes());
        match variable {
            Variable::Client => expanded.extend(request.client_text().bytes()),
            Variable::Header(name) => {
                expanded.extend(headers.joined(name, b",").unwrap_or_default());
            }
            Variable::Method => expanded.extend(request.head.method.as_str().bytes()),
            Variable::Authority => expanded.extend(request.authority.bytes()),
            Variable::Path => expanded.extend(request.target.bytes()),
            Variable::Unknown => expanded.extend(text.bytes()),
        }
        rest = Some(after);
    }

    let Some(rest) = rest else { return value.as_bytes().into() };
    expanded.extend(rest.bytes());
    expanded.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_and_percentages_are_no_variables() {
        let value = "100% é%AB%CD%20 %START_TIME(x)%%REQ(a)% %REQ(a?b)%%";
        assert_eq!(Vec::from_iter(unknown(value)), ["%START_TIME(x)%", "%REQ(a?b)%"]);
    }
}
