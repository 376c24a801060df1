//! The copies of requests that RequestMirror filters send. A mirror never delays a request.

use std::future::poll_fn;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rand::RngExt as _;

use super::stats::Failure;
use super::upload::Upload;
use super::upstream::{self, Destination};
use super::worker::Worker;
use crate::message::head::RequestHead;
use crate::routing::filters::Filters;
use crate::routing::policy::Timeouts;

/// Maximum number of copies that a worker has in progress.
const COPIES_MAX: usize = 512;

/// How long a copy may take, including the arrival of its body.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the copies of a request. Each is sent once the whole body has passed.
pub(super) fn start(worker: &Rc<Worker>, filters: &Filters, head: &RequestHead, body: &mut Upload) {
    for (mirror, service) in &filters.mirrors {
        if !worker.random.borrow_mut().random_ratio(mirror.numerator, mirror.denominator) {
            continue;
        } else if worker.copies.get() == COPIES_MAX {
            worker.stats.fail(Failure::Mirror);
            continue;
        }
        worker.copies.update(|count| count + 1);
        let (worker, service, head, body) =
            (Rc::clone(worker), service.clone(), head.clone(), body.copy());
        tokio::task::spawn_local(async move {
            let send = async {
                let to = Destination::of(
                    &service,
                    Timeouts { connect: TIMEOUT, send: TIMEOUT, read: TIMEOUT },
                );
                let (_, mut response) =
                    upstream::send(&worker, &to, (&head, body.await?), Instant::now())
                        .await
                        .ok()?;
                // Reading the response lets the connection be reused.
                while poll_fn(|context| response.poll_part(context)).await.ok()?.is_some() {}
                Some(())
            };
            if tokio::time::timeout(TIMEOUT, send).await != Ok(Some(())) {
                worker.stats.fail(Failure::Mirror);
            }
            worker.copies.update(|count| count - 1);
        });
    }
}
