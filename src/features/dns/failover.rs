//! A query to a list of upstreams, with overlapping attempts.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::answer::Reply;
use super::cache::Key;
use super::exchange;
use super::sockets::Sockets;
use super::upstream::Fault;

/// Deadline for all attempts together. Clients give up after five seconds.
const QUERY_MAX: Duration = Duration::from_secs(4);

/// How long a server may be silent before the next is queried too. It allows for one
/// retransmission, so a single lost packet does not change which server answers.
const NEXT_SERVER_AFTER: Duration = Duration::from_millis(800);

/// Maximum number of servers, and therefore sockets, that one query waits for at a time.
const ATTEMPTS_MAX: usize = 3;

/// Queries `servers` in order and returns the first answer with its source. Calls `failed` for each
/// server that fails or is overtaken by a later one.
pub(crate) async fn ask(
    sockets: &Sockets,
    servers: Vec<SocketAddr>,
    question: &Key,
    mut failed: impl FnMut(SocketAddr, Fault),
) -> Option<(SocketAddr, Reply)> {
    let deadline = Instant::now() + QUERY_MAX;
    let mut servers = servers.into_iter();
    let mut attempts = JoinSet::new();
    let mut pending = Vec::new();
    loop {
        if attempts.len() < ATTEMPTS_MAX
            && Instant::now() < deadline
            && let Some(server) = servers.next()
        {
            let question = question.clone();
            let sockets = sockets.clone();
            attempts.spawn(async move {
                (server, exchange::ask(&sockets, server, &question, deadline).await)
            });
            pending.push(server);
        }
        let ended = tokio::select! {
            ended = attempts.join_next() => ended?,
            () = sleep(NEXT_SERVER_AFTER) => continue,
        };
        match ended {
            Ok((server, Ok(reply))) => {
                for overtaken in pending.into_iter().take_while(|other| *other != server) {
                    failed(overtaken, Fault::Timeout);
                }
                return Some((server, reply));
            }
            Ok((server, Err(fault))) => {
                pending.retain(|other| *other != server);
                failed(server, fault);
            }
            Err(error) => tracing::debug!(%error, "DNS upstream query ended without a result"),
        }
    }
}
