//! The latest lines of the log. `weft report` gets them here, whatever collects the daemon's output.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

const LINES_MAX: usize = 1000;
const LINE_LEN_MAX: usize = 1000;

static LINES: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// Appends a line, shortened if necessary, and drops the oldest beyond the limit.
pub fn push(line: &str) {
    let mut lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
    if lines.len() == LINES_MAX {
        lines.pop_front();
    }
    lines.push_back(line[..line.floor_char_boundary(LINE_LEN_MAX)].trim_end().to_owned());
}

/// Returns the lines, the oldest first.
pub fn lines() -> VecDeque<String> {
    LINES.lock().unwrap_or_else(PoisonError::into_inner).clone()
}
