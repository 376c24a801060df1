//! Comparisons with the fixtures of the last release.
//!
//! With `WEFT_RECORD` set, those that describe the `weft` binary first write their fixture. That works only
//! if the binary is the release's: see `fixtures/README.md`.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use crate::support::{self, assert_covers_json, assert_covers_list, fixture};

const RELEASE: &str = "0.1.3";

/// Writes a fixture if `WEFT_RECORD` is set.
fn record(name: &str, content: &str) {
    if std::env::var_os("WEFT_RECORD").is_none() {
        return;
    }

    let output = Command::new(env!("CARGO_BIN_EXE_weft")).arg("--version").output().unwrap();
    let version = String::from_utf8(output.stdout).unwrap();
    assert!(version.split_whitespace().any(|word| word == RELEASE), "{version} is not the release");

    fs::write(path(name), content).unwrap();
}

fn full_name(name: &str) -> String {
    format!("{RELEASE}/{name}")
}

pub(crate) fn path(name: &str) -> PathBuf {
    fixture(&full_name(name))
}

pub(crate) fn text(name: &str) -> String {
    support::text(&full_name(name))
}

pub(crate) fn json(name: &str) -> Value {
    support::json(&full_name(name))
}

/// Returns the release's counterpart of `current`.
pub(crate) fn counterpart(name: &str, current: &Value) -> Value {
    record(name, &format!("{current:#}\n"));
    json(name)
}

/// Asserts that `current` has every field that the release had, with the same value.
#[track_caller]
pub(crate) fn assert_json(name: &str, current: &Value) {
    assert_covers_json(name, &counterpart(name, current), current);
}

/// Asserts that `current` has every line that the release had.
#[track_caller]
pub(crate) fn assert_lines(name: &str, current: &BTreeSet<String>) {
    record(name, &String::from_iter(current.iter().map(|line| format!("{line}\n"))));
    assert_covered(name, current);
}

/// Like [`assert_lines`], for lines that do not come from the binary and cannot be recorded.
#[track_caller]
pub(crate) fn assert_covered(name: &str, current: &BTreeSet<String>) {
    assert_covers_list(&full_name(name), current);
}
