//! Regular expressions in the syntax of PCRE, which nginx uses.

use std::sync::OnceLock;

use fancy_regex::{BytesMode, Regex, RegexBuilder};
use http::StatusCode;

use super::path::escape_invalid_utf8;
use super::reply::Reply;

/// Maximum memory of one compiled pattern, and of its cache per thread, in bytes.
const SIZE_MAX: usize = 256 << 10;

/// Maximum number of backtracking steps. Only look-around and back-references need any: other
/// patterns run in linear time.
const STEPS_MAX: usize = 100_000;

/// Escapes that the `regex` crate reads differently, each with a form that also works in a class.
const SYNONYMS: [(&str, &str); 4] =
    [(r"\<", r"\x3C"), (r"\>", r"\x3E"), (r"\h", r"[\x20\t]"), (r"\H", r"[^\x20\t]")];

#[derive(Debug)]
pub(crate) struct Pattern {
    regex: Regex,
    /// The same for any letter case, unless that is too large. Compiled on first use.
    ignoring_case: OnceLock<Option<Box<Regex>>>,
}

/// The groups of a match.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    /// By number. The whole match is the first.
    pub(crate) numbered: Vec<String>,
    pub(crate) named: Vec<(String, String)>,
}

impl Pattern {
    pub(crate) fn new(text: &str, ignores_case: bool) -> Result<Self, String> {
        let regex = compile(&escape_literals(text), ignores_case)?;
        Ok(Self { regex, ignoring_case: OnceLock::new() })
    }

    pub(crate) fn is_match(&self, subject: impl AsRef<[u8]>) -> Result<bool, Reply> {
        self.regex.is_match(subject.as_ref()).map_err(|_| too_costly())
    }

    pub(super) fn is_match_ignoring_case(&self, subject: &str) -> Result<bool, Reply> {
        let regex = self
            .ignoring_case
            .get_or_init(|| compile(self.regex.as_str(), true).ok().map(Box::new));
        let regex = regex.as_ref().ok_or_else(too_costly)?;
        regex.is_match(subject.as_bytes()).map_err(|_| too_costly())
    }

    pub(crate) fn groups(&self, subject: &str) -> Result<Option<Groups>, Reply> {
        let Some(captures) = self.regex.captures(subject.as_bytes()).map_err(|_| too_costly())?
        else {
            return Ok(None);
        };
        let mut groups = Groups::default();
        for (number, name) in self.regex.capture_names().enumerate() {
            let group = captures.get(number).map_or(&[][..], |group| group.as_bytes());
            // A group may end inside a character.
            let group = escape_invalid_utf8(group);
            groups.named.extend(name.map(|name| (name.to_ascii_lowercase(), group.clone())));
            groups.numbered.push(group);
        }
        Ok(Some(groups))
    }
}

fn compile(text: &str, ignores_case: bool) -> Result<Regex, String> {
    let regex = RegexBuilder::new(text)
        .bytes_mode(BytesMode::Ascii)
        .case_insensitive(ignores_case)
        .backtrack_limit(STEPS_MAX)
        .delegate_size_limit(SIZE_MAX)
        .delegate_dfa_size_limit(SIZE_MAX)
        .build();
    regex.map_err(|error| format!("invalid regular expression: {error}"))
}

/// Escapes what is literal in PCRE, but an operator or an error in the `regex` crate: `\Q...\E`, `\<`,
/// `\>`, and in a class `[`, `&`, `~` and a hyphen beside an escape such as `\w`. Also spells out
/// `\h`, which would be a hexadecimal digit.
fn escape_literals(mut text: &str) -> String {
    let is_set = |text: &str| {
        ["\\w", "\\W", "\\d", "\\D", "\\s", "\\S"].iter().any(|set| text.starts_with(set))
    };
    let (mut output, mut previous, mut is_in_class) = (String::new(), "", false);
    while let Some(first) = text.chars().next() {
        let rest = &text[first.len_utf8()..];
        if let Some(quoted) = text.strip_prefix("\\Q") {
            let (quoted, after) = quoted.split_once("\\E").unwrap_or((quoted, ""));
            output += &fancy_regex::escape(quoted);
            (previous, text) = ("", after);
            continue;
        }
        if let Some((escape, same)) = SYNONYMS.iter().find(|(escape, _)| text.starts_with(escape)) {
            output += same;
            (previous, text) = text.split_at(escape.len());
            continue;
        }
        let mut len = first.len_utf8();
        match (first, is_in_class) {
            ('\\', _) => len += rest.chars().next().map_or(0, char::len_utf8),
            ('[', false) => {
                // A bracket at the start of a class is a member.
                len = ["[^]", "[]", "[^"]
                    .iter()
                    .find(|start| text.starts_with(**start))
                    .map_or(1, |start| start.len());
                is_in_class = true;
            }
            (']', true) => is_in_class = false,
            ('[', true) if rest.starts_with(':') && rest.contains(":]") => {
                len = text.find(":]").map_or(len, |end| end + 2);
            }
            ('[' | '&' | '~', true) => output.push('\\'),
            ('-', true) if is_set(previous) || is_set(rest) => output.push('\\'),
            _ => {}
        }
        (previous, text) = text.split_at(len);
        output += previous;
    }
    output
}

/// Treating this as a mismatch would let a request skip the route that protects it.
fn too_costly() -> Reply {
    Reply::new(StatusCode::INTERNAL_SERVER_ERROR, "a regular expression exceeded its step limit")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literals_of_pcre_are_not_operators() {
        for (pattern, matching, other) in [
            (r"^[\w-.]+$", "a-b.c", "a/b"),
            (r"^[.-\d]+$", "1-.", "/"),
            (r"^[a-c]-\d$", "b-1", "--1"),
            (r"^[[]$", "[", "]"),
            (r"^[]a&&b~~]+$", "]a&~", "c"),
            (r"^[^][:digit:]-]+$", "a:[", "1"),
            (r"^\Qa.[\E+$", "a.[[", "ab["),
            (r"^\<a[\>]$", "<a>", "a>"),
            (r"^\h[\hx]\H$", " \ta", "afa"),
            (r"^\[a\\Q$", r"[a\Q", "a"),
        ] {
            let compiled = Pattern::new(pattern, false).unwrap();
            assert!(compiled.is_match(matching).unwrap(), "{pattern}");
            assert!(!compiled.is_match(other).unwrap(), "{pattern}");
        }
    }
}
