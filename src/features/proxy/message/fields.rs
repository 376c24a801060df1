//! Header fields in their original order and spelling.

/// A list of header fields. Names are compared without regard to case.
///
/// The caller ensures that names are tokens and that values have no control characters.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fields {
    /// The names and values, one after another. Removing a field leaves its text here.
    text: Vec<u8>,
    entries: Vec<Entry>,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    start: usize,
    name_end: usize,
    end: usize,
}

impl Entry {
    fn name(self, text: &[u8]) -> &[u8] {
        &text[self.start..self.name_end]
    }

    fn value(self, text: &[u8]) -> &[u8] {
        &text[self.name_end..self.end]
    }
}

impl Fields {
    pub(crate) fn with_capacity(count: usize, text_len: usize) -> Self {
        Self { text: Vec::with_capacity(text_len), entries: Vec::with_capacity(count) }
    }

    /// Returns an empty list with room for these fields and for those that a proxy adds.
    pub(crate) fn with_room_for(&self) -> Self {
        Self::with_capacity(self.entries.len() + 12, self.text.len() + 384)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], &[u8])> {
        self.entries.iter().map(|entry| (entry.name(&self.text), entry.value(&self.text)))
    }

    pub(crate) fn get_all<'f>(&'f self, name: &str) -> impl DoubleEndedIterator<Item = &'f [u8]> {
        let is_named = move |entry: &&Entry| {
            entry.name_end - entry.start == name.len() && is(entry.name(&self.text), name)
        };
        self.entries.iter().filter(is_named).map(|entry| entry.value(&self.text))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        self.get_all(name).next()
    }

    /// Returns the first value, if it is UTF-8.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.get(name)?).ok()
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Returns the elements of a field that is a comma-separated list.
    pub(crate) fn elements<'f>(&'f self, name: &str) -> impl DoubleEndedIterator<Item = &'f [u8]> {
        self.get_all(name).flat_map(elements)
    }

    pub(crate) fn has_element(&self, name: &str, element: &str) -> bool {
        self.elements(name).any(|found| is(found, element))
    }

    /// Returns all values as one, or `None` if there are none.
    pub(crate) fn joined(&self, name: &str, separator: &[u8]) -> Option<Vec<u8>> {
        let values: Vec<&[u8]> = self.get_all(name).collect();
        (!values.is_empty()).then(|| values.join(separator))
    }

    pub(crate) fn append(&mut self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let start = self.text.len();
        self.text.extend_from_slice(name.as_ref());
        let name_end = self.text.len();
        self.text.extend_from_slice(value.as_ref());
        self.entries.push(Entry { start, name_end, end: self.text.len() });
    }

    /// Replaces all fields of this name.
    pub(crate) fn set(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.remove(name);
        self.append(name, value);
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.retain(|found| !is(found, name));
    }

    /// Also removes the names with other punctuation for `-`, which many servers take for the same.
    pub(crate) fn remove_lookalikes(&mut self, name: &str) {
        let is_alike = |(found, own): (&u8, u8)| {
            found.eq_ignore_ascii_case(&own) || (own == b'-' && !found.is_ascii_alphanumeric())
        };
        self.retain(|found| {
            found.len() != name.len() || !found.iter().zip(name.bytes()).all(is_alike)
        });
    }

    /// Keeps the fields whose names `keeps` accepts.
    pub(crate) fn retain(&mut self, keeps: impl Fn(&[u8]) -> bool) {
        self.entries.retain(|entry| keeps(entry.name(&self.text)));
    }

    /// Writes the fields as HTTP/1 header lines.
    pub(crate) fn write(&self, output: &mut Vec<u8>) {
        output.reserve(self.text.len() + 4 * self.entries.len());
        self.iter().for_each(|(name, value)| write_line(name, value, output));
    }
}

pub(crate) fn write_line(name: &[u8], value: &[u8], output: &mut Vec<u8>) {
    output.extend_from_slice(name);
    output.extend_from_slice(b": ");
    output.extend_from_slice(value);
    output.extend_from_slice(b"\r\n");
}

/// Compares a name or a token without regard to case.
#[inline]
pub(crate) fn is(found: &[u8], expected: &str) -> bool {
    found.eq_ignore_ascii_case(expected.as_bytes())
}

pub(crate) fn starts_with(found: &[u8], start: &str) -> bool {
    found.get(..start.len()).is_some_and(|found| is(found, start))
}

/// Splits a comma-separated list.
pub(crate) fn elements(value: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

/// Whether a field describes one connection or the framing of a message (RFC 9110 §7.6.1).
pub(crate) fn is_hop_by_hop(name: &[u8]) -> bool {
    match name.len() {
        2 => is(name, "te"),
        7 => is(name, "upgrade"),
        10 => is(name, "connection") || is(name, "keep-alive"),
        14 => is(name, "content-length"),
        16 => is(name, "proxy-connection"),
        17 => is(name, "transfer-encoding"),
        _ => false,
    }
}
