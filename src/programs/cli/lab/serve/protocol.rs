//! The requests of a test client, in `src/programs/cli/lab/serve/README.md`.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use api::fault_rules::FaultRule;
use data_encoding::HEXLOWER_PERMISSIVE;
use lab::ProgramAction;
use serde::Deserialize;

use super::recorder::Step;
use super::taps::TapSpec;

/// It changes only if a request or a field of an earlier version stops working.
pub(super) const PROTOCOL: u32 = 1;

pub(super) const REQUEST_LEN_MAX: usize = 1 << 20;

#[derive(Debug, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Request {
    Show,
    Resolve { name: String },
    AddFault { fault: FaultRule },
    Faults,
    EndFault { id: u64 },
    Heal,
    Reset,
    OpenTap(TapSpec),
    ReadTap { tap: u64, timeout_us: u64 },
    WriteTap { tap: u64, frame: String },
    CloseTap { tap: u64 },
    Fate { frame: String, since_us: u64, after: Option<Box<Step>> },
    Drops { since_us: u64 },

    // Only in a lab.
    Socket { place: String, domain: i32, r#type: i32, protocol: i32 },
    Forward { place: String, port: u16 },
    Control { place: String, action: ProgramAction },
    Save { dir: Option<PathBuf> },

    // Only on machines.
    Now,
    Run { place: String, command: Vec<String>, timeout_us: u64 },
    Evidence,
}

pub(super) fn from_hex(text: &str) -> Result<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).context("`frame` must be hexadecimal")
}
