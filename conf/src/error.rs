//! Configuration file errors, formatted as `file:line: what, why, fix`.

use std::fmt;
use std::path::{Path, PathBuf};

/// A single validation error in a file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// The 1-based line number, or `None` if the error applies to the whole file.
    pub line: Option<usize>,
    /// The offending field and value.
    pub what: String,
    /// The rule that the value violates.
    pub why: String,
    /// The suggested fix.
    pub fix: String,
}

impl Problem {
    /// Creates a problem at the given line.
    pub fn at(
        line: usize,
        what: impl Into<String>,
        why: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        Self { line: Some(line), what: what.into(), why: why.into(), fix: fix.into() }
    }

    /// Creates a problem that applies to the whole file.
    pub fn of_file(
        what: impl Into<String>,
        why: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        Self { line: None, what: what.into(), why: why.into(), fix: fix.into() }
    }
}

/// All validation errors in one file, sorted by line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Errors {
    path: PathBuf,
    problems: Vec<Problem>,
}

impl Errors {
    pub(crate) fn new(path: &Path, mut problems: Vec<Problem>) -> Self {
        problems.sort();
        problems.dedup();
        Self { path: path.to_path_buf(), problems }
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the problems. The slice is never empty.
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }
}

impl fmt::Display for Errors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (ix, Problem { line, what, why, fix }) in self.problems.iter().enumerate() {
            let end_of_last = if ix == 0 { "" } else { "\n" };
            write!(f, "{end_of_last}{}:", self.path.display())?;
            if let Some(line) = line {
                write!(f, "{line}:")?;
            }
            write!(f, " {what}, {why}, {fix}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Errors {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_are_sorted_by_line() {
        let problems = vec![
            Problem::at(9, "late", "b", "c"),
            Problem::at(2, "early", "b", "c"),
            Problem::of_file("whole", "b", "c"),
            Problem::at(2, "early", "b", "c"),
        ];
        let errors = Errors::new(Path::new("w.toml"), problems);
        assert_eq!(
            errors.to_string(),
            "w.toml: whole, b, c\nw.toml:2: early, b, c\nw.toml:9: late, b, c"
        );
    }
}
