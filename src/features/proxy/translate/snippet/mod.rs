//! Translation of nginx snippets into typed [`Block`]s. Nothing in a snippet is ever executed.
//!
//! A directive that is not understood might protect its block, so that block is closed.

mod headers;
mod syntax;

use std::time::Duration;

use http::StatusCode;

use self::syntax::Directive;
use super::known::{Support, is_in};
use super::reader::Reader;
use super::values;
use crate::routing::accel;
use crate::routing::access::Rule;
use crate::routing::pattern::Pattern;
use crate::routing::policy::{Replaced, Replacement};
use crate::routing::snippet::{
    Block, Condition, Edits, Flag, Location, Selector, Step, Test, Topic,
};
use crate::routing::template::{self, Template};

/// Maximum number of directives that are named in the finding for one snippet.
const REMARKS_MAX: usize = 10;

/// The directives that only tune nginx.
const TUNING: &str = "access_log aio aio_write brotli brotli_* chunked_transfer_encoding \
    client_body_buffer_size client_body_in_* client_body_temp_path client_body_timeout \
    client_header_buffer_size client_header_timeout error_log grpc_buffer_size grpc_socket_keepalive \
    gunzip gzip gzip_* http2_* if_modified_since \
    keepalive_* large_client_header_buffers lingering_* log_* map_hash_* \
    open_file_cache open_file_cache_* output_buffers port_in_redirect postpone_output proxy_buffer_size \
    proxy_buffering proxy_buffers proxy_busy_buffers_size proxy_cache_* proxy_headers_hash_* \
    proxy_http_version proxy_max_temp_file_size proxy_no_cache proxy_pass_header \
    proxy_socket_keepalive proxy_ssl_session_reuse proxy_temp_* reset_timedout_connection resolver \
    resolver_timeout rewrite_log send_timeout sendfile server_name_in_redirect server_names_hash_* \
    server_tokens ssl_buffer_size ssl_session_* tcp_nodelay tcp_nopush uninitialized_variable_warn \
    variables_hash_*";

/// The directives that change behavior but protect nothing, so that a route works without them.
const HARMLESS: &str = "absolute_redirect charset error_page etag expires ignore_invalid_headers \
    limit_rate limit_rate_after mirror mirror_request_body opentelemetry opentelemetry_* opentracing \
    opentracing_* proxy_cookie_flags proxy_ignore_* proxy_intercept_errors \
    proxy_next_upstream proxy_next_upstream_* ssl_stapling ssl_stapling_* sub_filter sub_filter_* \
    proxy_ssl_ciphers proxy_ssl_protocols underscores_in_headers";

/// The directives that change nothing with the argument `off`.
const OFF_BY_DEFAULT: &str = "auth_basic auth_request autoindex grpc_ssl_verify modsecurity proxy_cache proxy_ssl_verify \
    ssl_early_data ssl_reject_handshake ssl_verify_client";

/// The directives of the `http` block that only define something for others to use.
const DEFINITIONS: &str = "geo limit_conn_zone limit_req_zone lua_shared_dict map server upstream";

/// Where a snippet is inserted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Context {
    /// Around all hosts.
    Http,
    Server,
    /// The `location` of a route.
    Route,
    /// The `location` of the request to an authentication service.
    Auth,
    /// A `location` in a snippet.
    Location,
    /// An `if` in a `location`.
    If,
    /// An `if` in a `server`.
    ServerIf,
}

/// What a route's snippet sets that annotations can set too.
#[derive(Debug, Default)]
pub(super) struct Overrides {
    pub(super) body_max: Option<u64>,
    /// For connecting, sending and reading.
    pub(super) timeouts: [Option<Duration>; 3],
    pub(super) satisfy_any: Option<bool>,
    pub(super) buffers_requests: Option<bool>,
    pub(super) replacements: Vec<Replacement>,
    pub(super) tls_name: Option<Template>,
    pub(super) sends_tls_name: Option<bool>,
}

/// Adds the directives of the snippet `name` to `block`, and records what became of them. Returns
/// whether there is such a snippet.
pub(super) fn read(
    reader: &mut Reader<'_>,
    (name, context): (&str, Context),
    (block, overrides): (&mut Block, &mut Overrides),
) -> bool {
    let Some(text) = reader.text(name) else { return false };
    let (variables, problems, notes) = (reader.variables, Vec::new(), Vec::new());
    let mut translator = Translator { variables, overrides, problems, notes };
    let closes = match syntax::parse(text) {
        Ok(directives) => translator.fill(block, &directives, context).is_some(),
        Err(error) => {
            translator.problems.push(error);
            true
        }
    };
    let summary = |all: &[String]| all[..all.len().min(REMARKS_MAX)].join("; ");
    if translator.problems.is_empty() {
        reader.accept(name, &summary(&translator.notes));
    } else {
        reader.set(name, (Support::Rejected, &summary(&translator.problems)), closes);
    }
    true
}

