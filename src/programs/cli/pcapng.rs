//! The blocks of a pcapng file with one Ethernet interface.

/// Byte order magic, version 1.0 and an unknown section length; then the interface.
pub(super) fn headers(snaplen: u32) -> Vec<u8> {
    let section = block(0x0a0d_0d0a, &words(&[0x1a2b_3c4d, 1, u32::MAX, u32::MAX]));
    [section, block(1, &words(&[1, snaplen]))].concat()
}

/// An enhanced packet block with a comment (draft-ietf-opsawg-pcapng §4.3).
pub(super) fn packet_block(time_us: u64, len: usize, data: &[u8], comment: &str) -> Vec<u8> {
    let [high, low] = [time_us >> 32, time_us & 0xffff_ffff].map(word);
    let mut body = words(&[0, high, low, word(data.len()), word(len)]);
    let pad = |body: &mut Vec<u8>| body.resize(body.len().next_multiple_of(4), 0);
    body.extend(data);
    pad(&mut body);
    body.extend(words(&[1 | word(comment.len()) << 16]).iter().chain(comment.as_bytes()));
    pad(&mut body);
    body.extend([0; 4]);
    block(6, &body)
}

fn block(kind: u32, body: &[u8]) -> Vec<u8> {
    let len = word(body.len() + 12);
    [&words(&[kind, len]), body, &words(&[len])].concat()
}

fn word(value: impl TryInto<u32>) -> u32 {
    value.try_into().unwrap_or(u32::MAX)
}

fn words(values: &[u32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_le_bytes()).collect()
}
