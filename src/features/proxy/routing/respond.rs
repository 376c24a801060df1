//! The changes to a response on its way to the client.

use http::{Method, Version};

use super::class::{Class, Compression};
use super::matched::Matched;
use super::policy::{Needle, Policy, Replaced, Replacement};
use super::reply::Reply;
use super::request::Request;
use super::snippet::Edit;
use crate::message::fields::{Fields, is};
use crate::message::head::ResponseHead;

/// The statuses for which nginx's `add_header` applies without `always`.
pub(crate) const SUCCESSFUL: [u16; 10] = [200, 201, 204, 206, 301, 302, 303, 304, 307, 308];

/// The media types that the extension of a path gives to the text in a `return`.
const MEDIA_TYPES: [(&str, &str); 7] = [
    (".css", "text/css"),
    (".html", "text/html"),
    (".js", "application/javascript"),
    (".json", "application/json"),
    (".svg", "image/svg+xml"),
    (".txt", "text/plain"),
    (".xml", "text/xml"),
];

/// Returns the head and body of a response that the proxy generates.
pub(crate) fn generate(
    reply: &Reply,
    context: Option<(&Request<'_>, &Matched<'_>)>,
) -> (ResponseHead, String) {
    let status = reply.status;
    let mut head = ResponseHead { status, ..ResponseHead::default() };
    for (name, value) in &reply.headers {
        let absolute = context.filter(|(_, matched)| {
            *name == "Location"
                && value.starts_with(b"/")
                && !matched.policy.is_some_and(|policy| policy.redirects.are_relative)
        });
        let origin = absolute.map(|(request, _)| request.url("")).unwrap_or_default();
        // A browser would read the start of a relative `//a/b` as a host.
        let excess = value.iter().skip(1).take_while(|byte| **byte == b'/').count();
        let is_ambiguous = *name == "Location" && origin.is_empty() && value.starts_with(b"//");
        let value = if is_ambiguous { &value[excess..] } else { value };
        head.fields.append(name, [origin.as_bytes(), value].concat());
    }
    let (text, media_type) = match &reply.text {
        _ if !head.has_body(&Method::GET) => return (head, String::new()),
        Some(text) => {
            let mut edits = context.into_iter().flat_map(|(_, matched)| matched.edits().rev());
            let media_type = edits.find_map(|edits| edits.default_type.as_deref());
            let path = context.map_or("", |(request, _)| &request.path);
            let by_extension = MEDIA_TYPES.iter().find(|(extension, _)| path.ends_with(extension));
            let media_type = by_extension.map(|(_, media_type)| *media_type).or(media_type);
            (text.to_string(), media_type.unwrap_or("text/html"))
        }
        None if status.is_success() => (String::new(), "text/plain"),
        None => (format!("{status}\n"), "text/plain"),
    };
    head.fields.append("Content-Type", media_type);
    head.len = Some(text.len() as u64);
    (head, text)
}

/// Edits the headers of a response. `is_from_backend` is false if the proxy has generated it.
pub(crate) fn edit(
    head: &mut ResponseHead,
    (request, matched): (&mut Request<'_>, &Matched<'_>),
    is_from_backend: bool,
) {
    let policy = matched.route.map(|route| &route.policy);
    let class =
        policy.map(|policy| &policy.class).or_else(|| matched.server.map(|server| &server.class));
    let Some(class) = class else { return };
    // Values may refer to headers that are hidden or replaced, so all are computed first.
    let changes = changes(head, request, matched);
    if is_from_backend {
        matched.edits().flat_map(|edits| &edits.hidden).for_each(|name| head.fields.remove(name));
        if !class.keeps_server_header {
            head.fields.remove("server");
        }
        policy.into_iter().for_each(|policy| replace(policy, request, &mut head.fields));
    }
    if let Some(hsts) = class.hsts.as_ref().filter(|_| request.is_https)
        && (request.peer.is_tls || !head.fields.contains("strict-transport-security"))
    {
        head.fields.set("Strict-Transport-Security", hsts);
    }
    if let Some(cors) = policy.and_then(|policy| policy.cors.as_ref()) {
        cors.apply(&request.head.fields, &mut head.fields);
    }
    if let Some(filters) = matched.route.and_then(|route| route.filters()) {
        filters.edit_response(request, &mut head.fields);
    }
    changes.into_iter().for_each(|(edit, value)| edit.apply(&value, &mut head.fields));
}

/// Returns the edits that apply to a response, with their values.
fn changes<'t>(
    head: &ResponseHead,
    request: &Request<'_>,
    matched: &Matched<'t>,
) -> Vec<(&'t Edit, String)> {
    let applies = |edit: &&Edit| {
        (edit.statuses.is_empty() || edit.statuses.contains(&head.status.as_u16()))
            && (edit.types.is_empty() || has_type(head, &edit.types))
    };
    let custom = matched.route.into_iter().flat_map(|route| &route.resources.response_headers);
    let all = matched.edits().flat_map(|edits| &edits.set).chain(custom);
    let all = all.chain(matched.added_headers()).filter(applies);
    all.map(|edit| (edit, edit.value.expand_with(request, Some(head)))).collect()
}

