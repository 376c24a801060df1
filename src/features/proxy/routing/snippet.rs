//! The typed form of nginx directives, and its evaluation.

use std::sync::Arc;

use http::StatusCode;

use super::access::Rule;
use super::path;
use super::pattern::{Groups, Pattern};
use super::reply::Reply;
use super::request::{Request, split_query, with_query};
use super::template::Template;
use crate::message::fields::{self, Fields};

/// The directives of a `server` or `location` block.
#[derive(Debug, Default)]
pub(crate) struct Block {
    /// The directives of nginx's rewrite module, in order.
    pub(crate) steps: Vec<Step>,
    pub(crate) edits: Edits,
    pub(crate) rules: Vec<Rule>,
    pub(crate) locations: Vec<Location>,
    /// The variables to set from the response of the authentication service.
    pub(crate) after_auth: Vec<(String, Template)>,
    /// Why all requests are rejected.
    pub(crate) fault: Option<Arc<str>>,
}

impl Block {
    /// Whether it may keep a client from a path.
    pub(super) fn may_reject(&self) -> bool {
        self.fault.is_some()
            || self.edits.is_internal
            || !self.rules.is_empty()
            || self.checks_identity()
            || self.steps.iter().any(Step::may_reject)
            || self.locations.iter().any(|location| location.block.may_reject())
    }

    pub(super) fn checks_identity(&self) -> bool {
        let is_check =
            |step: &Step| matches!(step, Step::If(Condition { topic: Topic::Identity, .. }, ..));
        self.steps.iter().any(is_check)
    }
}

#[derive(Debug)]
pub(crate) enum Step {
    Set(String, Template),
    Rewrite(Pattern, Template, Flag),
    /// A status with a location or a body.
    Return(StatusCode, Option<Template>),
    If(Condition, Vec<Self>, Box<Edits>),
    Break,
}

impl Step {
    fn may_reject(&self) -> bool {
        match self {
            Self::Return(status, _) => is_error(*status),
            Self::If(_, steps, _) => steps.iter().any(Self::may_reject),
            Self::Set(..) | Self::Rewrite(..) | Self::Break => false,
        }
    }

    /// Whether it can contribute to a rejection, and cannot preempt one.
    fn only_restricts(&self) -> bool {
        matches!(self, Self::Set(..)) || self.may_reject()
    }
}

pub(super) fn is_error(status: StatusCode) -> bool {
    status.is_client_error() || status.is_server_error()
}

/// What follows a successful `rewrite`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flag {
    /// The next step runs.
    Continue,
    /// The new path is routed.
    Last,
    /// The request stays on its route.
    Break,
    Redirect(StatusCode),
}

#[derive(Debug)]
pub(crate) struct Condition {
    pub(crate) subject: Template,
    pub(crate) topic: Topic,
    pub(crate) test: Test,
    pub(crate) is_negated: bool,
}

/// What the subject of a condition describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topic {
    Path,
    /// The client's address or credentials. A redirect that depends on them may lead to a login.
    Identity,
    Other,
}

#[derive(Debug)]
pub(crate) enum Test {
    /// The subject is neither empty nor `0`.
    IsSet,
    Equals(Template),
    Matches(Pattern),
}

#[derive(Debug)]
pub(crate) struct Location {
    pub(crate) selector: Selector,
    pub(crate) block: Block,
}

#[derive(Debug)]
pub(crate) enum Selector {
    Exact(String),
    /// A prefix, and whether it takes precedence over patterns.
    Prefix(String, bool),
    Pattern(Pattern),
}

/// Changes to headers.
#[derive(Debug, Default)]
pub(crate) struct Edits {
    /// For the backend and the authentication service.
    pub(crate) input: Vec<Edit>,
    /// For the backend.
    pub(crate) request: Vec<Edit>,
    /// The backend's response headers that are removed.
    pub(crate) hidden: Vec<String>,
    /// Replace headers of every response.
    pub(crate) set: Vec<Edit>,
    /// Add headers, unless a more specific block adds any.
    pub(crate) added: Vec<Edit>,
    /// The media type of the text in a `return`.
    pub(crate) default_type: Option<String>,
    /// Whether `X-Accel-Redirect` is an ordinary header.
    pub(crate) ignores_internal_redirects: bool,
    /// Whether only `X-Accel-Redirect` may lead here.
    pub(crate) is_internal: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Edit {
    /// To remove headers, it may end with `*`.
    pub(crate) name: String,
    /// An empty value removes the header.
    pub(crate) value: Template,
    pub(crate) appends: bool,
    /// The statuses and media types of the responses that it applies to. Empty means all.
    pub(crate) statuses: Vec<u16>,
    pub(crate) types: Vec<String>,
}

impl Edit {
    pub(crate) fn new(name: &str, value: Template) -> Self {
        Self { name: name.to_owned(), value, ..Self::default() }
    }

