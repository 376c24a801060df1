//! The fields that several kinds have.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::gateway::Reference;
use crate::cluster::names;
use crate::cluster::object::ObjectName;
use crate::cluster::parse::reader::{Fields, Item};

/// Maximum length of most lists in the CRDs.
pub(super) const SHORT_LIST: usize = 16;
pub(super) const LONG_LIST: usize = 64;

/// Maximum length of a string in bytes. It is the largest limit in the CRDs, in characters.
const TEXT_LEN_MAX: usize = 4096;

/// Reads a map. If `read` gives up, the fields that it has not reached are not reported as unknown.
pub(super) fn map<'n, T>(
    item: &Item<'n>,
    read: impl FnOnce(&mut Fields<'n>) -> Option<T>,
) -> Option<T> {
    let mut fields = item.fields()?;
    let value = read(&mut fields)?;
    fields.finish();
    Some(value)
}

/// Reads an optional field that is a map.
pub(super) fn nested<'n, T>(
    fields: &mut Fields<'n>,
    name: &'static str,
    read: impl FnOnce(&mut Fields<'n>) -> Option<T>,
) -> Option<T> {
    map(&fields.get(name)?, read)
}

/// Reads a list of maps.
pub(super) fn maps<'n, T>(
    items: &[Item<'n>],
    mut read: impl FnMut(&mut Fields<'n>) -> Option<T>,
) -> Vec<T> {
    let mut all = Vec::with_capacity(items.len());
    all.extend(items.iter().filter_map(|item| map(item, &mut read)));
    all
}

pub(super) fn required_list<'n>(
    fields: &mut Fields<'n>,
    name: &'static str,
    max: usize,
) -> Vec<Item<'n>> {
    if fields.get(name).is_none_or(|item| item.is_empty_list()) {
        fields.refuse(name, "Required value");
    }
    fields.list(name, max)
}

pub(super) type Check = fn(&str) -> Result<(), String>;

pub(super) fn optional(
    fields: &mut Fields<'_>,
    name: &'static str,
    check: Check,
) -> Option<Arc<str>> {
    fields.get(name)?.name(check)
}

pub(super) fn texts(items: &[Item<'_>], check: Check) -> Vec<Arc<str>> {
    items.iter().filter_map(|item| item.name(check)).collect()
}

pub(super) fn number(
    fields: &mut Fields<'_>,
    name: &'static str,
    min: i32,
    max: i32,
) -> Option<u32> {
    fields.get(name)?.integer(min.into(), max.into())?.try_into().ok()
}

/// Reads a reference, given its default group, kind and namespace.
pub(super) fn reference(
    fields: &mut Fields<'_>,
    (group, kind): (&str, &str),
    namespace: &Arc<str>,
) -> Option<Reference> {
    let name = fields.need("name")?.name(line)?;
    let own = optional(fields, "namespace", names::dns1123_label);
    let id = ObjectName::new(own.unwrap_or_else(|| Arc::clone(namespace)), name);
    typed(fields, (group, kind), id)
}

/// Reads the group and kind of a reference. Without a default, the kind is required.
pub(super) fn typed(
    fields: &mut Fields<'_>,
    (group, kind): (&str, &str),
    id: ObjectName,
) -> Option<Reference> {
    let group = optional(fields, "group", line).unwrap_or_else(|| group.into());
    let kind = match kind {
        "" => fields.need("kind")?.name(line)?,
        default => optional(fields, "kind", line).unwrap_or_else(|| default.into()),
    };
    // Early releases of the API called the core group so.
    Some(Reference { group: if &*group == "core" { "".into() } else { group }, kind, id })
}

/// Warns about each of the fields that is present.
pub(super) fn unsupported(fields: &mut Fields<'_>, names: &[&'static str]) {
    for item in names.iter().filter_map(|name| fields.get(name)) {
        item.note("not supported, and ignored");
    }
}

/// Validates text that may become part of a header.
pub(super) fn line(text: &str) -> Result<(), String> {
    if text.len() > TEXT_LEN_MAX {
        Err(format!("must have at most {TEXT_LEN_MAX} bytes"))
    } else if text.contains(|letter: char| letter.is_ascii_control() && letter != '\t') {
        Err("must not contain control characters".into())
    } else {
        Ok(())
    }
}

pub(super) fn token(text: &str) -> Result<(), String> {
    line(text)?;
    text.parse::<http::HeaderName>()
        .map(drop)
        .map_err(|_| "must be an HTTP token, such as X-Name".into())
}

/// Validates a host name, which may start with a wildcard.
pub(super) fn hostname(text: &str) -> Result<(), String> {
    names::dns1123_subdomain(text.strip_prefix("*.").unwrap_or(text))
}

pub(super) fn ip_address(text: &str) -> Result<IpAddr, String> {
    text.parse().map_err(|_| "must be an IP address".into())
}

/// Parses a duration as GEP-2257 defines it.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    const UNITS_MS: [(&str, u64); 4] = [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000)];
    let (mut rest, mut total_ms) = (text, 0);
    for _ in 0..4 {
        let (digits, after) =
            rest.split_at(rest.bytes().take(5).take_while(u8::is_ascii_digit).count());
        let unit = UNITS_MS.iter().find_map(|(unit, ms)| Some((after.strip_prefix(unit)?, ms)));
        let (Ok(count), Some((after, unit_ms))) = (digits.parse::<u64>(), unit) else { break };
        (rest, total_ms) = (after, total_ms + count * unit_ms);
        if rest.is_empty() {
            return Ok(Duration::from_millis(total_ms));
        }
    }
    Err("must be a duration such as 500ms, 30s or 1h30m".into())
}

#[cfg(test)]
mod tests {
    use super::duration;

    #[test]
    fn durations_follow_gep_2257() {
        for (text, ms) in [
            ("0h", 0),
            ("500ms", 500),
            ("150m", 9_000_000),
            ("10s30m1h", 5_410_000),
            ("100ms200ms300ms", 600),
        ] {
            assert_eq!(duration(text).unwrap().as_millis(), ms, "{text}");
        }
        for text in ["", "1", "1m1", "1d", "1h30m10s20ms50h", "999999h", "1.5h", "-15m"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
