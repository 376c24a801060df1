//! A query to one upstream: UDP with retransmission, and fallbacks to TCP and to plain DNS.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::op::{Edns, Header, Message, MessageType, Query, ResponseCode};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};

use super::answer::{Answer, Reply};
use super::cache::Key;
use super::message::UDP_MAX;
use super::sockets::Sockets;
use super::upstream::Fault;

/// Initial and maximum interval between transmissions of a UDP query.
const RESEND_MIN: Duration = Duration::from_millis(300);
const RESEND_MAX: Duration = Duration::from_secs(1);

/// Size of the UDP receive buffer. Some servers exceed the advertised [`UDP_MAX`].
const RECEIVE_MAX: usize = 4096;

/// Queries `server` until `deadline`. Each query uses a new socket so that the source port is as
/// hard to guess as the query ID (RFC 5452 §9.2).
///
/// # Errors
/// If no response arrives in time, or if the response says nothing about the name.
pub(crate) async fn ask(
    sockets: &Sockets,
    server: SocketAddr,
    question: &Key,
    deadline: Instant,
) -> Result<Reply, Fault> {
    let work = async {
        let message = ask_once(sockets, server, question, true).await?;
        // These are the responses of servers that do not implement EDNS (RFC 6891 §7).
        match [ResponseCode::FormErr, ResponseCode::NotImp]
            .contains(&message.metadata.response_code)
        {
            true => ask_once(sockets, server, question, false).await,
            false => Ok(message),
        }
    };
    let message = timeout_at(deadline, work).await.map_err(|_elapsed| Fault::Timeout)??;
    let rcode = message.metadata.response_code;
    if is_failure(rcode) {
        return Err(Fault::Error);
    }
    let answer = Answer {
        rcode,
        authoritative: false,
        answers: message.answers,
        authorities: message.authorities,
        additionals: message.additionals,
    };
    Ok(Reply { answer, authentic: message.metadata.authentic_data })
}

/// Whether another upstream might answer differently. YXDOMAIN is a result of DNAME (RFC 6672).
fn is_failure(rcode: ResponseCode) -> bool {
    ![ResponseCode::NoError, ResponseCode::NXDomain, ResponseCode::YXDomain].contains(&rcode)
}

async fn ask_once(
    sockets: &Sockets,
    server: SocketAddr,
    question: &Key,
    edns: bool,
) -> Result<Message, Fault> {
    let (id, bytes) = encode(question, edns).map_err(|_invalid| Fault::Error)?;
    let received = ask_udp(sockets, server, question, id, &bytes).await;
    match received.map_err(|_io| Fault::Unreachable)? {
        Received::Complete(message) => Ok(*message),
        Received::Incomplete => {
            ask_tcp(sockets, server, question, id, &bytes).await.map_err(|_io| Fault::Error)
        }
    }
}

fn encode(question: &Key, with_edns: bool) -> io::Result<(u16, Vec<u8>)> {
    let mut message = Message::query();
    let (dnssec_ok, checking_disabled) = question.dnssec;
    message.metadata.recursion_desired = true;
    message.metadata.checking_disabled = checking_disabled;
    message.add_query(Query::query(question.name.clone(), question.kind));
    if with_edns {
        // Always request the AD bit, because clients that want it share the cache entry.
        message.metadata.authentic_data = true;
        let mut edns = Edns::new();
        edns.set_max_payload(UDP_MAX).set_dnssec_ok(dnssec_ok);
        message.set_edns(edns);
    }
    let bytes = message.to_vec().map_err(io::Error::other)?;
    Ok((message.metadata.id, bytes))
}

async fn ask_udp(
    sockets: &Sockets,
    server: SocketAddr,
    question: &Key,
    id: u16,
    bytes: &[u8],
) -> io::Result<Received> {
    // A connected socket receives only from the server.
    let socket = sockets.connect_udp(server).await?;
    let mut buffer = vec![0; RECEIVE_MAX];
    let mut interval = RESEND_MIN;
    loop {
        socket.send(bytes).await?;
        let resend = Instant::now() + interval;
        while let Ok(len) = timeout_at(resend, socket.recv(&mut buffer)).await {
            // A mismatched response may be spoofed, so keep waiting for the real one.
            if let Some(received) = parse_matching(question, id, &buffer[..len?]) {
                return Ok(received);
            }
        }
        interval = (interval * 2).min(RESEND_MAX);
    }
}

async fn ask_tcp(
    sockets: &Sockets,
    server: SocketAddr,
    question: &Key,
    id: u16,
    bytes: &[u8],
) -> io::Result<Message> {
    let mut stream = sockets.connect_tcp(server).await?;
    let len = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    let mut framed = len.to_be_bytes().to_vec();
    framed.extend_from_slice(bytes);
    stream.write_all(&framed).await?;
    let len = stream.read_u16().await?;
    let mut buffer = vec![0; usize::from(len)];
    stream.read_exact(&mut buffer).await?;
    match parse_matching(question, id, &buffer) {
        Some(_) => Message::from_vec(&buffer).map_err(io::Error::other),
        None => Err(io::Error::new(ErrorKind::InvalidData, "response does not match query")),
    }
}

/// A response that matches the query.
enum Received {
    Complete(Box<Message>),
    /// It has the TC bit or its records do not parse, usually because the datagram was cut short.
    Incomplete,
}

fn parse_matching(question: &Key, id: u16, bytes: &[u8]) -> Option<Received> {
    let mut decoder = BinDecoder::new(bytes);
    let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
    if metadata.id != id || metadata.message_type != MessageType::Response {
        return None;
    }
    let failed = is_failure(metadata.response_code);
    let same = match Query::read(&mut decoder) {
        Ok(query) if counts.queries == 1 => {
            query.name == question.name && query.query_type == question.kind
        }
        // Some servers omit the question from errors. Such a response can only cause a retry.
        Ok(_) | Err(_) => failed || metadata.truncation,
    };
    if !same {
        return None;
    }
    if failed {
        let mut message = Message::response(id, metadata.op_code);
        message.metadata = metadata;
        return Some(Received::Complete(Box::new(message)));
    }
    let message = Message::from_vec(bytes).ok().filter(|_| !metadata.truncation);
    Some(message.map_or(Received::Incomplete, |message| Received::Complete(Box::new(message))))
}
