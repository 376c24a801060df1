//! The path of a request through the proxy, whichever version of HTTP it came with.
//!
//! A request is admitted, rate-limited, authenticated and forwarded, in that order. The futures of
//! rare steps are boxed, which keeps that of an ordinary request small and cheap to move.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use http::{Method, StatusCode};
use jiff::Timestamp;
use rand::RngExt as _;

use super::exchange::{Exchange, Record};
use super::hints::EarlyHints;
use super::logins::{Logins, Owner};
use super::response::{Body, Response};
use super::stats::Failure;
use super::upload::Upload;
use super::upstream::{self, Destination, Download, TimeLimit};
use super::worker::Worker;
use super::{auth, ext_auth, mirror};
use crate::message::head::{RequestHead, ResponseHead};
use crate::routing::backend::{Backend, Choice};
use crate::routing::decide::{self, Admitted};
use crate::routing::ext_auth::Decision;
use crate::routing::filters::{Filters, Step, change_request_headers};
use crate::routing::matched::Matched;
use crate::routing::policy::{Policy, Retries};
use crate::routing::rate::Exceeded;
use crate::routing::reply::Reply;
use crate::routing::request::{Request, with_query};
use crate::routing::route::Route;
use crate::routing::table::Table;
use crate::routing::{accel, forward, https, respond, select};