    /// Applies the edit, given its expanded value.
    pub(super) fn apply(&self, value: &str, fields: &mut Fields) {
        match self.name.strip_suffix('*') {
            Some(start) => return fields.retain(|name| !fields::starts_with(name, start)),
            None if self.appends => {}
            None => fields.remove(&self.name),
        }
        if !value.trim_ascii().is_empty() {
            fields.append(&self.name, value.trim_ascii());
        }
    }
}

/// How a list of steps has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    /// All steps ran.
    Continue { reroutes: bool },
    /// The remaining steps of the block were skipped.
    Stop { reroutes: bool },
}

/// Runs steps. `chosen` gets the header edits of the last `if` block that applied.
pub(crate) fn run<'s>(
    steps: &'s [Step],
    request: &mut Request<'_>,
    chosen: &mut Option<&'s Edits>,
) -> Result<Flow, Reply> {
    let mut reroutes = false;
    for step in steps {
        match step {
            Step::Set(name, value) => request.set_variable(name, value.expand(request)),
            Step::Break => return Ok(Flow::Stop { reroutes: false }),
            Step::Return(status, text) => {
                return Err(reply(*status, text.as_ref(), request).by_snippet());
            }
            Step::Rewrite(pattern, target, flag) => {
                if !matches_path(pattern, request)? {
                    continue;
                }
                let target = target.expand_target(request);
                match *flag {
                    Flag::Redirect(status) => {
                        return Err(redirect(status, &target, request).by_snippet());
                    }
                    Flag::Continue => reroutes = true,
                    Flag::Last | Flag::Break => {}
                }
                rewrite(&target, request)?;
                if *flag != Flag::Continue {
                    return Ok(Flow::Stop { reroutes: *flag == Flag::Last });
                }
            }
            Step::If(condition, steps, edits) => {
                let is_loose = request.is_reading && steps.iter().all(Step::only_restricts);
                if !(condition.holds(request)? || (is_loose && condition.holds_loosely(request)?)) {
                    continue;
                }

                *chosen = Some(edits);
                match run(steps, request, chosen)? {
                    Flow::Continue { reroutes: inner } => reroutes |= inner,
                    stop @ Flow::Stop { .. } => return Ok(stop),
                }
            }
        }
    }
    Ok(Flow::Continue { reroutes })
}

impl Condition {
    fn holds(&self, request: &mut Request<'_>) -> Result<bool, Reply> {
        let subject = self.subject.expand(request);
        let is_true = match &self.test {
            Test::IsSet => !matches!(subject.as_str(), "" | "0"),
            Test::Equals(expected) => subject == expected.expand(request),
            Test::Matches(pattern) => {
                pattern.groups(&subject)?.map(|groups| request.capture(groups)).is_some()
            }
        };
        Ok(is_true != self.is_negated)
    }

    /// Whether it names the request's path in another letter case, or without its final slash.
    fn holds_loosely(&self, request: &Request<'_>) -> Result<bool, Reply> {
        if self.topic != Topic::Path || self.is_negated {
            return Ok(false);
        }

        let subject = self.subject.expand(request);
        let (path, query) = split_query(&subject);
        let bare = with_query(without_final_slash(path), query);
        match &self.test {
            Test::IsSet => Ok(false),
            Test::Equals(expected) => {
                let expected = expected.expand(request);
                Ok(subject.eq_ignore_ascii_case(&expected) || bare.eq_ignore_ascii_case(&expected))
            }
            Test::Matches(pattern) => Ok(pattern.is_match_ignoring_case(&subject)?
                || pattern.is_match_ignoring_case(&bare)?),
        }
    }
}

impl Selector {
    /// Whether it names `path` in any letter case, or without its final slash.
    fn matches_loosely(&self, path: &str) -> Result<bool, Reply> {
        let bare = without_final_slash(path);
        Ok(match self {
            Self::Exact(exact) => {
                path.eq_ignore_ascii_case(exact) || bare.eq_ignore_ascii_case(exact)
            }
            Self::Prefix(prefix, _) => {
                path.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
            }
            Self::Pattern(pattern) => {
                pattern.is_match_ignoring_case(path)? || pattern.is_match_ignoring_case(bare)?
            }
        })
    }
}

fn without_final_slash(path: &str) -> &str {
    path.strip_suffix('/').filter(|bare| !bare.is_empty()).unwrap_or(path)
}

fn reply(status: StatusCode, text: Option<&Template>, request: &Request<'_>) -> Reply {
    const REASON: &str = "return in a snippet";
    match text {
        Some(location) if matches!(status.as_u16(), 301..=303 | 307 | 308) => {
            Reply::redirect(status, location.expand(request), REASON)
        }
        _ => Reply {
            text: text.map(|text| text.expand_text(request, None).into()),
            ..Reply::new(status, REASON)
        },
    }
}

