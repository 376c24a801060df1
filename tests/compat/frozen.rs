//! Comparisons with the fixtures of release 0.1.2, which the same calls have written.
//!
//! With `WEFT_RECORD` set, each function first writes its fixture. That works only in a checkout of
//! the release: see `fixtures/README.md`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::support::{self, assert_covers_json, assert_covers_list, fixture};

const RELEASE: &str = "0.1.2";

/// The directories of the earlier releases' fixtures.
const EARLIER: [&str; 2] = [".", "0.1.1"];

fn is_recording() -> bool {
    let is_set = std::env::var_os("WEFT_RECORD").is_some();
    assert!(!is_set || env!("CARGO_PKG_VERSION") == RELEASE, "only the release records fixtures");
    is_set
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

pub(crate) fn copy(name: &str, dir: &Path) -> PathBuf {
    support::copy(&full_name(name), dir)
}

/// Returns a fixture that the release has made with `make`.
pub(crate) fn sample<T: AsRef<[u8]>>(name: &str, make: impl FnOnce() -> T) -> Vec<u8> {
    if is_recording() {
        fs::create_dir_all(path(name).parent().unwrap()).unwrap();
        fs::write(path(name), make()).unwrap();
    }
    fs::read(path(name)).unwrap()
}

/// Returns the release's counterpart of `current`.
pub(crate) fn counterpart(name: &str, current: &Value) -> Value {
    serde_json::from_slice(&sample(name, || format!("{current:#}\n"))).unwrap()
}

fn record_lines<'a>(name: &str, lines: impl Iterator<Item = &'a String>) {
    sample(name, || String::from_iter(lines.map(|line| format!("{line}\n"))));
}

/// Asserts that `current` has every field that the release had, with the same value.
#[track_caller]
pub(crate) fn assert_json(name: &str, current: &Value) {
    assert_covers_json(name, &counterpart(name, current), current);
}

/// Asserts that `current` has every line that the release had.
#[track_caller]
pub(crate) fn assert_lines(name: &str, current: &BTreeSet<String>) {
    record_lines(name, current.iter());
    assert_covers_list(&full_name(name), current);
}

/// Like [`assert_lines`], for a list that has only what the earlier releases lacked.
#[track_caller]
pub(crate) fn assert_additions(name: &str, current: &BTreeSet<String>) {
    let earlier = EARLIER.map(|dir| format!("{dir}/{name}"));
    let earlier = earlier.iter().filter(|name| fixture(name).exists());
    let earlier = String::from_iter(earlier.map(|name| support::text(name)));
    let known = BTreeSet::from_iter(earlier.lines());
    record_lines(name, current.iter().filter(|line| !known.contains(line.as_str())));

    let released = text(name);
    let missing = Vec::from_iter(released.lines().filter(|line| !current.contains(*line)));
    assert!(missing.is_empty(), "entries of {name} are no longer supported: {missing:#?}");
}
