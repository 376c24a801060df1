//! The files and derived names of release 0.1.2 that can be checked without a daemon.
//!
//! The daemons of [`crate::features`] and [`crate::fast_path`] wrote the files. Each is loaded and written again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use clusterset::table::{Table, Writer};
use flowlog::{Log, Query};
use jiff::Timestamp;
use objects::membership::Membership;
use overlay::entries::Entry;
use overlay::node_id::NodeId;
use overlay::pods::saved;
use serde_json::{Value, from_value, json};

use crate::frozen;
use crate::support::{self, assert_covers_json, json_lines_of_gzip};

#[test]
fn link_records_and_catalogs_load_completely_and_are_written_compatibly() {
    let entries = |name| from_value::<Vec<Arc<Entry>>>(support::json(name)["entries"].take());
    let records = entries("0.1.2/state/links.json").unwrap();
    let catalogs = entries("0.1.2/state/link-catalogs.json").unwrap();
    let mut table = Table::default();
    table.merge(records.iter().chain(&catalogs));

    let writer = Writer { node: NodeId([1; 16]), now_ms: 0 };
    let links = table.links().iter().map(|(id, link)| table.link_entry(*id, Some(link), writer));
    let removed = table.removed().into_iter();
    let removed = removed.map(|(id, removed)| table.removal_entry(id, removed, writer));
    let written = Vec::from_iter(links.chain(removed));
    let value = |entry: &Entry| serde_json::from_str::<Value>(entry.value().unwrap()).unwrap();
    for record in &records {
        let same = written.iter().find(|entry| entry.key() == record.key());
        assert_covers_json("record", &value(record), &value(same.expect("the record is readable")));
    }

    let west = table.links().values().find(|link| link.title() == "west").unwrap();
    let catalog = table.catalog(west.id).unwrap();
    assert_eq!(catalog.exports(), 1);
    assert_eq!(catalog.rejected(), 0);
}

#[test]
fn the_flow_log_loads_completely_and_is_written_compatibly() {
    let file = fs::read(support::fixture("0.1.2/state/flow-log.gz")).unwrap();
    let released = json_lines_of_gzip(&file);
    let saved_at: Timestamp = from_value(released[1]["period"]["saved"].clone()).unwrap();
    let now = saved_at + Duration::from_secs(60);
    let mut log = Log::new(now, []);
    log.load(&file, now).unwrap();

    let query = Query { edges: true, ..Query::default() };
    let mut edges = json!(log.query(&query, now))["edges"].take();
    edges.as_array_mut().unwrap().sort_by_key(|edge| {
        json!([edge["client"]["name"], edge["server"]["name"], edge["port"]]).to_string()
    });
    support::assert_covers_file("0.1.2/flow-log-edges.json", &edges);

    // The second line has gained the downtime.
    let written = json_lines_of_gzip(&log.snapshot(true, now).encode().unwrap());
    assert_eq!(written[0], released[0]);
    support::assert_covers_file("0.1.2/flow-log-period.json", &written[1]);

    // The records have no order. The open flows are those of one daemon, and are not passed on.
    let records = released.as_array().unwrap().iter().skip(2);
    for line in records.filter(|line| line.get("open").is_none()) {
        let mut candidates = written.as_array().unwrap().iter();
        assert!(candidates.any(|other| support::difference("", line, other).is_none()), "{line}");
    }
}

#[test]
fn departed_pods_load_completely() {
    let name = "0.1.2/run/departed-pods.json";
    let pods = saved::decode(support::text(name).as_bytes()).unwrap();
    let written = serde_json::from_slice(&saved::encode(&pods).unwrap()).unwrap();
    support::assert_covers_file(name, &written);
}

#[test]
fn lookups_are_resumed_completely() {
    let dir = tempfile::tempdir().unwrap();
    let path = support::copy("0.1.2/run/lookups", dir.path());
    let released = fs::read(&path).unwrap();
    let header = released.split(|byte| *byte == b'\n').next().unwrap();
    let (_format, boot_id) = str::from_utf8(header).unwrap().rsplit_once(' ').unwrap();
    let control = support::control(dir.path(), boot_id);
    control.resume_flows();
    fs::remove_file(&path).unwrap();
    control.saved_flows().finish();

    // The remaining time follows the two addresses.
    let mut written = fs::read(&path).unwrap();
    let time = header.len() + 1 + 32;
    let remaining = |file: &[u8]| u32::from_ne_bytes(*file[time..].first_chunk().unwrap());
    assert!((remaining(&released) / 2..=remaining(&released)).contains(&remaining(&written)));
    written[time..time + 4].copy_from_slice(&released[time..time + 4]);
    assert_eq!(written, released);
}

#[test]
fn network_labels_are_written_and_read_as_in_the_release() {
    let membership = Membership {
        network: "front".into(),
        is_internal: true,
        aliases: vec!["web".into(), "www".into()],
        addresses: vec!["10.244.1.2".parse().unwrap(), "fd00:10:244:1::2".parse().unwrap()],
        fixed: vec!["172.30.0.5".parse().unwrap()],
        subnets: vec!["172.30.0.0/24".parse().unwrap(), "fd00:30::/64".parse().unwrap()],
    };
    support::assert_covers_file("0.1.2/network-labels.json", &json!(membership.labels("web")));
    let labels: BTreeMap<String, String> =
        from_value(support::json("0.1.2/network-labels.json")).unwrap();
    let labels = labels.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    assert_eq!(Membership::all(&labels), [membership]);
}

#[test]
fn aliases_are_derived_as_in_the_release() {
    let mut aliases = BTreeSet::new();
    for id in [[0; 16], [0xff; 16], *b"0123456789abcdef"].map(NodeId) {
        for underlay in ["192.168.1.10", "fd00:1::a"] {
            let alias = overlay::alias::of(id, underlay.parse().unwrap());
            assert!(overlay::alias::is_alias(alias));
            aliases.insert(format!("{id} {alias}"));
        }
    }
    frozen::assert_covered("aliases.txt", &aliases);
}
