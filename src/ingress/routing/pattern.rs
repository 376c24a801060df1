//! Regular expressions in the syntax of PCRE, which nginx uses.

use fancy_regex::{BytesMode, Regex, RegexBuilder};
use http::StatusCode;

use super::reply::Reply;

/// Maximum memory of one compiled pattern, and of its cache per thread, in bytes.
const SIZE_MAX: usize = 256 << 10;

/// Maximum number of backtracking steps. Only look-around and back-references need any: other
/// patterns run in linear time.
const STEPS_MAX: usize = 100_000;

#[derive(Debug)]
pub(crate) struct Pattern(Regex);

/// The groups of a match.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    /// By number. The whole match is the first.
    pub(crate) numbered: Vec<String>,
    pub(crate) named: Vec<(String, String)>,
}

impl Pattern {
    pub(crate) fn new(text: &str, ignores_case: bool) -> Result<Self, String> {
        let regex = RegexBuilder::new(text)
            .bytes_mode(BytesMode::Ascii)
            .case_insensitive(ignores_case)
            .backtrack_limit(STEPS_MAX)
            .delegate_size_limit(SIZE_MAX)
            .delegate_dfa_size_limit(SIZE_MAX)
            .build();
        regex.map(Self).map_err(|error| format!("invalid regular expression: {error}"))
    }

    pub(crate) fn is_match(&self, subject: impl AsRef<[u8]>) -> Result<bool, Reply> {
        self.0.is_match(subject.as_ref()).map_err(|_| too_costly())
    }

    pub(crate) fn groups(&self, subject: &str) -> Result<Option<Groups>, Reply> {
        let Some(captures) = self.0.captures(subject.as_bytes()).map_err(|_| too_costly())? else {
            return Ok(None);
        };
        let mut groups = Groups::default();
        for (number, name) in self.0.capture_names().enumerate() {
            let group = captures.get(number).map_or(&[][..], |group| group.as_bytes());
            let group = String::from_utf8_lossy(group).into_owned();
            groups.named.extend(name.map(|name| (name.to_ascii_lowercase(), group.clone())));
            groups.numbered.push(group);
        }
        Ok(Some(groups))
    }
}

/// Treating this as a mismatch would let a request skip the route that protects it.
fn too_costly() -> Reply {
    Reply::new(StatusCode::INTERNAL_SERVER_ERROR, "a regular expression exceeded its step limit")
}
