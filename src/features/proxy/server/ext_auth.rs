//! The query of an ExternalAuth filter.

use std::future::poll_fn;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use objects::cluster::gateway::ExternalAuth;

use super::auth::failure;
use super::logins::Owner;
use super::upload::Upload;
use super::upstream::{self, Destination};
use super::worker::Worker;
use crate::message::body::Part;
use crate::message::head::{RequestHead, ResponseHead};
use crate::routing::ext_auth::{self, Decision};
use crate::routing::filters::Service;
use crate::routing::policy::Timeouts;
use crate::routing::reply::Reply;
use crate::routing::request::Request;

/// How long the service may take, including a try of another endpoint.
const TIMEOUT: Duration = Duration::from_secs(10);
const TIMEOUTS: Timeouts =
    Timeouts { connect: Duration::from_secs(3), send: TIMEOUT, read: TIMEOUT };

/// Maximum size of its response body in bytes.
const BODY_MAX: usize = 256 << 10;

/// Asks the service about a request, and applies its changes to the `forwarded` request.
pub(super) async fn check(
    (worker, owner): (&Rc<Worker>, Owner),
    (auth, service): (&ExternalAuth, &Service),
    request: &Request<'_>,
    (forwarded, body): (&mut RequestHead, &mut Upload),
) -> Result<Decision, Reply> {
    let body = match auth.body_max {
        0 => Bytes::new(),
        len_max => body.receive(len_max as usize).await?,
    };
    let query = ext_auth::query(auth, request, &forwarded.fields, body);
    let to = Destination { owner: Some(owner), ..Destination::of(service, TIMEOUTS) };
    let response = tokio::time::timeout(TIMEOUT, exchange(worker, &to, query)).await;
    let response = response.unwrap_or_else(|_| Err(format!("no response within {TIMEOUT:?}")));
    response
        .and_then(|response| ext_auth::decide(auth, response, forwarded))
        .map_err(|why| failure(&why))
}

/// Returns the whole response, with the status of a gRPC call among its headers.
async fn exchange(
    worker: &Rc<Worker>,
    to: &Destination<'_>,
    (head, body): (RequestHead, Bytes),
) -> Result<(ResponseHead, Bytes), String> {
    let sent = upstream::send(worker, to, (&head, Upload::whole(body)), Instant::now()).await;
    let ((mut head, mut download), mut body) = (sent.map_err(|reply| reply.reason)?, Vec::new());
    while let Some(part) =
        poll_fn(|context| download.poll_part(context)).await.map_err(|error| error.to_string())?
    {
        match part {
            Part::Data(data) if body.len() + data.len() <= BODY_MAX => body.extend(data),
            Part::Data(_) => return Err(format!("the response exceeds {BODY_MAX} bytes")),
            Part::Trailers(all) => {
                all.get_all("grpc-status").for_each(|code| head.fields.set("grpc-status", code));
            }
        }
    }
    Ok((head, body.into()))
}
