//! The reference pages that are generated from the code.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::sync::Arc;

use api::capability::CapabilityName;
use api::events::{Code, ExtraCode};
use node::control::{Control, Identity};
use overlay::node_id::NodeId;
use serde_json::{Value, from_value, json};
use vswitch::verdict::Reason;

/// Compares `docs/NAME` with `body`, or writes it.
#[track_caller]
pub(crate) fn assert_page(name: &str, title: &str, body: &str) {
    let command = "WEFT_WRITE_DOCS=1 cargo test --test docs";
    let expected =
        format!("# {title}\n\n<!-- Generated from the code by `{command}`. -->\n\n{body}");
    let path = super::root().join("docs").join(name);
    if std::env::var_os("WEFT_WRITE_DOCS").is_some() {
        fs::write(&path, &expected).unwrap();
    }
    assert!(fs::read_to_string(path).unwrap() == expected, "docs/{name} is stale: run {command}");
}

#[test]
fn events_page_is_current() {
    let mut page =
        "## Event codes\n\nEvery event is logged with its code and streamed by `weft watch`.\n\n\
                    | code | level | meaning | what to do |\n|---|---|---|---|\n"
            .to_owned();
    let codes =
        Code::ALL.iter().map(|code| (code.as_str(), code.level(), code.meaning(), code.remedy()));
    let extra = ExtraCode::ALL
        .iter()
        .map(|code| (code.as_str(), code.level(), code.meaning(), code.remedy()));
    for (code, level, meaning, remedy) in codes.chain(extra) {
        writeln!(page, "| `{code}` | {} | {meaning} | {remedy} |", level.name()).unwrap();
    }
    page += "\n## Drop reasons\n\n`weft counters` and `weft_dropped_packets_total` count drops by reason.\n\n\
             | reason | meaning |\n|---|---|\n";
    for reason in Reason::ALL {
        writeln!(page, "| `{reason}` | {} |", reason.describe()).unwrap();
    }
    page += "\n## Capabilities\n\n`weft status` lists the kernel capabilities that are off.\n\n\
             | name | meaning |\n|---|---|\n";
    for name in CapabilityName::ALL {
        writeln!(page, "| `{name}` | {} |", name.describe()).unwrap();
    }
    assert_page("events.md", "Events and drop reasons", &page);
}

/// Returns the metrics for the recorded admin responses of a cluster, so that labels appear.
fn sample_metrics() -> String {
    let dir = tempfile::tempdir().unwrap();
    let identity = Identity { id: NodeId([1; 16]), name: "n1".into(), boot_id: "boot".into() };
    let ipam = ipam::Ipam::open(&dir.path().join("pods.json")).unwrap();
    let config = Arc::new(conf::NodeConfig::new("docs", Vec::new()));
    let mut report = Control::new(config, identity, ipam).unwrap().report();
    let mut responses: Value =
        serde_json::from_str(include_str!("../compat/fixtures/responses.json")).unwrap();
    responses["/v1/status"]["api_server"] = json!({"server": "https://api.test", "synced": true});
    report.status = from_value(responses["/v1/status"].take()).unwrap();
    report.nodes = from_value(responses["/v1/nodes"].take()).unwrap();
    report.pods = from_value(responses["/v1/pods"].take()).unwrap();
    report.counters = from_value(responses["/v1/counters"].take()).unwrap();
    report.dns = from_value(responses["/v1/dns"].take()).unwrap();
    report.policies = from_value(responses["/v1/policies"].take()).unwrap();
    report.ipam = from_value(responses["/v1/ipam"].take()).unwrap();
    node::admin::metrics::encode(report).unwrap()
}

/// Returns the labels of a family that has no series in [`sample_metrics`].
fn unsampled_labels(name: &str) -> &'static str {
    match name {
        "weft_bgp_announced_prefixes" | "weft_bgp_session_up" => "`router`",
        "weft_dns_upstream_up" => "`server`, `zone`",
        "weft_encryption_dropped"
        | "weft_gossip_refused"
        | "weft_link_dropped"
        | "weft_site_dropped" => "`reason`",
        "weft_host_repairs" => "`part`",
        _ => panic!("{name} has no sample: list its labels here"),
    }
}

#[test]
fn metrics_page_is_current() {
    let text = sample_metrics();
    let mut rows = BTreeMap::new();
    // A family is its help line, its type line and its samples.
    for family in text.split("# HELP ").skip(1) {
        let mut lines = family.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
        let is_sampled = lines.clone().any(|line| line.starts_with(name));
        let pairs =
            lines.filter_map(|line| line.split_once('{')).flat_map(|(_, rest)| rest.split("\","));
        let labels: BTreeSet<_> =
            pairs.filter_map(|pair| Some(format!("`{}`", pair.split_once('=')?.0))).collect();
        let labels = if is_sampled {
            Vec::from_iter(labels).join(", ")
        } else {
            unsampled_labels(name).to_owned()
        };
        let name = if kind == "counter" { format!("{name}_total") } else { name.to_owned() };
        rows.insert(name, format!("{kind} | {labels} | {help}"));
    }
    let mut page =
        "`weftd` serves these at `/metrics` on the address of `listen` under `[metrics]`.\n\n\
                    | name | type | labels | meaning |\n|---|---|---|---|\n"
            .to_owned();
    for (name, row) in rows {
        writeln!(page, "| `{name}` | {row} |").unwrap();
    }
    page += "\n`weft_addresses_free` and `weft_addresses_used` have the same values as \
             `weft_ipam_free_addresses` and `weft_ipam_used_addresses`. Prefer the `weft_ipam_` \
             metrics, which also show the reuse delay.\n\n\
             The Ingress proxy has [its own metrics](ingress.md#operation).\n";
    assert_page("metrics.md", "Metrics", &page);
}
