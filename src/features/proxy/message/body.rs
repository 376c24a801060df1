//! The decoding and encoding of HTTP/1 bodies.

use std::io::Write as _;

use bytes::{Buf as _, Bytes, BytesMut};

use super::fields::{Fields, is_hop_by_hop};
use super::head::{Framing, parse_fields};
use super::{FIELDS_MAX, HEAD_MAX};

/// Maximum length of a chunk's size with its extensions, in bytes.
const SIZE_LINE_MAX: usize = 4096;

const INVALID: &str = "invalid chunked encoding";

/// A part of a body.
#[derive(Debug)]
pub(crate) enum Part {
    Data(Bytes),
    Trailers(Fields),
}

/// The position within a body.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Decoder {
    #[default]
    Done,
    Length(u64),
    UntilClose,
    ChunkSize,
    ChunkData(u64),
    ChunkEnd,
    Trailers,
}

impl Decoder {
    pub(crate) fn new(framing: Framing) -> Self {
        match framing {
            Framing::None | Framing::Length(0) => Self::Done,
            Framing::Length(len) => Self::Length(len),
            Framing::Chunked => Self::ChunkSize,
            Framing::UntilClose => Self::UntilClose,
        }
    }

    pub(crate) fn is_done(self) -> bool {
        self == Self::Done
    }

    /// Takes the next part from `input`. Returns `None` at the end, or if more input is needed.
    pub(crate) fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Part>, &'static str> {
        while !input.is_empty() {
            match *self {
                Self::Done => break,
                Self::UntilClose => return Ok(Some(Part::Data(input.split().freeze()))),
                Self::Length(left) | Self::ChunkData(left) => {
                    let len = input.len().min(usize::try_from(left).unwrap_or(usize::MAX));
                    *self = match (*self == Self::Length(left), left - len as u64) {
                        (true, 0) => Self::Done,
                        (true, left) => Self::Length(left),
                        (false, 0) => Self::ChunkEnd,
                        (false, left) => Self::ChunkData(left),
                    };
                    return Ok(Some(Part::Data(input.split_to(len).freeze())));
                }
                Self::ChunkSize => {
                    let Some((size, len)) = chunk_size(input)? else { break };
                    input.advance(len);
                    *self = if size == 0 { Self::Trailers } else { Self::ChunkData(size) };
                }
                Self::ChunkEnd if input.starts_with(b"\r\n") => {
                    input.advance(2);
                    *self = Self::ChunkSize;
                }
                Self::ChunkEnd if input == &b"\r"[..] => break,
                Self::ChunkEnd => return Err(INVALID),
                Self::Trailers => return self.trailers(input),
            }
        }
        Ok(None)
    }

    fn trailers(&mut self, input: &mut BytesMut) -> Result<Option<Part>, &'static str> {
        if input.starts_with(b"\r\n") {
            input.advance(2);
            *self = Self::Done;
            return Ok(None);
        }
        let parsed = parse_fields::<FIELDS_MAX>(&input[..input.len().min(HEAD_MAX)]);
        let Some((mut fields, len)) = parsed.map_err(|_| INVALID)? else {
            return if input.len() < HEAD_MAX { Ok(None) } else { Err(INVALID) };
        };
        if !input[..len].ends_with(b"\r\n\r\n") {
            return Err(INVALID);
        }
        input.advance(len);
        *self = Self::Done;
        fields.retain(|name| !is_hop_by_hop(name));
        Ok(Some(Part::Trailers(fields)))
    }

    /// Handles the end of the input.
    pub(crate) fn close(&mut self) -> Result<(), &'static str> {
        if !matches!(self, Self::Done | Self::UntilClose) {
            return Err("the connection closed before the end of the body");
        }
        *self = Self::Done;
        Ok(())
    }
}

/// Returns the size of the next chunk and the length of its line (RFC 9112 §7.1).
fn chunk_size(input: &[u8]) -> Result<Option<(u64, usize)>, &'static str> {
    let Some(end) = input.iter().take(SIZE_LINE_MAX).position(|byte| *byte == b'\n') else {
        return if input.len() < SIZE_LINE_MAX { Ok(None) } else { Err(INVALID) };
    };
    let line = input[..end].strip_suffix(b"\r").ok_or(INVALID)?;
    let (digits, rest) = line.split_at(line.iter().take_while(|c| c.is_ascii_hexdigit()).count());
    let is_extension = matches!(rest.trim_ascii_start(), [] | [b';', ..]) && !rest.contains(&b'\r');
    let size = str::from_utf8(digits).ok().and_then(|digits| u64::from_str_radix(digits, 16).ok());
    Ok(Some((size.filter(|_| is_extension).ok_or(INVALID)?, end + 1)))
}

/// Writes data in the given framing.
pub(crate) fn write_data(framing: Framing, data: &[u8], output: &mut Vec<u8>) {
    if framing != Framing::Chunked {
        output.extend_from_slice(data);
    } else if !data.is_empty() {
        write!(output, "{:x}\r\n", data.len()).expect("a vector accepts all bytes");
        output.extend_from_slice(data);
        output.extend_from_slice(b"\r\n");
    }
}

/// Ends a body. Only a chunked one can have trailers.
pub(crate) fn write_end(framing: Framing, trailers: &Fields, output: &mut Vec<u8>) {
    if framing == Framing::Chunked {
        output.extend_from_slice(b"0\r\n");
        trailers.write(output);
        output.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the data with the trailers, and the input that is left.
    fn decode(text: &str, step: usize) -> Result<(Vec<u8>, BytesMut), &'static str> {
        let (mut decoder, mut input) = (Decoder::new(Framing::Chunked), BytesMut::new());
        let mut output = Vec::new();
        for piece in text.as_bytes().chunks(step) {
            input.extend_from_slice(piece);
            while let Some(part) = decoder.decode(&mut input)? {
                match part {
                    Part::Data(data) => output.extend_from_slice(&data),
                    Part::Trailers(fields) => fields.write(&mut output),
                }
            }
        }
        decoder.close().map(|()| (output, input))
    }

    #[test]
    fn chunks_decode_alike_however_they_arrive() {
        let text = "2;a=\"b\"\r\nhi\r\n00A\r\n0123456789\r\n0\r\nSum: 1\r\n\r\nGET";
        for step in 1..=text.len() {
            let (output, rest) = decode(text, step).unwrap();
            assert_eq!((&output[..], &rest[..]), (&b"hi0123456789Sum: 1\r\n"[..], &b"GET"[..]));
        }
    }

    #[test]
    fn malformed_chunks_are_errors() {
        for text in [
            "\r\n\r\n",
            "+1\r\na\r\n0\r\n\r\n",
            "0x1\r\na\r\n0\r\n\r\n",
            "1\na\r\n0\r\n\r\n",
            "1;\ra\r\na\r\n0\r\n\r\n",
            "1\r\nab\r\n0\r\n\r\n",
            "1\r\na\n0\r\n\r\n",
            "10000000000000001\r\na\r\n0\r\n\r\n",
            "0\r\n\n",
            "0\r\nGET / HTTP/1.1\r\n\r\n",
            "1\r\na\r\n",
        ] {
            assert!(decode(text, 1).is_err() && decode(text, 100).is_err(), "{text:?}");
        }
    }
}
