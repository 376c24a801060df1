//! Decoding of text files, and escaping of untrusted text for logs and terminals.

use std::borrow::Cow;
use std::fmt::Write as _;

/// An invalid byte sequence in a text file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidText {
    /// The 1-based line number.
    pub line: usize,
    /// The encoding that the file was read as.
    pub encoding: &'static str,
}

/// Decodes UTF-8, or UTF-16 with a byte order mark as written by PowerShell's `>`.
///
/// # Errors
/// Fails at the first invalid byte sequence.
pub fn decode(bytes: &[u8]) -> Result<String, InvalidText> {
    let invalid =
        |before: &str, encoding| InvalidText { line: before.matches('\n').count() + 1, encoding };
    let (unit, bytes): (fn([u8; 2]) -> u16, _) = match bytes {
        [0xff, 0xfe, rest @ ..] => (u16::from_le_bytes, rest),
        [0xfe, 0xff, rest @ ..] => (u16::from_be_bytes, rest),
        _ => {
            return match bytes.utf8_chunks().next() {
                Some(chunk) if !chunk.invalid().is_empty() => Err(invalid(chunk.valid(), "UTF-8")),
                chunk => Ok(chunk.map_or("", |chunk| chunk.valid()).to_owned()),
            };
        }
    };
    let (units, rest) = bytes.as_chunks();
    let mut text = String::with_capacity(units.len());
    for decoded in char::decode_utf16(units.iter().copied().map(unit)) {
        text.push(decoded.map_err(|_unpaired| invalid(&text, "UTF-16"))?);
    }
    if rest.is_empty() { Ok(text) } else { Err(invalid(&text, "UTF-16")) }
}

/// Escapes all control characters, so that the result is one line.
pub fn escape_line(text: &str) -> Cow<'_, str> {
    escape(text, char::is_control)
}

/// Escapes control characters other than newlines and tabs. JSON keeps its meaning.
pub fn escape_lines(text: &str) -> Cow<'_, str> {
    escape(text, |c| c.is_control() && c != '\n' && c != '\t')
}

fn escape(text: &str, is_unsafe: fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(is_unsafe) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::new();
    for c in text.chars() {
        match c {
            _ if !is_unsafe(c) => escaped.push(c),
            '\n' => escaped.push_str("\\n"),
            _ => {
                // Writing to a string cannot fail.
                let _ = write!(escaped, "\\u{:04x}", u32::from(c));
            }
        }
    }
    Cow::Owned(escaped)
}

/// FNV-1a from zero. Nodes compare and store the result, so it must not change between releases.
pub(crate) fn fnv(text: &str) -> u64 {
    text.trim_end()
        .bytes()
        .fold(0, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_both_byte_orders_and_locates_errors() {
        let text = "a\n\u{e4}\u{1f600}";
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect();
            assert_eq!(decode(&bytes).unwrap(), text);
            for cut in 1..=3 {
                let error = decode(&bytes[..bytes.len() - cut]).unwrap_err();
                assert_eq!((error.line, error.encoding), (2, "UTF-16"));
            }
        }
    }

    #[test]
    fn escapes_control_characters() {
        let text = "\u{e4}\n\r\u{1b}\u{9b}";
        assert_eq!(escape_line(text), "\u{e4}\\n\\u000d\\u001b\\u009b");
        assert_eq!(escape_lines(text), "\u{e4}\n\\u000d\\u001b\\u009b");
    }
}
