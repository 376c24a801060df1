//! Parsers for the values of annotations, ConfigMap keys and directives.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, StatusCode};
use ipnetwork::IpNetwork;
use objects::cluster::{ObjectName, names};

use crate::routing::pattern::Pattern;
use crate::routing::policy::{Needle, Replaced, Replacement};
use crate::routing::template::{self, Template};
use crate::routing::tls::CIPHERS;

/// Maximum number of entries in a list.
const LIST_MAX: usize = 4096;

pub(super) fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "true" | "True" | "TRUE" | "t" | "T" | "1" => Ok(true),
        "false" | "False" | "FALSE" | "f" | "F" | "0" => Ok(false),
        _ => Err("expected true or false".into()),
    }
}

pub(super) fn switch(text: &str) -> Result<bool, String> {
    choice(text, &[("on", true), ("off", false)])
}

pub(super) fn number(text: &str, range: RangeInclusive<u32>) -> Result<u32, String> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| format!("expected an integer from {} to {}", range.start(), range.end()))
}

pub(super) fn count(text: &str) -> Result<u32, String> {
    number(text, 0..=u32::MAX)
}

pub(super) fn seconds(text: &str) -> Result<Duration, String> {
    number(text.strip_suffix('s').unwrap_or(text), 1..=u32::MAX)
        .map(|count| Duration::from_secs(count.into()))
}

/// Parses a time as nginx writes it, such as `90`, `500ms` or `1h30m`.
pub(super) fn time(text: &str) -> Result<Duration, String> {
    const UNITS_MS: [(&str, u64); 7] = [
        ("ms", 1),
        ("", 1000),
        ("s", 1000),
        ("m", 60_000),
        ("h", 3_600_000),
        ("d", 86_400_000),
        ("w", 604_800_000),
    ];
    let (mut total_ms, mut rest) = (0_u64, text.trim());
    let invalid = || "expected a time such as 60s or 1h".to_owned();
    while !rest.is_empty() {
        let (digits, after) =
            rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()));
        let unit;
        (unit, rest) =
            after.split_at(after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len()));
        let unit_ms = choice(unit.trim(), &UNITS_MS).map_err(|_| invalid())?;
        total_ms =
            total_ms.saturating_add(u64::from(count(digits).map_err(|_| invalid())?) * unit_ms);
    }
    Some(Duration::from_millis(total_ms.min(1 << 42)))
        .filter(|time| !time.is_zero())
        .ok_or_else(invalid)
}

/// Parses a size such as `8m`. Zero means no limit.
pub(super) fn size(text: &str) -> Result<u64, String> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let shift =
        choice(&text[digits.len()..], &[("", 0), ("k", 10), ("m", 20), ("g", 30), ("t", 40)]).ok();
    let bytes = shift.and_then(|shift| digits.parse::<u64>().ok()?.checked_mul(1 << shift));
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
    let entries: Vec<&str> =
        text.split(',').map(str::trim).filter(|entry| !entry.is_empty()).collect();
    if entries.is_empty() || entries.len() > LIST_MAX {
        return Err(format!("expected 1 to {LIST_MAX} entries, separated by commas"));
    }
    entries.into_iter().map(entry).collect()
}

pub(super) fn range(text: &str) -> Result<IpNetwork, String> {
    // `IpNetwork` would also accept shorthand such as `10/8`.
    let is_complete = text.split('/').next().is_some_and(|ip| ip.parse::<IpAddr>().is_ok());
    let range = text.parse().ok().filter(|_| is_complete);
    range.ok_or_else(|| {
        format!("{:?} is not an address or CIDR", &text[..text.floor_char_boundary(64)])
    })
}

pub(super) fn ranges(text: &str) -> Result<Vec<IpNetwork>, String> {
    list(text, range)
}

/// Parses the name of a header or cookie.
pub(super) fn token(text: &str) -> Result<String, String> {
    let name = text.parse::<HeaderName>().map(|_| text.to_owned());
    name.map_err(|_| "a name may contain only letters, digits and some punctuation".into())
}

/// Checks a list of names, which becomes a header value as it is written.
pub(super) fn tokens(text: &str) -> Result<String, String> {
    let names =
        list(text, |entry| entry.split_whitespace().map(token).collect::<Result<Vec<_>, _>>())?;
    Ok(header_text(text).unwrap_or_else(|_| names.concat().join(", ")))
}

pub(super) fn header_text(text: &str) -> Result<String, String> {
    if text.contains(char::is_control) {
        return Err("must not contain control characters".into());
    }
    Ok(text.to_owned())
}

/// Parses the value of a cookie attribute.
pub(super) fn attribute(text: &str) -> Result<String, String> {
    let is_valid = text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';');
    is_valid.then(|| text.to_owned()).ok_or_else(|| "must not contain spaces or semicolons".into())
}

pub(super) fn status(text: &str, range: RangeInclusive<u32>) -> Result<StatusCode, String> {
    number(text, range)?;
    text.parse().map_err(|_| "expected three digits".into())
}

pub(super) fn redirect_status(text: &str) -> Result<StatusCode, String> {
    status(text, 300..=308)
}

/// Parses a URL or a part of one. `variables` are those that snippets set.
pub(super) fn url(text: &str, variables: &[String]) -> Result<Template, String> {
    if !text.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"<>\\`".contains(&byte)) {
        return Err("a URL may contain only printable ASCII, without spaces or quotes".into());
    }
    Template::parse(text, variables)
}