fn has_type(head: &ResponseHead, types: &[String]) -> bool {
    let found = head.fields.text("content-type").and_then(|value| value.split(';').next());
    let found = found.unwrap_or_default().trim();
    types.iter().any(|wanted| wanted == "*" || wanted.eq_ignore_ascii_case(found))
}

/// Applies `proxy-redirect-*` and `proxy-cookie-*`. For each subject, the first match counts.
fn replace(policy: &Policy, request: &mut Request<'_>, fields: &mut Fields) {
    for subject in [Replaced::Location, Replaced::CookieDomain, Replaced::CookiePath] {
        let rules = || policy.replacements.iter().filter(|rule| rule.subject == subject);
        if rules().next().is_none() {
            continue;
        }
        let mut edited = fields.with_room_for();
        for (name, value) in fields.iter() {
            let text = str::from_utf8(value).ok();
            let new = text
                .and_then(|text| rules().find_map(|rule| replace_in(rule, (name, text), request)));
            edited.append(name, new.as_ref().map_or(value, String::as_bytes));
        }
        *fields = edited;
    }
}

fn replace_in(
    replacement: &Replacement,
    (name, value): (&[u8], &str),
    request: &mut Request<'_>,
) -> Option<String> {
    let attribute = match replacement.subject {
        Replaced::Location if is(name, "location") => {
            return substitute(replacement, value, request);
        }
        Replaced::Location if is(name, "refresh") => {
            let (delay, url) = value.split_at(value.to_ascii_lowercase().find("url=")? + 4);
            return Some(format!("{delay}{}", substitute(replacement, url, request)?));
        }
        Replaced::CookieDomain if is(name, "set-cookie") => "domain",
        Replaced::CookiePath if is(name, "set-cookie") => "path",
        Replaced::Location | Replaced::CookieDomain | Replaced::CookiePath => return None,
    };
    let mut parts: Vec<String> = value.split(';').map(str::to_owned).collect();
    for part in &mut parts[1..] {
        if let Some((key, old)) = part.split_once('=')
            && key.trim().eq_ignore_ascii_case(attribute)
        {
            *part = format!("{key}={}", substitute(replacement, old.trim(), request)?);
        }
    }
    Some(parts.join(";"))
}

fn substitute(replacement: &Replacement, old: &str, request: &mut Request<'_>) -> Option<String> {
    let rest = match &replacement.from {
        Needle::Pattern(pattern) => {
            request.capture(pattern.groups(old).ok()??);
            ""
        }
        Needle::Text(from) if replacement.subject == Replaced::CookieDomain => {
            let (from, domain) = (from.expand(request), old.trim_start_matches('.'));
            let new = replacement.to.expand(request);
            let dot = if old.starts_with('.') { "." } else { "" };
            let is_same = from.trim_start_matches('.').eq_ignore_ascii_case(domain);
            return is_same.then(|| format!("{dot}{}", new.trim_start_matches('.')));
        }
        Needle::Text(from) => old.strip_prefix(&from.expand(request))?,
    };
    Some(replacement.to.expand(request) + rest)
}

/// Returns the gzip level for a response, or `None` if it is sent as it is.
pub(crate) fn compression_level(
    class: &Class,
    request: &Request<'_>,
    head: &mut ResponseHead,
) -> Option<u32> {
    let Compression { level, len_min, types } = class.compression.as_ref()?;
    if !matches!(head.status.as_u16(), 200 | 403 | 404)
        || head.fields.contains("content-encoding")
        || head.len.is_some_and(|len| len < *len_min)
        || !has_type(head, types)
    {
        return None;
    }
    if !head.fields.has_element("vary", "accept-encoding") {
        head.fields.append("Vary", "Accept-Encoding");
    }
    let accepts_gzip = request.head.fields.elements("accept-encoding").any(|element| {
        let text = String::from_utf8_lossy(element).to_ascii_lowercase().replace(' ', "");
        let weight = text.strip_prefix("gzip;q=").and_then(|weight| weight.parse::<f32>().ok());
        text == "gzip" || weight.is_some_and(|weight| weight > 0.0)
    });
    let is_possible =
        request.head.version != Version::HTTP_10 && head.has_body(&request.head.method);
    (accepts_gzip && is_possible).then_some(*level)
}

/// Makes a head describe its body after compression.
pub(crate) fn mark_compressed(head: &mut ResponseHead) {
    head.len = None;
    head.fields.append("Content-Encoding", "gzip");
    head.fields.remove("accept-ranges");
    if let Some(tag) = head.fields.get("etag").filter(|tag| tag.starts_with(b"\"")) {
        head.fields.set("ETag", [b"W/", tag].concat());
    }
}
