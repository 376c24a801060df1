//! The retries and the session persistence of a rule.

use std::time::Duration;

use super::values::{LONG_LIST, duration, nested, number, optional, token, unsupported};
use crate::cluster::gateway::{Kind, Retry, Session};
use crate::cluster::parse::reader::Fields;

/// The defaults are those of Envoy Gateway.
const ATTEMPTS: u32 = 2;
const BACKOFF: Duration = Duration::from_millis(100);

const ATTEMPTS_MAX: i32 = 20;

pub(super) fn retry(rule: &mut Fields<'_>, kind: Kind) -> Option<Retry> {
    if kind != Kind::HttpRoute {
        unsupported(rule, &["retry"]);
        return None;
    }
    nested(rule, "retry", |fields| Some(retry_fields(fields)))
}

pub(super) fn session(rule: &mut Fields<'_>, kind: Kind) -> Option<Session> {
    if !kind.is_http() {
        unsupported(rule, &["sessionPersistence"]);
        return None;
    }
    nested(rule, "sessionPersistence", |fields| Some(session_fields(fields)))
}

fn retry_fields(fields: &mut Fields<'_>) -> Retry {
    let codes = fields.list("codes", LONG_LIST);
    let codes = codes.iter().filter_map(|item| item.integer(400, 599)?.try_into().ok());
    Retry {
        codes: codes.collect(),
        attempts: number(fields, "attempts", 0, ATTEMPTS_MAX).unwrap_or(ATTEMPTS),
        backoff: fields.get("backoff").and_then(|item| item.checked(duration)).unwrap_or(BACKOFF),
    }
}

fn session_fields(fields: &mut Fields<'_>) -> Session {
    unsupported(fields, &["idleTimeout"]);
    let is_header =
        fields.get("type").and_then(|item| item.one_of(&[("Cookie", false), ("Header", true)]));
    let is_permanent = nested(fields, "cookieConfig", |fields| {
        fields.get("lifetimeType")?.one_of(&[("Session", false), ("Permanent", true)])
    });

    Session {
        name: optional(fields, "sessionName", token),
        is_header: is_header.unwrap_or(false),
        absolute_timeout: fields.get("absoluteTimeout").and_then(|item| item.checked(duration)),
        is_permanent: is_permanent.unwrap_or(false),
    }
}