/// Parses a path, or an HTTP or HTTPS URL.
pub(super) fn location(text: &str, variables: &[String]) -> Result<Template, String> {
    if !text.starts_with('/') && !Template::starts_with_scheme(text) {
        return Err(
            "expected an absolute path, or a URL that starts with http:// or https://".into()
        );
    }
    url(text, variables)
}

/// Parses the name that a TLS backend's certificate has.
pub(super) fn server_name(text: &str, variables: &[String]) -> Result<Template, String> {
    let name = text.trim_matches('"').trim_end_matches('.');
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:${}".contains(&byte)) {
        return Err("expected a host name".into());
    }
    Template::parse(name, variables)
}

/// Parses `NAME` or `NAMESPACE/NAME`.
pub(super) fn object_name(text: &str, own_namespace: &str) -> Result<ObjectName, String> {
    let (namespace, name) = text.split_once('/').unwrap_or((own_namespace, text));
    names::dns1123_label(namespace)?;
    names::dns1123_subdomain(name).map(|()| ObjectName::new(namespace, name))
}

/// Returns the names of the variables that a snippet or a pattern defines.
pub(super) fn variables_in(text: &str) -> impl Iterator<Item = String> {
    let name = |rest: &str| rest[..template::name_len(rest)].to_ascii_lowercase();
    let set = text.split("set").skip(1).filter_map(|rest| rest.trim_start().strip_prefix('$'));
    let groups =
        text.split("(?").skip(1).filter_map(|rest| rest.trim_start_matches('P').strip_prefix('<'));
    set.chain(groups).map(name)
}

/// Parses the two arguments of `proxy_redirect`, `proxy_cookie_domain` or `proxy_cookie_path`.
pub(super) fn replacement(
    subject: Replaced,
    (from, to): (&str, &str),
    variables: &[String],
) -> Result<Replacement, String> {
    header_text(from).and_then(|_| header_text(to))?;
    let own: Vec<String> = variables_in(from).chain(variables.iter().cloned()).collect();
    let from = match from.strip_prefix('~') {
        Some(pattern) => {
            let ignores_case = pattern.starts_with('*') || subject == Replaced::CookieDomain;
            Needle::Pattern(Pattern::new(pattern.trim_start_matches('*'), ignores_case)?)
        }
        None => Needle::Text(Template::parse(from, variables)?),
    };
    Ok(Replacement { subject, from, to: Template::parse(to, &own)? })
}

/// Parses a list of protocol versions. Returns whether it has TLS 1.2 and TLS 1.3.
pub(super) fn tls_versions(text: &str) -> Result<(bool, bool), String> {
    let has = |version| text.split_whitespace().any(|word| word == version);
    let versions = (has("TLSv1.2"), has("TLSv1.3"));
    if versions == (false, false) {
        Err("expected TLSv1.2, TLSv1.3 or both".into())
    } else {
        Ok(versions)
    }
}

/// Returns the suites that an OpenSSL cipher list selects, in its order.
pub(super) fn ciphers(text: &str) -> Result<Arc<[u16]>, String> {
    let (mut chosen, mut banned) = (Vec::new(), Vec::new());
    for entry in
        text.trim_matches(['"', '\'']).split([':', ',', ' ']).filter(|entry| !entry.is_empty())
    {
        let selector = entry.trim_start_matches(['!', '-', '+']);
        let is_selected = |name: &str| selector.split('+').all(|keyword| describes(keyword, name));
        for (id, _) in CIPHERS.iter().filter(|(_, name)| is_selected(name)) {
            match entry.as_bytes()[0] {
                b'!' => banned.push(*id),
                b'-' => chosen.retain(|other| other != id),
                b'+' => chosen.sort_by_key(|other| other == id),
                _ if chosen.contains(id) => {}
                _ => chosen.push(*id),
            }
        }
    }
    chosen.retain(|id| !banned.contains(id));
    if chosen.is_empty() {
        return Err("it selects none of the ECDHE suites with AES-GCM or ChaCha20".into());
    }
    Ok(chosen.into())
}

fn describes(keyword: &str, cipher: &str) -> bool {
    match keyword {
        "ALL" | "DEFAULT" | "HIGH" | "TLSv1.2" | "ECDH" | "ECDHE" | "EECDH" | "kECDHE"
        | "kEECDH" => true,
        "AES" | "AESGCM" => cipher.contains("AES"),
        "AES128" | "AES256" | "CHACHA20" | "ECDSA" => cipher.contains(keyword),
        "aRSA" | "aECDSA" => cipher.contains(&keyword[1..]),
        _ => keyword == cipher,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cipher_lists_select_what_openssl_does() {
        for (list, expected) in [
            (
                "ECDHE-RSA-AES128-GCM-SHA256:AES128-SHA:ECDHE-RSA-AES256-GCM-SHA384",
                &[0xc02f, 0xc030][..],
            ),
            ("EECDH+AESGCM:!AES128:!aECDSA", &[0xc030]),
            ("HIGH:-AES:!RSA:!aNULL", &[0xcca9, 0xcca8]),
        ] {
            assert_eq!(&*ciphers(list).unwrap(), expected, "{list}");
        }
        assert!(ciphers("RC4-SHA").is_err());
    }

    #[test]
    fn times_have_the_units_of_nginx() {
        for (text, expected_ms) in
            [("90", 90_000), ("500ms", 500), ("1h 30m", 5_400_000), ("7d", 604_800_000)]
        {
            assert_eq!(time(text), Ok(Duration::from_millis(expected_ms)));
        }
        assert!(["", "0", "s", "1x", "-1"].iter().all(|text| time(text).is_err()));
    }
}
