//! The annotations for cross-origin resource sharing.

use super::access::authority;
use crate::routing::cors::Cors;
use crate::translate::reader::Reader;
use crate::translate::values;

const METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";

pub(super) fn read(reader: &mut Reader<'_>) -> Cors {
    let listed =
        reader.get("cors-allow-origin", |text| values::list(text, |entry| Ok(origin(entry))));
    // As in ingress-nginx, an invalid entry allows nothing and leaves the others in effect.
    if listed.iter().flatten().any(Option::is_none) {
        reader.reject(
            "cors-allow-origin",
            "expected * or origins such as https://*.example.com, without a path",
        );
    }
    let origins =
        reader.has("cors-allow-origin").then(|| listed.into_iter().flatten().flatten().collect());
    let origins =
        origins.filter(|origins: &Vec<String>| !origins.iter().any(|origin| origin == "*"));
    let has_credentials = reader
        .flag("cors-allow-credentials")
        .unwrap_or_else(|| !reader.has("cors-allow-credentials"));
    let max_age = reader.get("cors-max-age", values::count).unwrap_or(1_728_000);
    let mut list = |name, default: Option<&str>| {
        reader.get(name, values::tokens).or_else(|| default.map(str::to_owned))
    };
    let headers = [
        ("Access-Control-Allow-Methods", list("cors-allow-methods", Some(METHODS))),
        ("Access-Control-Allow-Headers", list("cors-allow-headers", Some(HEADERS))),
        ("Access-Control-Expose-Headers", list("cors-expose-headers", None)),
        ("Access-Control-Allow-Credentials", has_credentials.then(|| "true".into())),
        ("Access-Control-Max-Age", Some(max_age.to_string())),
    ];
    Cors {
        origins,
        headers: headers.into_iter().filter_map(|(name, value)| Some((name, value?))).collect(),
    }
}

fn origin(text: &str) -> Option<String> {
    let is_valid = match text.split_once("://") {
        Some((_, host)) => authority(host.strip_prefix("*.").unwrap_or(host)).is_ok(),
        None => text == "*" || text == "null",
    };
    is_valid.then(|| text.to_ascii_lowercase())
}
