//! Replays the committed fuzz corpora: `tests/fuzz/corpus/<target>/`.

#[path = "../fuzz/src/weft_targets.rs"]
#[allow(unreachable_pub, reason = "in the fuzz package the same file is a public module")]
mod targets;

use harness::replay;

#[test]
fn policies() {
    replay("policies", targets::policies);
}

#[test]
fn ingress() {
    replay("ingress", targets::ingress);
}

#[test]
fn http() {
    replay("http", targets::http);
}

#[test]
fn lab_file() {
    replay("lab_file", targets::lab_file);
}

#[test]
fn container_labels() {
    replay("container_labels", targets::container_labels);
}

#[test]
fn bgp() {
    replay("bgp", targets::bgp);
}

#[test]
fn flannel() {
    replay("flannel", targets::flannel);
}

#[test]
fn links() {
    replay("links", targets::links);
}

#[test]
fn flow_log() {
    replay("flow_log", targets::flow_log);
}

#[test]
fn legacy_matches() {
    replay("legacy_matches", targets::legacy_matches);
}

#[test]
fn docker_nftables() {
    replay("docker_nftables", targets::docker_nftables);
}

#[test]
fn input_rules() {
    replay("input_rules", targets::input_rules);
}

#[test]
fn host_guard() {
    replay("host_guard", targets::host_guard);
}

#[test]
fn fault_rule() {
    replay("fault_rule", targets::fault_rule);
}
