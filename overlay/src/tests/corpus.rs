//! Replays the committed fuzz corpora: `tests/fuzz/corpus/<target>/`.

#[path = "../../../tests/fuzz/src/overlay_targets.rs"]
#[allow(unreachable_pub, reason = "in the fuzz package the same file is a public module")]
mod targets;

use harness::replay;

#[test]
fn vxlan() {
    replay("vxlan", targets::vxlan);
}

#[test]
fn gossip() {
    replay("gossip", targets::gossip);
}

#[test]
fn seal() {
    replay("seal", targets::seal);
}

#[test]
fn key_file() {
    replay("key_file", targets::key_file);
}

#[test]
fn state() {
    replay("state", targets::state);
}

#[test]
fn node_id() {
    replay("node_id", targets::node_id);
}

#[test]
fn saved_pods() {
    replay("saved_pods", targets::saved_pods);
}

#[test]
fn underlay_pin() {
    replay("underlay_pin", targets::underlay_pin);
}

#[test]
fn wireguard_messages() {
    replay("wireguard", targets::wireguard);
}

#[test]
fn sites() {
    replay("sites", targets::sites);
}
