//! Rewriting of whitespace that libyaml, and therefore `kubectl`, accepts and YAML 1.2 forbids.
//!
//! libyaml ignores the indentation of continuation lines in quoted scalars and flow collections,
//! and needs no space before a comment. The scan follows libyaml's token rules, so quotes inside
//! plain scalars, block scalars and comments are left alone. Line numbers are preserved.

/// Maximum growth of a document, as a factor of its length.
const GROWTH_MAX: usize = 16;

/// Returns `text` with YAML 1.2 whitespace, or `None` if nothing changes or it grows too much.
pub(super) fn normalize(text: &str) -> Option<String> {
    let mut scan = Scan { text: text.as_bytes(), ..Scan::default() };
    while scan.peek(0).is_some() && !scan.is_too_long() {
        scan.token();
    }
    let is_useful = !scan.is_too_long() && scan.out != text.as_bytes();
    is_useful.then(|| String::from_utf8(scan.out).ok()).flatten()
}

#[derive(Default)]
struct Scan<'t> {
    text: &'t [u8],
    at: usize,
    line_start: usize,
    out: Vec<u8>,
    /// The columns of the open block collections.
    blocks: Vec<usize>,
    /// The number of open flow collections.
    flows: usize,
    /// The column of the node on this line that a `:` would turn into a key.
    key: Option<usize>,
}

impl Scan<'_> {
    fn token(&mut self) {
        let Some(byte) = self.peek(0) else { return };
        let column = self.column();
        match byte {
            b' ' | b'\t' | b'\r' => return self.copy(),
            b'\n' if self.flows > 0 => return self.continue_line(),
            b'\n' => return self.copy(),
            b'#' => return self.comment(),
            _ if column == 0 && self.text[self.at..].starts_with(BOM) => {
                self.at += BOM.len();
                self.line_start = self.at;
                return;
            }
            b'-' if self.at == 0 && self.text.starts_with(b"---") && self.is_space(3) => {
                return self.copy_while(|byte| byte == b'-');
            }
            _ => {}
        }
        if self.flows == 0 {
            self.blocks.truncate(self.blocks.partition_point(|block| *block <= column));
            if matches!(byte, b'-' | b'?' | b':') && self.is_space(1) {
                let block = self.key.take().filter(|_| byte == b':').unwrap_or(column);
                if block >= self.indent() {
                    self.blocks.push(block);
                }
                return self.copy();
            }
            self.key.get_or_insert(column);
        }
        match byte {
            b'[' | b'{' => self.flows += 1,
            b']' | b'}' => self.flows = self.flows.saturating_sub(1),
            b',' | b':' | b'?' if self.flows > 0 => {}
            b'\'' | b'"' => return self.quoted(byte),
            b'|' | b'>' if self.flows == 0 => return self.block_scalar(),
            b'&' | b'*' | b'!' => {
                return self.copy_while(|byte| !b" \t\r\n,[]{}".contains(&byte));
            }
            _ => return self.plain(),
        }
        self.copy();
    }

    fn comment(&mut self) {
        if self.out.last().is_some_and(|byte| !byte.is_ascii_whitespace()) {
            self.out.push(b' ');
        }
        self.copy_while(|byte| byte != b'\n');
    }

    fn quoted(&mut self, quote: u8) {
        self.copy();
        while let Some(byte) = self.peek(0).filter(|_| !self.is_too_long()) {
            if byte == b'\n' {
                self.continue_line();
                continue;
            }
            self.copy();
            let is_escape = match quote {
                b'"' => byte == b'\\' && self.peek(0) != Some(b'\n'),
                _ => byte == quote && self.peek(0) == Some(quote),
            };
            if is_escape {
                self.copy();
            } else if byte == quote {
                return;
            }
        }
    }

    fn plain(&mut self) {
        self.copy();
        while let Some(byte) = self.peek(0).filter(|_| !self.is_too_long()) {
            match byte {
                b':' if self.is_space(1) => return,
                b'#' if self.text[self.at - 1].is_ascii_whitespace() => return,
                b',' | b'[' | b']' | b'{' | b'}' if self.flows > 0 => return,
                b'\n' if self.flows > 0 => self.continue_line(),
                b'\n' => {
                    if self.next_line().is_some_and(|column| column < self.indent()) {
                        return;
                    }
                }
                _ => self.copy(),
            }
        }
    }

    fn block_scalar(&mut self) {
        // libyaml allows the indicator on its own line, in the column of the key.
        if self.column() < self.indent() {
            self.out.push(b' ');
        }
        self.copy();
        let mut content = None;
        while let Some(byte @ (b'+' | b'-' | b'1'..=b'9')) = self.peek(0) {
            if byte.is_ascii_digit() {
                content = Some(self.indent().saturating_sub(1) + usize::from(byte - b'0'));
            }
            self.copy();
        }
        if self.peek(0) == Some(b'#') {
            self.comment();
        }
        while self.peek(0).is_some() {
            self.copy_while(|byte| byte != b'\n');
            if let Some(column) = self.next_line()
                && column < *content.get_or_insert_with(|| column.max(self.indent()))
            {
                return;
            }
        }
    }

    /// Copies a line break and the next line's indentation. Returns `None` for an empty line.
    fn next_line(&mut self) -> Option<usize> {
        self.copy();
        self.copy_while(|byte| byte == b' ');
        self.peek(0).filter(|byte| !b"\r\n".contains(byte)).map(|_| self.column())
    }

    /// Copies a line break and replaces the next line's indentation, which has no meaning.
    fn continue_line(&mut self) {
        let key = self.key;
        self.copy();
        self.key = key;
        while matches!(self.peek(0), Some(b' ' | b'\t')) {
            self.at += 1;
        }
        if !self.is_space(0) {
            self.out.resize(self.out.len() + self.indent() + 1, b' ');
        }
    }

    /// Returns the first column inside the innermost block collection.
    fn indent(&self) -> usize {
        self.blocks.last().map_or(0, |block| block + 1)
    }

    fn column(&self) -> usize {
        self.at - self.line_start
    }

    fn peek(&self, ahead: usize) -> Option<u8> {
        self.text.get(self.at + ahead).copied()
    }

    fn is_space(&self, ahead: usize) -> bool {
        self.peek(ahead).is_none_or(|byte| byte.is_ascii_whitespace())
    }

    fn is_too_long(&self) -> bool {
        self.out.len() > self.text.len() * GROWTH_MAX
    }

    fn copy(&mut self) {
        let Some(byte) = self.peek(0) else { return };
        self.out.push(byte);
        self.at += 1;
        if byte == b'\n' {
            (self.line_start, self.key) = (self.at, None);
        }
    }

    fn copy_while(&mut self, is_wanted: impl Fn(u8) -> bool) {
        while self.peek(0).is_some_and(&is_wanted) {
            self.copy();
        }
    }
}