struct Translator<'a> {
    variables: &'a [String],
    overrides: &'a mut Overrides,
    /// The directives that are not translated, each with its line.
    problems: Vec<String>,
    /// The directives that have no effect, although they look as if they had.
    notes: Vec<String>,
}

impl Translator<'_> {
    /// Translates directives, and returns the first problem that closes their block.
    fn fill(
        &mut self,
        block: &mut Block,
        directives: &[Directive],
        context: Context,
    ) -> Option<String> {
        let mut fault = None;
        for directive in directives {
            let Directive { line, name, .. } = directive;
            let problem = |why: &str| format!("line {line}: {name:.64} {why}");
            if is_in(TUNING, name)
                || (is_in(OFF_BY_DEFAULT, name) && directive.arguments == ["off"])
            {
                continue;
            } else if name == "ssl_protocols"
                && directive.arguments.iter().any(|argument| argument == "TLSv1.2")
            {
                self.notes
                    .push(format!("line {line}: the host accepts the TLS versions of its class"));
                continue;
            } else if name == "proxy_cache" {
                self.notes.push(format!("line {line}: responses are not cached"));
                continue;
            } else if name == "proxy_ignore_headers" {
                // The others concern the cache and buffering.
                let is_named = |header: &String| header.eq_ignore_ascii_case(accel::HEADER);
                block.edits.ignores_internal_redirects |= directive.arguments.iter().any(is_named);
                continue;
            } else if is_in(HARMLESS, name)
                || (context == Context::Http && is_in(DEFINITIONS, name))
            {
                self.problems.push(problem("is ignored"));
                continue;
            }
            let result = match &directive.block {
                Some(inner) => self.add_block(block, (directive, inner), context),
                None => self.add(block, directive, context).map(|()| None),
            };
            let closing = result.unwrap_or_else(|why| {
                let effect =
                    if context == Context::Location { ", so its location returns 503" } else { "" };
                self.problems.push(problem(&format!("{why}{effect}")));
                Some(problem(&why))
            });
            fault = fault.or(closing);
        }
        fault
    }

    /// Adds an `if` or a `location`. Returns the problem within it that closes `block` too.
    fn add_block(
        &mut self,
        block: &mut Block,
        (directive, directives): (&Directive, &[Directive]),
        context: Context,
    ) -> Result<Option<String>, String> {
        let mut inner = Block::default();
        match (directive.name.as_str(), context) {
            ("if", Context::Server | Context::Route | Context::Location | Context::Auth) => {
                let condition = self.condition(&directive.arguments)?;
                let context =
                    if context == Context::Server { Context::ServerIf } else { Context::If };
                let fault = self.fill(&mut inner, directives, context);
                block.steps.push(Step::If(condition, inner.steps, Box::new(inner.edits)));
                Ok(fault)
            }
            ("limit_except", Context::Route | Context::Location) => {
                if !matches!(directives, [only] if only.name == "deny" && only.arguments == ["all"])
                {
                    return Err("is available only with `deny all`".into());
                }
                let methods = directive
                    .arguments
                    .iter()
                    .map(|method| fancy_regex::escape(method).replace("GET", "GET|HEAD"));
                let pattern =
                    Pattern::new(&format!("^({})$", methods.collect::<Vec<_>>().join("|")), true)
                        .map_err(invalid)?;
                let condition = Condition {
                    subject: self.template("$request_method")?,
                    topic: Topic::Other,
                    test: Test::Matches(pattern),
                    is_negated: true,
                };
                let denial = vec![Step::Return(StatusCode::FORBIDDEN, None)];
                block.steps.insert(0, Step::If(condition, denial, Box::default()));
                Ok(None)
            }
            ("location", Context::Server | Context::Route | Context::Location) => {
                // Only directives that are not available can refer to a named location.
                if let Some(selector) = selector(&directive.arguments)? {
                    let fault = self.fill(&mut inner, directives, Context::Location);
                    inner.fault = fault.map(|fault| format!("snippet: {fault}").into());
                    block.locations.push(Location { selector, block: inner });
                }
                Ok(None)
            }
            _ => Err(UNAVAILABLE.into()),
        }
    }

    fn add(
        &mut self,
        block: &mut Block,
        directive: &Directive,
        context: Context,
    ) -> Result<(), String> {
        let arguments: Vec<&str> = directive.arguments.iter().map(String::as_str).collect();
        let is_if = matches!(context, Context::If | Context::ServerIf);
        match (directive.name.as_str(), &arguments[..]) {
            ("break", []) => block.steps.push(Step::Break),
            ("internal", []) if matches!(context, Context::Route | Context::Location) => {
                block.edits.is_internal = true;
            }
            // ingress-nginx sets these again after the snippet.
            ("set", ["$best_http_host" | "$pass_access_scheme" | "$pass_port", _]) => {}
            ("set", [name, value]) => {
                block.steps.push(Step::Set(own_name(name)?, self.template(value)?));
            }
            ("auth_request_set", [name, value]) if context == Context::Route => {
                block.after_auth.push((own_name(name)?, self.template(value)?));
            }
            ("return", [first, rest @ ..]) if rest.len() < 2 => {
                block.steps.push(self.reply(first, rest.first().copied())?);
            }
            ("rewrite", [pattern, target, flag @ ..]) if flag.len() < 2 => {
                let flag = rewrite_flag(target, flag.first().copied())?;
                let pattern = Pattern::new(pattern, false).map_err(invalid)?;
                block.steps.push(Step::Rewrite(pattern, self.template(target)?, flag));
            }
            (name @ ("allow" | "deny"), [range]) if !is_if && context != Context::Auth => {
                let range =
                    (*range != "all").then(|| values::range(range)).transpose().map_err(invalid)?;
                block.rules.push(Rule { range, allows: name == "allow" });
            }
            ("internal", []) if context == Context::Location => {
                block.steps.insert(0, Step::Return(StatusCode::NOT_FOUND, None));
            }
            ("proxy_pass_request_body" | "proxy_pass_request_headers", ["on"]) => {}
            ("satisfy", [mode @ ("any" | "all")]) if context == Context::Route => {
                self.overrides.satisfy_any = Some(*mode == "any");
            }
            ("satisfy", ["all"]) => {}
            ("default_type", [name]) if !is_if => {
                block.edits.default_type = Some(values::header_text(name).map_err(invalid)?);
            }
            (name, arguments) => {
                let mut unused = Edits::default();
                let is_overridden = matches!(context, Context::Http | Context::Server)
                    && matches!(name, "proxy_set_header" | "grpc_set_header");
                let edits = if is_overridden { &mut unused } else { &mut block.edits };
                let is_header = context != Context::ServerIf
                    && headers::add(edits, (name, arguments), self.variables).map_err(invalid)?;
                let is_setting =
                    !is_header && self.add_setting((name, arguments), context).map_err(invalid)?;
                if is_overridden
                    || (is_setting && matches!(context, Context::Http | Context::Server))
                {
                    let line = directive.line;
                    self.notes.push(format!(
                        "line {line}: each route overrides {name}, as in ingress-nginx"
                    ));
                } else if !is_header && !is_setting {
                    return Err(UNAVAILABLE.into());
                }
            }
        }
        Ok(())
    }

    /// Reads a directive that has an annotation. Returns `false` for any other.
    fn add_setting(
        &mut self,
        (name, arguments): (&str, &[&str]),
        context: Context,
    ) -> Result<bool, String> {
        let mut unused = Overrides::default();
        let overrides = if context == Context::Route { &mut *self.overrides } else { &mut unused };
        let name =
            name.strip_prefix("grpc_").or_else(|| name.strip_prefix("proxy_")).unwrap_or(name);
        let subject = match (name, arguments) {
            ("redirect", [_, _]) => Some(Replaced::Location),
            ("cookie_domain", [_, _]) => Some(Replaced::CookieDomain),
            ("cookie_path", [_, _]) => Some(Replaced::CookiePath),
            _ => None,
        };
        match (name, arguments, subject) {
            (_, [from, to], Some(subject)) => {
                overrides.replacements.push(values::replacement(
                    subject,
                    (from, to),
                    self.variables,
                )?);
            }
            ("redirect" | "cookie_domain" | "cookie_path", ["off"], _) => {}
            ("client_max_body_size", [size], _) => overrides.body_max = Some(values::size(size)?),
            ("connect_timeout", [time], _) => overrides.timeouts[0] = Some(values::time(time)?),
            ("send_timeout", [time], _) => overrides.timeouts[1] = Some(values::time(time)?),
            ("read_timeout", [time], _) => overrides.timeouts[2] = Some(values::time(time)?),
            ("request_buffering", [state], _) => {
                overrides.buffers_requests = Some(values::switch(state)?);
            }
            ("ssl_name", [name], _) => {
                overrides.tls_name = Some(values::server_name(name, self.variables)?);
            }
            ("ssl_server_name", [state], _) => {
                overrides.sends_tls_name = Some(values::switch(state)?);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn template(&self, text: &str) -> Result<Template, String> {
        Template::parse(text, self.variables).map_err(invalid)
    }

    fn reply(&self, first: &str, text: Option<&str>) -> Result<Step, String> {
        if text.is_none() && Template::starts_with_scheme(first) {
            return Ok(Step::Return(StatusCode::FOUND, Some(self.template(first)?)));
        }
        let status = values::status(first, 200..=599).map_err(invalid)?;
        Ok(Step::Return(status, text.map(|text| self.template(text)).transpose()?))
    }

    fn condition(&self, arguments: &[String]) -> Result<Condition, String> {
        let mut words: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let malformed = || invalid("expected a condition in parentheses".into());
        let first = words.first_mut().ok_or_else(malformed)?;
        *first = first.strip_prefix('(').ok_or_else(malformed)?;
        words.drain(..usize::from(words[0].is_empty()));
        match words.pop().and_then(|last| last.strip_suffix(')')).ok_or_else(malformed)? {
            "" => {}
            last => words.push(last),
        }
        let (operator, test) = match words[..] {
            [subject, ..] if !subject.starts_with('$') => {
                return Err(format!("with {subject:.64} {UNAVAILABLE}"));
            }
            [_] => ("", Test::IsSet),
            [_, operator @ ("=" | "!="), value] => (operator, Test::Equals(self.template(value)?)),
            [_, operator @ ("~" | "~*" | "!~" | "!~*"), pattern] => (
                operator,
                Test::Matches(Pattern::new(pattern, operator.ends_with('*')).map_err(invalid)?),
            ),
            _ => return Err(malformed()),
        };
        Ok(Condition {
            subject: self.template(words[0])?,
            topic: topic(words[0]),
            test,
            is_negated: operator.starts_with('!'),
        })
    }
}

const UNAVAILABLE: &str = "is not available";

fn invalid(why: String) -> String {
    format!("is invalid: {why}")
}

/// Returns the name of a variable that a snippet may set.
fn own_name(variable: &str) -> Result<String, String> {
    let name = variable.strip_prefix('$').unwrap_or_default().to_ascii_lowercase();
    // ingress-nginx steers requests through variables such as these.
    let is_reserved =
        (name != "args" && Template::is_built_in(&name)) || name.starts_with("proxy_alternative");
    if name.is_empty() || template::name_len(&name) < name.len() || is_reserved {
        return Err(format!("of {variable:.64} {UNAVAILABLE}"));
    }
    Ok(name)
}

fn topic(variable: &str) -> Topic {
    const PATH: &str = "document_uri request request_uri uri";
    const IDENTITY: &str = "cookie_* http_authorization http_cookie remote_addr ssl_client_*";

    let name = variable.trim_matches(['$', '{', '}']).to_ascii_lowercase();
    if is_in(PATH, &name) {
        Topic::Path
    } else if is_in(IDENTITY, &name) {
        Topic::Identity
    } else {
        Topic::Other
    }
}

fn rewrite_flag(target: &str, flag: Option<&str>) -> Result<Flag, String> {
    Ok(match flag {
        Some("permanent") => Flag::Redirect(StatusCode::MOVED_PERMANENTLY),
        Some("redirect") => Flag::Redirect(StatusCode::FOUND),
        None | Some("last" | "break") if Template::starts_with_scheme(target) => {
            Flag::Redirect(StatusCode::FOUND)
        }
        Some("last") => Flag::Last,
        Some("break") => Flag::Break,
        None => Flag::Continue,
        Some(_) => return Err(invalid("expected last, break, redirect or permanent".into())),
    })
}

/// Returns `None` for a named location.
fn selector(arguments: &[String]) -> Result<Option<Selector>, String> {
    let (modifier, path) = match arguments {
        [modifier, path] => (modifier.as_str(), path.as_str()),
        [word] => {
            let modifier = ["=", "~*", "~", "@"].into_iter().find(|start| word.starts_with(start));
            word.split_at(modifier.map_or(0, str::len))
        }
        _ => return Err(invalid("expected a path".into())),
    };
    Ok(Some(match modifier {
        "@" => return Ok(None),
        "=" => Selector::Exact(path.to_owned()),
        "" | "^~" => Selector::Prefix(path.to_owned(), modifier == "^~"),
        "~" | "~*" => Selector::Pattern(Pattern::new(path, modifier == "~*").map_err(invalid)?),
        _ => return Err(invalid("expected =, ^~, ~ or ~*".into())),
    }))
}
