//! The annotations for the choice of a backend and an endpoint.

use crate::routing::pattern::Pattern;
use crate::routing::policy::{Affinity, Balance, Canary, HeaderMatch};
use crate::routing::template::Template;
use crate::translate::reader::Reader;
use crate::translate::values::{self, choice, number};

/// Affinity comes before hashing, and hashing before `load-balance`.
pub(super) fn read(reader: &mut Reader<'_>, is_nginx: bool) -> Balance {
    let is_sticky = reader.get("affinity", |text| choice(text, &[("cookie", ())])).is_some();
    let affinity =
        reader.feature(is_sticky, "affinity is not cookie", |reader| affinity(reader, is_nginx));
    let hash = reader.feature(!is_sticky, "affinity overrides it", hash).flatten();
    let is_decided = is_sticky || hash.is_some();
    let is_ewma =
        reader.feature(!is_decided, "affinity or upstream-hash-by overrides it", |reader| {
            reader
                .get("load-balance", |text| choice(text, &[("round_robin", false), ("ewma", true)]))
        });
    let plain = if is_ewma == Some(Some(true)) { Balance::Fastest } else { Balance::RoundRobin };
    affinity.map(|affinity| Balance::Cookie(Box::new(affinity))).or(hash).unwrap_or(plain)
}

fn hash(reader: &mut Reader<'_>) -> Option<Balance> {
    let variables = reader.variables;
    let value = reader.get("upstream-hash-by", |text| Template::parse(text, variables));
    let among = reader.feature(value.is_some(), "there is no upstream-hash-by", |reader| {
        let is_subset = reader.is_on("upstream-hash-by-subset");
        let size = |reader: &mut Reader<'_>| {
            reader.get("upstream-hash-by-subset-size", |text| number(text, 1..=1000))
        };
        reader
            .feature(is_subset, "upstream-hash-by-subset is not true", size)
            .map_or(1, |size| size.unwrap_or(3))
    });
    Some(Balance::Hash(value?, among? as usize))
}

fn affinity(reader: &mut Reader<'_>, is_nginx: bool) -> Affinity {
    let attributes = [
        reader.get("session-cookie-max-age", values::count).map(|age| format!("; Max-Age={age}")),
        reader
            .get("session-cookie-domain", values::attribute)
            .map(|domain| format!("; Domain={domain}")),
    ];
    let same_site = ["None", "Lax", "Strict"].map(|name| (name, name));
    let modes = [("balanced", false), ("persistent", true)];
    Affinity {
        cookie: reader
            .get("session-cookie-name", values::token)
            .unwrap_or_else(|| "INGRESSCOOKIE".into()),
        is_header: false,
        lifetime: None,
        path: reader.get("session-cookie-path", values::attribute),
        attributes: attributes.into_iter().flatten().collect(),
        expires: reader.get("session-cookie-expires", values::seconds),
        same_site: reader.get("session-cookie-samesite", |text| choice(text, &same_site)),
        spares_old_browsers: reader.is_on("session-cookie-conditional-samesite-none"),
        is_always_secure: reader.is_on("session-cookie-secure"),
        is_persistent: reader.get("affinity-mode", |text| choice(text, &modes)).unwrap_or(false),
        moves_on_failure: reader.flag("session-cookie-change-on-failure").unwrap_or(!is_nginx),
    }
}

pub(super) fn canary(reader: &mut Reader<'_>) -> Canary {
    let value = reader
        .get("canary-by-header-value", |text| values::header_text(text).map(HeaderMatch::Value));
    let pattern =
        reader.feature(value.is_none(), "canary-by-header-value overrides it", |reader| {
            reader.get("canary-by-header-pattern", |text| {
                Pattern::new(text, false).map(HeaderMatch::Pattern)
            })
        });
    let keywords = (!reader.has("canary-by-header-pattern")).then_some(HeaderMatch::Keywords);
    let rule = value.or_else(|| pattern.flatten()).or(keywords);
    let behaviors = [("sticky", true), ("legacy", false)];
    Canary {
        header: reader.get("canary-by-header", values::token).zip(rule),
        cookie: reader.get("canary-by-cookie", values::token),
        weight: reader.get("canary-weight", values::count).unwrap_or(0),
        // ingress-nginx ignores a smaller total.
        weight_total: reader.get("canary-weight-total", values::count).unwrap_or(0).max(100),
        is_sticky: reader
            .get("affinity-canary-behavior", |text| choice(text, &behaviors))
            .unwrap_or(true),
    }
}
