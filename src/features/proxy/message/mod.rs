//! HTTP messages and their HTTP/1 encoding (RFC 9112). No I/O.
//!
//! The proxy never forwards a peer's framing. It decodes each message and writes the framing
//! itself, so a backend cannot disagree with it about where a request ends.

pub(crate) mod body;
pub(crate) mod check;
pub(crate) mod fields;
pub(crate) mod head;
pub(crate) mod proxy_protocol;

/// Maximum size of a start line with its header fields, or of trailer fields, in bytes.
pub(crate) const HEAD_MAX: usize = 64 << 10;

/// Maximum number of header fields of an HTTP/1 message.
const FIELDS_MAX: usize = 256;