/// A byte order mark, which concatenating files leaves at the start of a line.
const BOM: &[u8] = "\u{feff}".as_bytes();

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn only_insignificant_whitespace_changes() {
        for (text, expected) in [
            ("a: 'x\ny'\n", Some("a: 'x\n  y'\n")),
            ("a:\n- b: \"x\\\"\n\ty\"\n", Some("a:\n- b: \"x\\\"\n    y\"\n")),
            ("a: 'it''s\r\n\r\ny'\r\n", Some("a: 'it''s\r\n\r\n  y'\r\n")),
            ("a: [\n\tb]#c\n", Some("a: [\n  b] #c\n")),
            ("---\n\u{feff}a: 1\n", Some("---\na: 1\n")),
            ("a:\n|\n x\n", Some("a:\n |\n x\n")),
            ("a: it's\nb: it's\n", None),
            ("a: x\n  'y\nb: z'\n", None),
            ("a: |\n  'x\n\n  y: \"\nb: 1\n", None),
            ("a: >2\n    x\n  'y\nb: 1\n", None),
            ("# 'x\na: b#'\nc: 1\n", None),
        ] {
            assert_eq!(normalize(text).as_deref(), expected, "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn lines_and_their_text_are_preserved(text in "[-a:?'\"\\\\#|>2&\\[\\]{}, \t\n]{0,60}") {
            let visible = |text: &str| text.replace([' ', '\t'], "");
            if let Some(normal) = normalize(&text) {
                prop_assert_eq!(visible(&normal), visible(&text));
            }
        }
    }
}
