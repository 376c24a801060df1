//! The eBPF maps of release 0.1.1. They outlive the daemon, whose successor opens them by name.
//!
//! The test compares declarations; `.ci/run bpf` checks that the object was built from them.

use std::collections::BTreeSet;

use crate::support::assert_covers_list;

/// Lists the macros, types and maps in `maps.h`, each on one line and without comments.
pub(crate) fn declarations() -> BTreeSet<String> {
    let (mut found, mut words) = (BTreeSet::new(), Vec::new());
    for line in include_str!("../../src/fast_path/bpf/maps.h").lines() {
        words.extend(line.split("//").next().unwrap().split_whitespace());
        let text = words.join(" ");
        let is_complete = match text.starts_with('#') {
            true => !text.ends_with('\\'),
            false => text.ends_with(';') && text.matches('{').count() == text.matches('}').count(),
        };
        if is_complete {
            found.insert(text);
            words.clear();
        }
    }
    assert!(words.is_empty(), "incomplete declaration: {words:?}");
    found
}

#[test]
fn map_names_and_layouts_remain() {
    assert_covers_list("0.1.1/ebpf-maps.txt", &declarations());
}
