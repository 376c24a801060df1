//! The files that release 0.1.3 was the first to write. Each is loaded, and written again where it can be.
//!
//! The test of `docker-addresses.json` is beside its private reader.

use std::fs;
use std::path::Path;
use std::time::Duration;

use flowlog::Log;
use jiff::Timestamp;
use lab::{Labs, fault_status};
use objects::source::history::History;
use objects::source::scan::Found;
use objects::source::scan_loop::Scan;
use overlay::pods::saved;
use plan::outputs::host_guard::HostGuard;
use serde_json::{from_value, json};

use crate::common::{require_labs, within};
use crate::node::Node;
use crate::support::{self, DEADLINE, assert_covers_json, fixture, json_lines_of_gzip};

#[test]
fn peer_pods_load_completely() {
    let name = "0.1.3/state/peer-pods.json";

    let pods = saved::decode(support::text(name).as_bytes()).unwrap();

    let written = serde_json::from_slice(&saved::encode(&pods).unwrap()).unwrap();
    assert_covers_json(name, &support::json(name), &written);
}

#[test]
fn the_host_guard_loads_completely() {
    let name = "0.1.3/state/host-guard.json";

    let guard: HostGuard = from_value(support::json(name)).unwrap();

    assert!(!guard.is_empty());
    assert_covers_json(name, &support::json(name), &json!(guard));
}

#[test]
fn the_faults_of_a_node_load_completely() {
    let name = "0.1.3/run/faults.json";
    let dir = tempfile::tempdir().unwrap();
    let path = support::copy(name, dir.path());
    let wire = faults::Wire::start().unwrap();

    wire.restore(dir.path()).unwrap();

    fs::remove_file(&path).unwrap();
    wire.save(dir.path()).unwrap();
    assert_covers_json(name, &support::json(name), &support::read_json(&path));
}

#[test]
fn the_faults_of_a_lab_load() {
    let mut state = Labs::under(fixture("")).read("0.1.1").unwrap();
    state.nodes.clear();

    let faults = fault_status(&fixture("0.1.3/lab"), &state).unwrap();

    let titles = Vec::from_iter(faults.iter().map(|fault| fault.title.as_str()));
    assert_eq!(titles, Vec::from_iter(support::text("0.1.3/lab/titles.txt").lines()));
}

#[test]
fn the_flow_archive_loads_completely() {
    let file = fs::read(fixture("0.1.3/state/flow-archive.gz")).unwrap();
    let released = json_lines_of_gzip(&file);
    let saved_at: Timestamp = from_value(released[1]["period"]["saved"].clone()).unwrap();
    let now = saved_at + Duration::from_secs(60);
    let mut archive = Log::new(now, []);

    archive.load(&file, now).unwrap();

    let written = json_lines_of_gzip(&archive.snapshot(false, now).encode().unwrap());
    let edges = &released.as_array().unwrap()[2..];
    assert!(!edges.is_empty());
    for edge in edges {
        let mut candidates = written.as_array().unwrap().iter();
        assert!(candidates.any(|other| support::difference("", edge, other).is_none()), "{edge}");
    }
}

#[test]
fn the_manifest_history_gives_the_text_before_an_invalid_edit() {
    let found = |text: &str| Found::Text { file: "shop.yaml".into(), text: text.into() };
    let valid = found("{apiVersion: v1, kind: Namespace, metadata: {name: shop}}\n");
    let invalid = found("{apiVersion: v1, kind: Namespace, metadata: {name: shop\n");
    let dir = tempfile::tempdir().unwrap();
    for record in fs::read_dir(fixture("0.1.3/state/manifest-history")).unwrap() {
        let record = record.unwrap();
        fs::copy(record.path(), dir.path().join(record.file_name())).unwrap();
    }
    let mut history = History::open(dir.path().to_owned(), Path::new("/etc/weft/manifests"));
    let mut scan = Scan::Found(vec![invalid.clone()]);

    _ = history.replay(&mut scan);

    assert!(matches!(&scan, Scan::Found(texts) if *texts == [valid, invalid]), "{scan:?}");
}

#[test]
fn a_daemon_starts_on_the_files_and_keeps_the_addresses_of_a_service() {
    require_labs();
    // In this larger pool, a new Service would get another address.
    let mut node = Node::new("[services]\nload_balancer_pool = ['192.168.77.128/25']");
    for name in ["state/applied.json", "state/network", "run/kernel-table"] {
        let dir = node.path(name).with_file_name("");
        fs::create_dir_all(&dir).unwrap();
        support::copy(&format!("0.1.3/{name}"), &dir);
    }

    node.lab.start("n1").unwrap();

    within(DEADLINE, || {
        let services = node.call("GET /v1/services", None).to_string();
        let recorded = ["10.97.234.38", "192.168.77.246", "30103"];
        recorded.iter().all(|value| services.contains(value)).then_some(()).ok_or(services)
    });
    assert_eq!(fs::read_to_string(node.path("state/network")).unwrap(), "lab-compat\n");
    assert!(!node.path("run/kernel-table").exists(), "the former table was not emptied");
}