/// Matches a pattern against the decoded path, and captures its groups. They keep escapes such as
/// `%24` if the pattern divides the path with those in the same way.
pub(super) fn matches_path(pattern: &Pattern, request: &mut Request<'_>) -> Result<bool, Reply> {
    let uri = path::uri(&request.path);
    let Some(groups) = pattern.groups(&uri)? else { return Ok(false) };
    let escaped = if uri == request.path { None } else { pattern.groups(&request.path)? };
    let is_same = |escaped: &Groups| {
        let decoded = escaped.numbered.iter().map(|group| path::uri(group));
        decoded.eq(groups.numbered.iter().map(String::as_str))
    };
    request.capture(escaped.filter(is_same).unwrap_or(groups));
    Ok(true)
}

/// Applies `more_set_input_headers` and `more_clear_input_headers`, which variables then reflect.
pub(super) fn edit_input<'e>(all: impl Iterator<Item = &'e Edits>, request: &mut Request<'_>) {
    for edit in all.flat_map(|edits| &edits.input) {
        let value = edit.value.expand(request);
        edit.apply(&value, request.edited.get_or_insert_with(|| request.head.fields.clone()));
    }
}

/// Returns the path and query of a rewrite. The request's query is added, unless `target` ends with
/// a question mark.
fn with_own_query<'t>(target: &'t str, request: &Request<'_>) -> (&'t str, Option<String>) {
    let (path, own) = split_query(target.strip_suffix('?').unwrap_or(target));
    let kept = request.query.as_deref().filter(|query| !query.is_empty() && !target.ends_with('?'));
    let query = match (own, kept) {
        (Some(own), Some(kept)) => Some(format!("{own}&{kept}")),
        _ => own.or(kept).map(str::to_owned),
    };
    (path, query)
}

pub(super) fn redirect(status: StatusCode, target: &str, request: &Request<'_>) -> Reply {
    let (path, query) = with_own_query(target, request);
    Reply::redirect(status, with_query(path, query.as_deref()), "rewrite to a URL")
}

/// Replaces the request's path.
pub(super) fn rewrite(target: &str, request: &mut Request<'_>) -> Result<(), Reply> {
    let (path, query) = with_own_query(target, request);
    // `/static../secret` under the pattern `/static(.*)` must not escape from the target.
    if path::leaves_its_directory(path) {
        return Err(Reply::bad_request("the rewritten path contains `..`"));
    }
    request.path = format!("{}{path}", if path.starts_with('/') { "" } else { "/" }).into();
    (request.query, request.is_rewritten) = (query.map(Into::into), true);
    Ok(())
}

/// The route that competes with `location` blocks for a path.
#[derive(Debug, Clone, Copy)]
pub(super) enum Rival {
    Exact,
    /// A prefix of this length.
    Prefix(usize),
}

/// Returns the block that nginx would choose for `key`, unless that is the rival.
pub(super) fn find_location<'b>(
    locations: impl Iterator<Item = &'b Location> + Clone,
    (key, rival): (&str, Rival),
    request: &mut Request<'_>,
) -> Result<Option<&'b Block>, Reply> {
    if locations.clone().next().is_none() {
        return Ok(None);
    } else if path::leaves_its_directory(key) {
        return Err(Reply::bad_request("invalid path"));
    }
    let (key, mut longest) = (&*path::uri(key), None);
    let is_reading = request.is_reading;
    let matches_loosely = |location: &Location| -> Result<bool, Reply> {
        Ok(is_reading && location.block.may_reject() && location.selector.matches_loosely(key)?)
    };

    for location in locations.clone() {
        match (&location.selector, rival) {
            (Selector::Exact(path), _) if path == key || matches_loosely(location)? => {
                return Ok(Some(&location.block));
            }
            (Selector::Prefix(prefix, is_final), Rival::Prefix(rival_len))
                if (key.starts_with(prefix) || matches_loosely(location)?)
                    && prefix.len() >= longest.map_or(rival_len, |(len, _, _)| len + 1) =>
            {
                longest = Some((prefix.len(), *is_final, &location.block));
            }
            _ => {}
        }
    }
    if matches!(rival, Rival::Prefix(_)) && longest.is_none_or(|(_, is_final, _)| !is_final) {
        for location in locations {
            let Selector::Pattern(pattern) = &location.selector else { continue };
            if let Some(groups) = pattern.groups(key)? {
                request.capture(groups);
                return Ok(Some(&location.block));
            } else if matches_loosely(location)? {
                return Ok(Some(&location.block));
            }
        }
    }
    Ok(longest.map(|(_, _, block)| block))
}
