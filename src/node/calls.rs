//! Calls to other nodes over gossip's direct messages, which need no further port or key.
//!
//! Those messages are short and unreliable. The callee runs a request once and keeps the compressed
//! response. The caller fetches that a few parts at a time, so that it never crowds out failure detection.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, BufReader, BufWriter, Read as _};
use std::time::Duration;

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use futures_util::future::BoxFuture;
use overlay::agent::Sharing;
use overlay::node_id::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

/// The other direct messages are JSON objects.
const PREFIX: &str = "call ";
/// These keep a message within gossip's 960 bytes.
const REQUEST_LEN_MAX: usize = 800;
const PART_LEN: usize = 660;
const PARTS_MAX: u16 = 8192;
const UNPACKED_LEN_MAX: u64 = 256 << 20;

/// The parts that one message asks for, and the number of such messages in flight on this node.
const WINDOW: usize = 16;
static WINDOWS: Semaphore = Semaphore::const_new(4);
const WINDOW_PAUSE: Duration = Duration::from_millis(2);

const RETRY: Duration = Duration::from_millis(500);
/// The responses that a callee keeps, and for how long after the last request.
const KEPT_MAX: usize = 64;
const KEPT_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize, Deserialize)]
enum Message {
    /// Starts the call, and asks for the first part.
    Call(Value),
    Working,
    Fetch(Vec<u16>),
    Part {
        index: u16,
        count: u16,
        data: String,
    },
    Done,
}

pub(crate) fn is_call(text: &str) -> bool {
    text.starts_with(PREFIX)
}

fn parse(text: &str) -> Option<(u64, Message)> {
    serde_json::from_str(text.strip_prefix(PREFIX)?).ok()
}

fn send(channels: &Sharing, (to, id): (NodeId, u64), message: &Message) {
    let text = serde_json::to_string(&(id, message)).expect("a message has only string keys");
    // Without gossip, the caller reports that there is no answer.
    _ = channels.outgoing.send((to, format!("{PREFIX}{text}")));
}

/// Encodes a response.
pub(crate) fn pack(response: &Result<impl Serialize, String>) -> Vec<u8> {
    let write = || -> io::Result<_> {
        let mut out = BufWriter::new(ZlibEncoder::new(Vec::new(), Compression::new(3)));
        serde_json::to_writer(&mut out, response)?;
        out.into_inner()?.finish()
    };
    write().expect("a response has only string keys")
}

pub(crate) fn unpack<T: DeserializeOwned>(packed: &[u8]) -> Result<T, String> {
    let text = BufReader::new(ZlibDecoder::new(packed).take(UNPACKED_LEN_MAX));
    serde_json::from_reader(text).map_err(|error| format!("its response is invalid: {error}"))?
}

/// The parts that a caller has.
#[derive(Default)]
struct Response {
    count: u16,
    parts: BTreeMap<u16, Vec<u8>>,
}

impl Response {
    fn add(&mut self, message: Message) -> Result<()> {
        if let Message::Part { index, count, data } = message {
            ensure!(count <= PARTS_MAX, "its response is too large; use a filter");
            ensure!(index < count, "its response is invalid");
            self.count = count;
            self.parts.insert(index, STANDARD.decode(data)?);
        }
        Ok(())
    }

    fn missing(&self) -> Vec<u16> {
        (0..self.count.max(1))
            .filter(|index| !self.parts.contains_key(index))
            .take(WINDOW)
            .collect()
    }
}

/// Returns the packed response of the node `to`. The caller decides how long to wait.
pub(crate) async fn call(channels: &Sharing, to: NodeId, request: Value) -> Result<Vec<u8>> {
    ensure!(
        request.to_string().len() <= REQUEST_LEN_MAX,
        "the request exceeds {REQUEST_LEN_MAX} bytes"
    );
    let call = (to, std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ()));
    let mut incoming = channels.incoming.subscribe();
    let mut response = Response::default();
    while let wanted @ [.., last] = &response.missing()[..] {
        let (message, _permit) = match response.count {
            0 => (Message::Call(request.clone()), None),
            _ => (Message::Fetch(wanted.to_vec()), Some(WINDOWS.acquire().await?)),
        };
        send(channels, call, &message);
        let deadline = Instant::now() + RETRY;
        while !response.parts.contains_key(last)
            && let Ok(received) = timeout_at(deadline, incoming.recv()).await
        {
            if let Some((_, text)) = received.ok().filter(|(from, _)| *from == to)
                && let Some((_, message)) = parse(&text).filter(|(id, _)| *id == call.1)
            {
                response.add(message)?;
            }
        }
        sleep(WINDOW_PAUSE).await;
    }
    send(channels, call, &Message::Done);
    Ok(response.parts.into_values().flatten().collect())
}

