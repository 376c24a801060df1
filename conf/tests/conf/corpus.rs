//! Replays the committed fuzz corpora: `tests/fuzz/corpus/<target>/`.

#[path = "../../../tests/fuzz/src/conf_targets.rs"]
#[allow(unreachable_pub, reason = "in the fuzz package the same file is a public module")]
mod targets;

use harness::replay;

#[test]
fn journal() {
    replay("journal", targets::journal);
}

#[test]
fn node_file() {
    replay("node_file", targets::node_file);
}

#[test]
fn allocation() {
    replay("allocation", targets::allocation);
}

#[test]
fn manifests() {
    replay("manifests", targets::manifests);
}