/// Produces the response to a request. `hints` gets those that precede it.
pub(super) async fn respond(
    exchange: &mut Exchange,
    body: Upload,
    hints: Option<&EarlyHints>,
) -> Response {
    exchange.upload = body.progress();
    let Exchange { client, head, random_id, started, record, .. } = exchange;
    // The request keeps one table to its end, however the routes change meanwhile.
    let compiled = client.worker.shared.live.compiled.load_full();
    let random_id = str::from_utf8(random_id).expect("it has only hexadecimal digits");
    let request = match head.method {
        Method::CONNECT => {
            Err(Reply::new(StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported"))
        }
        _ => Request::new(head, &client.peer, random_id, Timestamp::now()),
    };
    let request = match request {
        Ok(request) => request,
        Err(reply) => return refuse(&reply, record),
    };
    let mut redirected = None;
    let (worker, matched) = (&client.worker, Matched::default());
    let mut handler = Handler {
        worker,
        logins: &client.logins,
        request,
        matched,
        record,
        granted: None,
        decisions: Vec::new(),
        hints,
        now: *started,
    };
    let result = match handler.forward(&compiled.table, body).await {
        Ok((first, download)) if accel::is_asked(&first, &handler.matched) => {
            drop(download);
            Box::pin(handler.follow(&compiled.table, &first, &mut redirected)).await
        }
        result => result,
    };
    let result = match handler.error_page(&result) {
        Some(page) => match Box::pin(handler.fetch_error_page(page)).await {
            Ok((head, body)) => Ok((with_challenges(head, &result), body)),
            // The original error says more than the failure of its page would.
            Err(_) => result,
        },
        None => result,
    };
    (handler.request.elapsed, handler.request.endpoint) =
        (started.elapsed(), handler.record.endpoint);
    handler.finish(&compiled.table, result)
}

/// Returns the response to a request that cannot be routed.
pub(super) fn refuse(reply: &Reply, record: &mut Record) -> Response {
    record.set_reply(reply);
    let (head, text) = respond::generate(reply, None);
    Response { head, body: Body::Text(text.into()) }
}

/// A backend's response, or one that the proxy generates.
type Answer = Result<(ResponseHead, Download), Reply>;

/// The state of one request.
struct Handler<'a> {
    worker: &'a Rc<Worker>,
    logins: &'a Rc<Logins>,
    request: Request<'a>,
    matched: Matched<'a>,
    record: &'a mut Record,
    /// The response of the authentication service.
    granted: Option<ResponseHead>,
    /// Those of ExternalAuth filters.
    decisions: Vec<Decision>,
    hints: Option<&'a EarlyHints>,
    /// The time at which the last wait ended. It saves reading the clock at each step.
    now: Instant,
}

impl<'a> Handler<'a> {
    async fn forward(&mut self, table: &'a Table, mut body: Upload) -> Answer {
        let admitted = decide::admit(table, &mut self.request, &mut self.matched);
        // A refused request is logged with what it has matched.
        self.record.policy = self.matched.policy.cloned();
        self.record.is_health_check = self.matched.is_health_check;
        (self.record.client, self.record.is_https) = (self.request.client, self.request.is_https);
        let Admitted { route, needs_auth } = admitted?;
        let policy = &route.policy;
        // The limit comes first, so that it also protects the password check.
        self.limit_rate(policy)?;
        if needs_auth {
            let asker = (self.worker, self.owner());
            let (matched, request) = ((route, &self.matched), &mut self.request);
            Box::pin(auth::check(asker, matched, request, &mut self.granted)).await?;
            self.now = Instant::now();
        }
        let selected = select::select(route, &self.request, |bound| {
            self.worker.random.borrow_mut().random_range(0..bound)
        })?;
        let mut head =
            forward::to_backend((route, &self.matched), &self.request, self.granted.as_ref());
        let mut to = Destination {
            backend: selected.backend,
            choice: selected.choice,
            protocol: selected.protocol,
            tls: route.resources.backend_tls.as_ref(),
            tls_name: route
                .resources
                .backend_name
                .as_ref()
                .map(|name| name.expand(&self.request).into()),
            timeouts: policy.upstream.timeouts,
            retries: &policy.upstream.retries,
            limit: TimeLimit::default(),
            hints: self.hints,
            owner: Some(self.owner()),
        };
        if let Some((tls, name)) =
            route.resources.service.as_ref().and_then(|service| service.tls.as_ref())
        {
            (to.tls, to.tls_name) = (Some(tls), Some(Arc::clone(name)));
        }
        if let Some(standby) = route.standby(selected.backend) {
            forward::ask_for_error_page(&mut head, &self.request, StatusCode::SERVICE_UNAVAILABLE);
            to = default_destination(standby, policy);
        }
        self.record.service = Some(to.backend.name.clone()).filter(|name| !name.is_empty());
        // HTTP/2 has no connection-specific headers (RFC 9113 §8.2.2).
        let upgrade = forward::upgrade(self.request.head).filter(|_| !to.protocol.is_http2);

        body.allow(policy.body_max);
        // HTTP/1.0 has no chunked encoding, so the length must be known.
        let buffers = policy.upstream.buffers_requests || policy.upstream.is_http10;
        if buffers && !to.protocol.is_http2 && to.backend.is_usable() && body.gains_from_buffering()
        {
            Box::pin(self.buffer(&mut body)).await?;
        }

        let (mut response, download) = if let Some(filters) = route.filters() {
            let deadline = filters.timeouts.request.map(|limit| self.now + limit);
            to.limit = TimeLimit { deadline, per_attempt: filters.timeouts.backend_request };
            let mut filtered = Box::pin(self.send_filtered(filters, &to, (head, body), upgrade));
            upstream::within(deadline, filtered.as_mut()).await?
        } else {
            set_connection(
                &mut head,
                upgrade,
                policy.upstream.connection.filter(|_| !to.protocol.is_http2),
            );
            upstream::send(self.worker, &to, (&head, body), self.now).await?
        };
        self.record.endpoint = Some(download.endpoint.0);
        // After a switch, the client's bytes reach the backend without any check.
        if response.status == StatusCode::SWITCHING_PROTOCOLS {
            let unasked =
                || Reply::new(StatusCode::BAD_GATEWAY, "the backend switched protocols unasked");
            let asked = upgrade.ok_or_else(unasked)?;
            if !response.fields.contains("upgrade") {
                response.fields.append("Upgrade", asked);
            }
        }
        if selected.backend.is_usable()
            && let Some((name, session)) =
                select::session_header((route, &self.request), &selected, download.endpoint.1)
        {
            response.fields.append(name, session);
        }
        Ok((response, download))
    }

    fn owner(&self) -> Owner {
        Owner { logins: Rc::clone(self.logins), client: self.request.client }
    }

    /// Applies the filters of a Gateway API rule, and sends the request if they let it pass.
    async fn send_filtered(
        &mut self,
        filters: &Filters,
        to: &Destination<'_>,
        (mut head, mut body): (RequestHead, Upload),
        upgrade: Option<&[u8]>,
    ) -> Answer {
        for step in &filters.steps {
            match step {
                Step::Headers(changes) => {
                    change_request_headers(changes, &self.request, &mut head.fields);
                }
                Step::Auth(auth, service) => {
                    let check = ext_auth::check(
                        (self.worker, self.owner()),
                        (auth, service),
                        &self.request,
                        (&mut head, &mut body),
                    );
                    self.decisions.push(Box::pin(check).await?);
                    if let Some(Decision::Deny(denial, _)) = self.decisions.last() {
                        return Err(Reply::new(denial.status, "denied by the ExternalAuth filter"));
                    }
                    self.now = Instant::now();
                }
            }
        }
        filters.change_url(&self.request, &mut head)?;
        mirror::start(self.worker, filters, &head, &mut body);
        set_connection(&mut head, upgrade, None);
        upstream::send(self.worker, to, (&head, body), self.now).await
    }

    /// Routes the request again, as `X-Accel-Redirect` in `first` asks. `storage` holds its new head.
    async fn follow(
        &mut self,
        table: &'a Table,
        first: &ResponseHead,
        storage: &'a mut Option<RequestHead>,
    ) -> Answer {
        let Request { head, peer, random_id, arrived_at, .. } = self.request;
        let head = storage.insert(accel::request(head, first)?);
        self.request = Request::new(head, peer, random_id, arrived_at)?;
        self.request.is_redirected = true;
        (self.matched, self.granted, self.now) = (Matched::default(), None, Instant::now());
        let (mut last, download) = self.forward(table, Upload::default()).await?;
        // Following only one redirect rules out a loop.
        if accel::is_asked(&last, &self.matched) {
            return Err(Reply::new(StatusCode::BAD_GATEWAY, "a second X-Accel-Redirect"));
        }
        accel::keep_headers(&first.fields, &mut last.fields);
        Ok((last, download))
    }

    fn limit_rate(&mut self, policy: &Policy) -> Result<(), Reply> {
        // A request counts once, even if it is redirected internally.
        if self.record.rate_slot.is_some() {
            return Ok(());
        }
        let Some((limits, client)) = policy.access.rate_limits.as_ref().zip(self.request.client)
        else {
            return Ok(());
        };
        let slot = limits.admit(client, self.now).map_err(|exceeded| match exceeded {
            Exceeded::Rate => Reply::new(policy.class.limit_statuses[0], "rate limit"),
            Exceeded::Concurrency => {
                Reply::new(policy.class.limit_statuses[1], "limit-connections")
            }
        });
        self.record.rate_slot = Some(slot?);
        Ok(())
    }

    async fn buffer(&mut self, body: &mut Upload) -> Result<(), Reply> {
        if let Err(error) = body.buffer(self.worker.shared.disk.clone()).await? {
            self.worker.stats.fail(Failure::Buffering);
            self.record.reason =
                Some(format!("cannot buffer the body, so it is streamed: {error}").into());
        }
        self.now = Instant::now();
        Ok(())
    }

    /// Returns the route, the backend and the status, if an error page replaces this answer.
    fn error_page(&self, answer: &Answer) -> Option<(&'a Route, &'a Backend, StatusCode)> {
        let route = self.matched.route?;
        let (pages, backend) = (&route.policy.error_pages, route.resources.error_backend.as_ref()?);
        let status = match answer {
            Ok((head, _)) if !pages.spares_backend => head.status,
            Err(reply) if reply.text.is_none() => reply.status,
            Ok(_) | Err(_) => return None,
        };
        pages.statuses.contains(&status.as_u16()).then_some((route, backend, status))
    }

    async fn fetch_error_page(
        &mut self,
        (route, backend, status): (&Route, &Backend, StatusCode),
    ) -> Answer {
        let mut head = forward::to_backend((route, &self.matched), &self.request, None);
        forward::ask_for_error_page(&mut head, &self.request, status);
        head.target = with_query("/", self.request.target.split_once('?').map(|(_, query)| query));
        let to = default_destination(backend, &route.policy);
        let answer =
            upstream::send(self.worker, &to, (&head, Upload::default()), Instant::now()).await?;
        if answer.0.status.is_informational() {
            return Err(Reply::new(StatusCode::BAD_GATEWAY, "the error page is no final response"));
        }
        self.record.reason =
            Some(format!("custom-http-errors replaced status {}", status.as_u16()).into());
        Ok(answer)
    }

    fn generate(&mut self, reply: &Reply) -> (ResponseHead, Body) {
        self.record.set_reply(reply);
        let (head, text) = respond::generate(reply, Some((&self.request, &self.matched)));
        (head, Body::Text(text.into()))
    }

    /// Applies the route's response headers and compression, to generated responses too.
    fn finish(mut self, table: &Table, answer: Answer) -> Response {
        let mut is_from_backend = answer.is_ok();
        let (mut head, mut body) = match answer {
            Ok((head, download)) => (head, Body::Backend(download)),
            Err(reply) => self.generate(&reply),
        };
        for decision in self.decisions.drain(..) {
            match decision {
                Decision::Allow(added) => {
                    added.iter().for_each(|(name, value)| head.fields.append(name, value));
                }
                Decision::Deny(denial, text) => (head, body) = (denial, Body::Text(text)),
            }
        }
        let context = (&self.request, &self.matched);
        if let Some(redirect) = https::instead_of_challenge(table, context, &head) {
            (head, body) = self.generate(&redirect);
            is_from_backend = false;
        }
        self.record.status = head.status.as_u16();
        respond::edit(&mut head, (&mut self.request, &self.matched), is_from_backend);
        let Some(Route { policy, .. }) = self.matched.route else { return Response { head, body } };
        // The authentication service may have renewed the session's cookie.
        if let Some((auth, granted)) = policy.access.external.as_ref().zip(self.granted.as_ref())
            && (auth.always_sets_cookies || respond::SUCCESSFUL.contains(&head.status.as_u16()))
        {
            granted
                .fields
                .get_all("set-cookie")
                .for_each(|cookie| head.fields.append("Set-Cookie", cookie));
        }
        if let Some(level) = respond::compression_level(&policy.class, &self.request, &mut head)
            && body.compress(level, &self.worker.encoders)
        {
            respond::mark_compressed(&mut head);
        }
        Response { head, body }
    }
}

/// Copies `WWW-Authenticate` to an error page. Without it, a browser would not ask for a password.
fn with_challenges(mut page: ResponseHead, replaced: &Answer) -> ResponseHead {
    const NAME: &str = "WWW-Authenticate";
    match replaced {
        Ok((head, _)) => {
            head.fields.get_all(NAME).for_each(|value| page.fields.append(NAME, value));
        }
        Err(reply) => {
            let challenges = reply.headers.iter().filter(|(name, _)| *name == NAME);
            challenges.for_each(|(_, value)| page.fields.append(NAME, value));
        }
    }
    page
}

/// Returns the destination for a backend that the route's own settings are not meant for.
fn default_destination<'a>(backend: &'a Backend, policy: &Policy) -> Destination<'a> {
    Destination {
        backend,
        choice: Choice::RoundRobin,
        protocol: backend.protocol,
        tls: None,
        tls_name: None,
        timeouts: policy.upstream.timeouts,
        retries: const { &Retries::DEFAULT },
        limit: TimeLimit::default(),
        hints: None,
        owner: None,
    }
}

fn set_connection(head: &mut RequestHead, upgrade: Option<&[u8]>, option: Option<&str>) {
    if let Some(protocol) = upgrade {
        head.fields.append("Upgrade", protocol);
        head.fields.append("Connection", "upgrade");
    } else if let Some(option) = option {
        head.fields.append("Connection", option);
    }
}
