//! Fragmentation of the host's own IPv6 datagrams, in place of its kernel (RFC 8200 §4.5).

use crate::frame::{Frame, Pool};
use crate::verdict::Reason;
use crate::wire::{ETHERNET_LEN, Ip, checksum, field_16, ipv6, udp};

/// The length of the Ethernet and IPv6 headers, and the offsets of two fields in them.
const HEADERS_LEN: usize = ETHERNET_LEN + ipv6::HEADER_LEN;
const PAYLOAD_LENGTH: usize = ETHERNET_LEN + 4;
const NEXT_HEADER: usize = ETHERNET_LEN + 6;

const FRAGMENT_HEADER_LEN: usize = 8;

/// Like [`super::fragment::fragment`], for a UDP datagram without extension headers that exceeds `mtu`.
#[cold]
pub(super) fn fragment(
    frame: &mut Frame,
    ip: &Ip,
    mtu: u16,
    pool: &mut Pool,
    later: &mut Vec<Frame>,
) -> Result<(), Reason> {
    checksum::complete_payload(frame, ip)?;
    let room = usize::from(mtu).saturating_sub(ipv6::HEADER_LEN + FRAGMENT_HEADER_LEN) & !7;
    if room == 0 {
        return Err(Reason::TooBig);
    }

    let (headers, payload) = frame.data()[..ETHERNET_LEN + ip.len].split_at(HEADERS_LEN);
    // The source port and the checksum tell datagrams apart.
    let id = [payload[0], payload[1], payload[6], payload[7]];
    let before = later.len();

    for (number, part) in payload.chunks(room).enumerate().skip(1) {
        let Some(mut piece) = pool.take() else {
            later.drain(before..).for_each(|piece| pool.put(piece));
            return Err(Reason::PoolEmpty);
        };

        piece.meta = frame.meta;
        let appended =
            piece.append(headers) && piece.append(&[0; FRAGMENT_HEADER_LEN]) && piece.append(part);
        debug_assert!(appended, "a fragment is shorter than its packet");

        let offset = number * room;
        finish_headers(piece.data_mut(), id, offset, offset + room < payload.len());
        later.push(piece);
    }

    let start = HEADERS_LEN + FRAGMENT_HEADER_LEN;
    frame.data_mut().copy_within(HEADERS_LEN..HEADERS_LEN + room, start);
    frame.set_len(start + room);
    finish_headers(frame.data_mut(), id, 0, true);
    Ok(())
}

fn finish_headers(piece: &mut [u8], id: [u8; 4], offset: usize, has_more: bool) {
    let payload_len = field_16(piece.len() - HEADERS_LEN);
    piece[PAYLOAD_LENGTH..][..2].copy_from_slice(&payload_len.to_be_bytes());
    piece[NEXT_HEADER] = ipv6::FRAGMENT;

    let header = &mut piece[HEADERS_LEN..][..FRAGMENT_HEADER_LEN];
    let position = field_16(offset) | u16::from(has_more);
    header[..2].copy_from_slice(&[udp::PROTOCOL, 0]);
    header[2..4].copy_from_slice(&position.to_be_bytes());
    header[4..].copy_from_slice(&id);
}
