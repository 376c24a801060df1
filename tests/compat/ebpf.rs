//! The eBPF maps of the last release. They outlive the daemon, whose successor opens them by name.
//!
//! The test compares declarations; `.ci/run bpf` checks that the object was built from them.

use std::collections::BTreeSet;

use crate::frozen;

/// Lists the macros, types and maps in `source`, each on one line and without comments.
fn declarations(source: &str) -> BTreeSet<String> {
    let (mut found, mut words) = (BTreeSet::new(), Vec::new());
    for line in source.lines() {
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

/// Lists the forms that an enum had before each of its values was appended, which changes no layout.
fn earlier_forms(declaration: &str) -> impl Iterator<Item = String> {
    let ends = declaration.match_indices(", ").filter(|_| declaration.starts_with("enum "));
    ends.map(|(end, _)| format!("{}, }};", &declaration[..end]))
}

#[test]
fn map_names_and_layouts_remain() {
    let mut found = declarations(include_str!("../../src/kernel/fast_path/bpf/maps.h"));
    // The meter's functions follow its map.
    let meter = include_str!("../../src/kernel/fast_path/bpf/meter.h");
    let map = meter.find("\nMAP(").unwrap();
    let end = map + meter[map..].find(';').unwrap();
    found.extend(declarations(&meter[..=end]));
    found.extend(Vec::from_iter(found.iter().flat_map(|it| earlier_forms(it))));

    frozen::assert_covered("ebpf-maps.txt", &found);
}
