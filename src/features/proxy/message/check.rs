//! The invariants of the parsers, for fuzzing.

use bytes::BytesMut;
use http::Method;

use super::body::{Decoder, Part};
use super::fields::is_hop_by_hop;
use super::head::{Framing, RequestHead, ResponseHead};
use super::proxy_protocol;

/// Reads `input` as a PROXY protocol header, an HTTP/1 request and an HTTP/1 response.
///
/// # Panics
/// Panics if a message reads differently after being written, or when it arrives in pieces.
pub(crate) fn check_parsers(input: &[u8]) {
    if let Ok(Some(header)) = proxy_protocol::parse(input) {
        assert!(header.len <= input.len());
    }
    if let Ok(Some((mut head, len))) = RequestHead::parse(input)
        && let Ok(framing) = head.framing()
    {
        head.fields.retain(|name| !is_hop_by_hop(name));
        let mut written = Vec::new();
        head.write(framing, &mut written);
        // Escaping the target, or adding its host, can take a head over a limit.
        if let Ok(Some((mut again, again_len))) = RequestHead::parse(&written) {
            assert_eq!((again_len, again.framing()), (written.len(), Ok(framing)));
            // Writing has added the field for the framing.
            again.fields.retain(|name| !is_hop_by_hop(name));
            assert!(again.target == head.target && again.fields.iter().eq(head.fields.iter()));
        }
        check_body(framing, &input[len..]);
    }
    if let Ok(Some(received)) = ResponseHead::parse(input, &Method::GET) {
        let mut written = Vec::new();
        received.head.write(received.framing, &mut written);
        if let Ok(Some(again)) = ResponseHead::parse(&written, &Method::GET) {
            assert_eq!((again.wire_len, again.framing), (written.len(), received.framing));
        }
        check_body(received.framing, &input[received.wire_len..]);
    }
}

fn check_body(framing: Framing, input: &[u8]) {
    assert_eq!(decode(framing, input, 7), decode(framing, input, input.len().max(1)));
}

/// Returns the data and the length of what follows the body, if that is valid and complete.
fn decode(framing: Framing, input: &[u8], step: usize) -> Option<(Vec<u8>, usize)> {
    let (mut decoder, mut buffer, mut data) = (Decoder::new(framing), BytesMut::new(), Vec::new());
    for piece in input.chunks(step) {
        buffer.extend_from_slice(piece);
        while let Some(part) = decoder.decode(&mut buffer).ok()? {
            if let Part::Data(part) = part {
                data.extend_from_slice(&part);
            }
        }
    }
    decoder.close().ok().map(|()| (data, buffer.len()))
}
