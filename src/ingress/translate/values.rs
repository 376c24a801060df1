//! Parsers for the values of annotations.

use std::ops::RangeInclusive;
use std::time::Duration;

use http::{HeaderName, HeaderValue, StatusCode};
use ipnetwork::IpNetwork;
use regex::bytes::{Regex, RegexBuilder};

use crate::ingress::routing::template::Template;

/// Maximum memory of one compiled pattern, and of its cache per thread, in bytes.
const PATTERN_MAX: usize = 256 << 10;

/// Maximum number of entries in a list.
const LIST_MAX: usize = 4096;

pub(super) fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "true" | "True" | "TRUE" | "t" | "T" | "1" => Ok(true),
        "false" | "False" | "FALSE" | "f" | "F" | "0" => Ok(false),
        _ => Err("expected true or false".into()),
    }
}

pub(super) fn number(text: &str, range: RangeInclusive<u32>) -> Result<u32, String> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| format!("expected an integer from {} to {}", range.start(), range.end()))
}

pub(super) fn seconds(text: &str) -> Result<Duration, String> {
    number(text.strip_suffix('s').unwrap_or(text), 1..=u32::MAX)
        .map(|seconds| Duration::from_secs(seconds.into()))
}

/// Parses a size such as `8m`. Zero means no limit.
pub(super) fn size(text: &str) -> Result<u64, String> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let shift = ["", "k", "m", "g"]
        .iter()
        .zip([0, 10, 20, 30])
        .find(|(unit, _)| text[digits.len()..].eq_ignore_ascii_case(unit));
    let bytes = shift.and_then(|(_, shift)| digits.parse::<u64>().ok()?.checked_mul(1 << shift));
    bytes
        .map(|bytes| if bytes == 0 { u64::MAX } else { bytes })
        .ok_or_else(|| "expected a size such as 512k, 8m or 1g".into())
}

pub(super) fn choice<T: Copy>(text: &str, choices: &[(&str, T)]) -> Result<T, String> {
    let found = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    let names = || choices.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
    found.map(|(_, value)| *value).ok_or_else(|| format!("expected one of {}", names()))
}

/// Parses a comma-separated list.
pub(super) fn list<T>(
    text: &str,
    entry: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let entries: Vec<&str> = text.split(',').map(str::trim).filter(|it| !it.is_empty()).collect();
    if entries.is_empty() || entries.len() > LIST_MAX {
        return Err(format!("expected 1 to {LIST_MAX} entries, separated by commas"));
    }
    entries.into_iter().map(entry).collect()
}

pub(super) fn ranges(text: &str) -> Result<Vec<IpNetwork>, String> {
    list(text, |entry| {
        // `IpNetwork` would also accept shorthand such as `10/8`.
        let is_complete =
            entry.split('/').next().is_some_and(|ip| ip.parse::<std::net::IpAddr>().is_ok());
        let range = entry.parse().ok().filter(|_| is_complete);
        range.ok_or_else(|| {
            format!("{:?} is not an address or CIDR", &entry[..entry.floor_char_boundary(64)])
        })
    })
}

/// Parses the name of a header or cookie.
pub(super) fn token(text: &str) -> Result<String, String> {
    header_name(text).map(|_| text.to_owned())
}

pub(super) fn header_name(text: &str) -> Result<HeaderName, String> {
    text.parse().map_err(|_| "a name may contain only letters, digits and some punctuation".into())
}

/// Parses a list of names into a header value.
pub(super) fn tokens(text: &str) -> Result<HeaderValue, String> {
    header_value(&list(text, token)?.join(", "))
}

pub(super) fn header_value(text: &str) -> Result<HeaderValue, String> {
    text.parse().map_err(|_| "must not contain control characters".into())
}

/// Parses the value of a cookie attribute.
pub(super) fn attribute(text: &str) -> Result<String, String> {
    let is_valid = text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';');
    is_valid.then(|| text.to_owned()).ok_or_else(|| "must not contain spaces or semicolons".into())
}

pub(super) fn redirect_status(text: &str) -> Result<StatusCode, String> {
    text.parse()
        .ok()
        .filter(|status: &StatusCode| (300..=308).contains(&status.as_u16()))
        .ok_or_else(|| "expected 300 to 308".into())
}

/// Parses a path, or an HTTP or HTTPS URL.
pub(super) fn location(text: &str) -> Result<Template, String> {
    if !["/", "http://", "https://", "$scheme://"].iter().any(|start| text.starts_with(start)) {
        return Err(
            "expected an absolute path, or a URL that starts with http:// or https://".into()
        );
    }
    Template::parse(text)
}

/// Compiles a regular expression, which runs in linear time.
pub(super) fn pattern(text: &str, ignores_case: bool) -> Result<Regex, String> {
    let mut builder = RegexBuilder::new(text);
    builder
        .unicode(false)
        .case_insensitive(ignores_case)
        .size_limit(PATTERN_MAX)
        .dfa_size_limit(PATTERN_MAX);
    builder.build().map_err(|error| {
        let error = error.to_string();
        let cause = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
        format!("invalid regular expression: {}", cause.replace("supported", "available"))
    })
}
