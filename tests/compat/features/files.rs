//! The daemon's files, compared with those of release 0.1.2.
//!
//! The release ignores further fields, so it can read a file that has all of its own.

use std::fs;

use serde_json::{Value, json};

use crate::common::{eventually, within};
use crate::member::Member;
use crate::node::Node;
use crate::support::{
    self, DEADLINE, assert_covers_fields, assert_covers_json, json_lines_of_gzip,
};

/// The files whose content is the same in every run, by directory of the node.
const CONSTANT: [&str; 2] = ["state/withheld.json", "run/unhealthy.json"];

/// Those that have times or random values.
const VARIABLE: [&str; 4] =
    ["state/applied.json", "state/egress.json", "state/links.json", "state/link-catalogs.json"];

const FLOW_LOG: &str = "state/flow-log.gz";
const LOOKUPS: &str = "run/lookups";
const MARKER: &str = "state/applied-stored";

/// The places in a record of `lookups` that timers change: the remaining time, and whether it is in use.
const LOOKUP_TIME: std::ops::Range<usize> = 32..36;
const LOOKUP_USE: usize = 38;

fn released(name: &str) -> Vec<u8> {
    fs::read(support::fixture("0.1.2").join(name)).unwrap()
}

/// Lets the peer leave, stops the daemon, and compares its files with the release's.
pub(super) fn stop_and_compare(node: &mut Node, member: Member) {
    member.leave();
    let contains = |name: &str, part: &str| {
        fs::read_to_string(node.path(name)).is_ok_and(|text| text.contains(part))
    };
    eventually("the peer's addresses are saved", || contains("state/withheld.json", "8001"));
    eventually("the container's health is saved", || contains("run/unhealthy.json", "unhealthy"));
    node.lab.stop("n1").unwrap();

    let written = |name: &str| fs::read(node.path(name)).unwrap();
    for name in CONSTANT {
        assert_covers_json(name, &parse(&released(name)), &parse(&written(name)));
    }
    for name in VARIABLE {
        assert_covers_fields(name, &parse(&released(name)), &parse(&written(name)));
    }
    let released_log = json_lines_of_gzip(&released(FLOW_LOG));
    let written_log = json_lines_of_gzip(&written(FLOW_LOG));
    assert_covers_fields(FLOW_LOG, &released_log, &written_log);

    assert_eq!(lookups(&written(LOOKUPS)), lookups(&released(LOOKUPS)));
    assert!(node.path(MARKER).exists(), "{MARKER} is missing");
}

/// Parses a file, and the JSON in the values of its table entries.
fn parse(file: &[u8]) -> Value {
    let mut document: Value = serde_json::from_slice(file).unwrap();
    for list in ["entries", "objects"] {
        for entry in document.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(text) = entry["value"].as_str() {
                entry["value"] = serde_json::from_str(text).unwrap();
            }
        }
    }
    document
}

/// Returns a `lookups` file with one record, without the boot ID and what timers change.
fn lookups(file: &[u8]) -> Vec<u8> {
    let header_len = file.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    let (header, record) = file.split_at(header_len);
    let (format, _boot_id) = str::from_utf8(header).unwrap().rsplit_once(' ').unwrap();
    let mut record = record.to_vec();
    record[LOOKUP_TIME].fill(0);
    record[LOOKUP_USE] = 0;
    [format.as_bytes(), &record].concat()
}

/// Starts the daemon on the release's files. Its peers are gone, so it cannot learn their content again.
pub(super) fn start_on_those_of_the_release(node: &mut Node) {
    for name in CONSTANT.into_iter().chain(VARIABLE).chain([FLOW_LOG]) {
        support::copy(&format!("0.1.2/{name}"), node.path(name).parent().unwrap());
    }
    node.lab.start("n1").unwrap();
    support::assert_covers_file("0.1.2/reports.json", &within(DEADLINE, || reports(node)));

    // A new invitation makes the daemon write the records again.
    node.call("POST /v1/links", Some(json!({"invite": {}})));
    node.lab.stop("n1").unwrap();
    let written = |name: &str| parse(&fs::read(node.path(name)).unwrap());
    let released = |name: &str| parse(&released(name));
    for name in ["state/egress.json", "state/withheld.json"] {
        assert_covers_json(name, &released(name), &written(name));
    }
    for name in ["state/links.json", "state/link-catalogs.json"] {
        let kept = written(name)["entries"].take();
        for entry in released(name)["entries"].as_array().unwrap() {
            let same = kept.as_array().unwrap().iter().find(|kept| kept["key"] == entry["key"]);
            assert_covers_json(name, entry, same.unwrap_or(&Value::Null));
        }
    }
    assert!(!node.path("state/flow-log.gz.damaged").exists(), "the flow log was set aside");
}

/// What the daemon reports about the content of its files, once it holds its egress address.
fn reports(node: &Node) -> Result<Value, &'static str> {
    let unready = node.call("GET /v1/containers/unready", None);
    let admin = node.lab.admin("n1").unwrap();
    let egress = admin.egress_addresses().unwrap();
    let egress = egress.first().filter(|object| object.addresses[0].holder.is_some());
    let egress = egress.ok_or("the egress address has no holder")?;

    let links = admin.links().unwrap().links.into_iter();
    let links = links.map(|link| json!([link.id, link.cluster, link.ranges, link.exports]));
    let imports = admin.imports().unwrap().into_iter();
    let imports = imports.map(|import| {
        let clusters = Vec::from_iter(import.endpoints.keys());
        json!([import.name, import.derived, import.addresses, import.ports, clusters])
    });
    Ok(json!({
        "applied": node.call("GET /v1/applied?secrets=true", None),
        "egress": egress.addresses,
        "imports": Vec::from_iter(imports),
        "links": Vec::from_iter(links),
        "unready": Vec::from_iter(unready.as_object().unwrap().keys()),
    }))
}
