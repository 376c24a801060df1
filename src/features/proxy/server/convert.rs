//! Conversions between the proxy's messages and those of the HTTP/2 libraries.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use hyper::body::Frame;

use crate::message::body::Part;
use crate::message::fields::Fields;

/// Returns the headers that `keeps` accepts. HTTP/2 names are in lower case, and some HTTP/1
/// programs only know the usual spelling, so each word is capitalized.
pub(super) fn to_fields(headers: &HeaderMap, keeps: impl Fn(&[u8]) -> bool) -> Fields {
    let mut fields = Fields::with_capacity(headers.len() + 4, 64 * (headers.len() + 1));
    let mut spelled = Vec::with_capacity(32);
    for (name, value) in headers.iter().filter(|(name, _)| keeps(name.as_ref())) {
        spelled.clear();
        for byte in name.as_str().bytes() {
            let starts_word = spelled.last().is_none_or(|last| *last == b'-');
            spelled.push(if starts_word { byte.to_ascii_uppercase() } else { byte });
        }
        fields.append(&spelled, value);
    }
    fields
}

pub(super) fn to_headers(fields: &Fields) -> Result<HeaderMap, http::Error> {
    let mut headers = HeaderMap::try_with_capacity(fields.iter().count() + 2)?;
    for (name, value) in fields.iter() {
        headers.try_append(HeaderName::from_bytes(name)?, HeaderValue::from_bytes(value)?)?;
    }
    Ok(headers)
}

pub(super) fn to_part(frame: Frame<Bytes>) -> Part {
    frame.into_data().map_or_else(
        |frame| Part::Trailers(to_fields(&frame.into_trailers().unwrap_or_default(), |_| true)),
        Part::Data,
    )
}

pub(super) fn to_frame(part: Part) -> Result<Frame<Bytes>, http::Error> {
    match part {
        Part::Data(data) => Ok(Frame::data(data)),
        Part::Trailers(fields) => to_headers(&fields).map(Frame::trailers),
    }
}
