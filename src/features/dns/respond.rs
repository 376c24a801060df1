//! The steps of responding that UDP and TCP have in common.

use std::time::Instant;

use super::answer::{Answer, Reply};
use super::message::{self, Request, Unanswerable};
use super::resolver::Resolver;
use super::stats::count;

/// Maximum request size in bytes, enough for a name and some EDNS options.
pub(crate) const REQUEST_MAX: usize = 4096;

/// Encodes a reply with the transport's `respond` function.
pub(crate) fn encode(
    respond: fn(&Request, &Answer) -> Vec<u8>,
    request: &Request,
    reply: &Reply,
    accepts_ad: bool,
) -> Vec<u8> {
    let mut bytes = respond(request, &rotated(reply.answer.clone(), request.id));
    if reply.authentic && accepts_ad {
        message::set_ad(&mut bytes);
    }
    bytes
}

/// Counts an invalid request and returns the error response, if one is due.
pub(crate) fn refusal(resolver: &Resolver, why: &Unanswerable, began: Instant) -> Option<Vec<u8>> {
    match why {
        Unanswerable::Silent => {
            count(&resolver.stats().ignored);
            None
        }
        Unanswerable::Refused(code, bytes) => {
            resolver.stats().responded(None, *code, began.elapsed());
            Some(bytes.clone())
        }
    }
}

/// Rotates address records to spread the load from clients that use the first one.
pub(crate) fn rotated(mut answer: Answer, by: u16) -> Answer {
    let first = answer.answers.first().map(|record| (record.record_type(), record.name.clone()));
    let alike = |record: &hickory_proto::rr::Record| {
        first.as_ref().is_some_and(|(kind, name)| {
            record.record_type() == *kind && kind.is_ip_addr() && record.name == *name
        })
    };
    if answer.answers.len() > 1 && answer.answers.iter().all(alike) {
        let by = usize::from(by) % answer.answers.len();
        answer.answers.rotate_left(by);
    }
    answer
}
