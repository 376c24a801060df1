//! Replays the committed fuzz corpora: `tests/fuzz/corpus/<target>/`.

#[path = "../../../tests/fuzz/src/cni_targets.rs"]
#[allow(unreachable_pub, reason = "in the fuzz package the same file is a public module")]
mod targets;

use harness::replay;

#[test]
fn cni() {
    replay("cni", targets::cni);
}
