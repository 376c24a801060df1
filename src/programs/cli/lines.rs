//! Line-by-line output for streaming commands.

use std::io::Write;
use std::ops::ControlFlow;

use anyhow::Result;
use serde::Serialize;

use super::args::OutputArgs;

/// Writes lines until the requested count is reached or a write fails.
pub(super) struct Lines<'o, W> {
    output: &'o OutputArgs,
    out: &'o mut W,
    left: Option<u64>,
    written: Result<()>,
}

impl<'o, W: Write> Lines<'o, W> {
    pub(super) fn new(output: &'o OutputArgs, count: Option<u64>, out: &'o mut W) -> Self {
        Self { output, out, left: count, written: Ok(()) }
    }

    /// Writes `value` as JSON, or the result of `text`, and returns whether to continue.
    pub(super) fn write(
        &mut self,
        value: &impl Serialize,
        text: impl FnOnce() -> String,
    ) -> ControlFlow<()> {
        self.written = self.try_write(value, text);
        self.left = self.left.map(|left| left.saturating_sub(1));
        if self.written.is_err() || self.left == Some(0) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    fn try_write(&mut self, value: &impl Serialize, text: impl FnOnce() -> String) -> Result<()> {
        if self.output.is_json() {
            serde_json::to_writer(&mut *self.out, value)?;
            writeln!(self.out)?;
        } else {
            writeln!(self.out, "{}", text())?;
        }
        // Flush so that the line appears immediately, even through a pipe.
        self.out.flush()?;
        Ok(())
    }

    /// Returns the write error if there was one, otherwise the source's result `ended`.
    pub(super) fn finish(self, ended: Result<()>) -> Result<()> {
        self.written?;
        ended
    }
}

/// Reports that the stream is open, before the first line arrives.
pub(super) fn begun() {
    eprintln!("watching; press Ctrl-C to stop");
}