/// Answers calls with the packed responses of `respond`. Fails only if that panics.
pub(crate) async fn serve(
    channels: Sharing,
    respond: impl Fn(Value) -> BoxFuture<'static, Vec<u8>>,
) -> Result<()> {
    let (mut incoming, mut running) =
        (channels.incoming.subscribe(), JoinSet::<(_, Vec<u8>)>::new());
    let mut kept = HashMap::<(NodeId, u64), (Instant, Option<Vec<u8>>)>::new();
    loop {
        let (call, message) = tokio::select! {
            Some(finished) = running.join_next() => {
                let (call, response) = finished?;
                kept.insert(call, (Instant::now(), Some(response)));
                (call, Message::Fetch(vec![0]))
            }
            // Callers repeat what a full queue loses.
            received = incoming.recv() => match received.map(|(from, text)| (from, parse(&text))) {
                Ok((from, Some((id, message)))) => ((from, id), message),
                Ok((_, None)) | Err(_) => continue,
            },
        };
        kept.retain(|_, (used, response)| response.is_none() || used.elapsed() < KEPT_FOR);
        let has_room = kept.len() < KEPT_MAX;
        match (message, kept.get_mut(&call)) {
            (Message::Call(request), None) if has_room => {
                let response = respond(request);
                running.spawn(async move { (call, response.await) });
                kept.insert(call, (Instant::now(), None));
            }
            (Message::Call(_), Some((_, Some(response)))) => {
                send_parts(&channels, call, response, &[0]);
            }
            (Message::Call(_), _) => send(&channels, call, &Message::Working),
            (Message::Fetch(parts), Some((used, Some(response)))) => {
                *used = Instant::now();
                send_parts(&channels, call, response, &parts);
            }
            (Message::Done, Some((_, Some(_)))) => drop(kept.remove(&call)),
            (Message::Fetch(_) | Message::Working | Message::Part { .. } | Message::Done, _) => {}
        }
    }
}

fn send_parts(channels: &Sharing, call: (NodeId, u64), response: &[u8], indexes: &[u16]) {
    let count = response.len().div_ceil(PART_LEN).try_into().unwrap_or(u16::MAX);
    for &index in indexes.iter().take(WINDOW) {
        if let Some(part) = response.chunks(PART_LEN).nth(index.into()) {
            send(channels, call, &Message::Part { index, count, data: STANDARD.encode(part) });
        }
    }
}

/// Reads each line as a message of one call.
pub fn fuzz(input: &[u8]) {
    let mut response = Response::default();
    for (_, message) in String::from_utf8_lossy(input).lines().filter_map(parse) {
        let _invalid = response.add(message);
        assert!(response.missing().len() <= WINDOW);
    }
    let _invalid =
        unpack::<flowlog::NodeLog>(&Vec::from_iter(response.parts.into_values().flatten()));
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_long_response_arrives_whole_despite_losses_and_its_request_runs_once() {
        let (channels, runs) = (Sharing::default(), AtomicU32::new(0));
        let expected = Vec::from_iter((0..=250).cycle().take(100_000));
        let respond = |_| {
            runs.fetch_add(1, Ordering::Relaxed);
            std::future::ready(expected.clone()).boxed()
        };
        let mut outgoing = channels.outgoing.subscribe();
        let network = async {
            for number in 0.. {
                let message = outgoing.recv().await.unwrap();
                assert!(message.1.len() <= 960);
                if number % 11 != 1 {
                    channels.incoming.send(message).unwrap();
                }
            }
        };
        tokio::select! {
            biased;
            _ = serve(channels.clone(), respond) => unreachable!(),
            () = network => unreachable!(),
            response = call(&channels, NodeId::MIN, Value::Null) => assert_eq!(response.unwrap(), expected),
        }
        assert_eq!(runs.into_inner(), 1);
    }
}
