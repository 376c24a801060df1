//! Names that users and scripts depend on. The fixtures list those of the last release.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use api::events::Code;
use conf::schema::{Kind, SECTIONS};
use lab::Admin;
use node::admin;
use node::control::SharedControl;
use node::networks::Footprint;
use overlay::wireguard::Rejection;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::from_value;
use vswitch::verdict::Reason;

use crate::support::{self, assert_covers_json, http};
use crate::{frozen, lists};

/// Adds the subcommands, flags and flag values in the help of `weft PATH...`, recursively.
fn add_flags(path: &[&str], found: &mut BTreeSet<String>) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
    let output = command.args(path).arg("-h").env("COLUMNS", "1000").output().unwrap();
    assert!(output.status.success(), "{path:?}: {output:?}");
    let name = [&["weft"], path].concat().join(" ");
    let help = String::from_utf8(output.stdout).unwrap();
    let mut section = "";
    for line in help.lines() {
        let indent = line.len() - line.trim_start().len();
        let usage = line.trim_start().split("  ").next().unwrap();
        if indent == 0 && !line.is_empty() {
            section = line;
        } else if section == "Commands:" && indent == 2 && usage != "help" {
            add_flags(&[path, &[usage]].concat(), found);
        } else if indent <= 6 && usage.starts_with('-') {
            let value = if usage.contains('<') { " VALUE" } else { "" };
            let flags = usage.split([',', ' ']).filter(|word| word.starts_with('-'));
            for flag in flags {
                found.insert(format!("{name} {}{value}", flag.trim_end_matches('.')));
            }
        }
    }
    found.insert(name);
}

fn flags() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    // All but the first are hidden. `weft daemon` is `weftd`; `weft-cni` takes no arguments.
    let lab = ["hold", "emulate"].map(|name| ["lab", name]);
    let relay = ["containers", "relay"];
    for path in [&[][..], &["daemon"], &["man"], &lab[0], &lab[1], &relay] {
        add_flags(path, &mut found);
    }
    found
}

#[test]
fn subcommands_and_flags_remain() {
    frozen::assert_lines("flags.txt", &flags());
}

fn config_keys() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for section in SECTIONS {
        for field in section.fields {
            let key = format!("[{}] {}", section.name, field.name);
            if let Kind::Choice(choices) = field.kind {
                found.extend(choices.iter().map(|choice| format!("{key} = {choice}")));
            }
            found.insert(key);
        }
    }
    found
}

#[test]
fn configuration_keys_remain() {
    frozen::assert_covered("config-keys.txt", &config_keys());
}

fn event_codes() -> BTreeSet<String> {
    Code::ALL.iter().map(|code| format!("{code} {}", code.level().name())).collect()
}

#[test]
fn event_codes_remain() {
    frozen::assert_covered("event-codes.txt", &event_codes());
}

fn drop_reasons() -> BTreeSet<String> {
    let packets = Reason::ALL.iter().map(|reason| format!("packet {}", reason.as_str()));
    let gossip = lists::GOSSIP_REFUSALS.iter().map(|it| format!("gossip {}", it.name()));
    let tunnel = Rejection::ALL.map(|reason| format!("encryption {}", reason.name()));
    let sites = overlay::sites::DropReason::ALL.map(|reason| format!("site {}", reason.name()));
    let links = clusterset::gateway::DropReason::ALL.map(|(_, name)| format!("link {name}"));
    packets.chain(gossip).chain(tunnel).chain(sites).chain(links).collect()
}

#[test]
fn drop_reasons_remain() {
    frozen::assert_covered("drop-reasons.txt", &drop_reasons());
}

/// Each line of the fixture has the fields of one JSON object, or the values of one enumeration.
#[test]
fn json_names_remain() {
    let current = lists::json_names();
    let remains = |line: &&str| {
        let (topic, released) = line.split_once(": ").unwrap();
        let mut candidates = current.iter().filter(|(other, _)| *other == topic);
        candidates.any(|(_, names)| released.split(' ').all(|name| names.contains(&name)))
    };

    let released = frozen::text("json-names.txt");
    let changed = Vec::from_iter(released.lines().filter(|line| !remains(line)));
    assert_eq!(changed, [""; 0]);
}

/// Covers flattened fields and tagged enums too, which [`lists::json_names`] cannot list.
#[test]
fn admin_responses_load_completely() {
    fn check<T: Serialize + DeserializeOwned>(path: &str, _: fn(&Admin) -> anyhow::Result<T>) {
        let released = &frozen::json("responses.json")[path];
        assert!(!released.is_null(), "{path} was not recorded");
        let loaded: T = from_value(released.clone()).unwrap();
        // Through text, so that an `f32` is not widened.
        let current = serde_json::from_str(&serde_json::to_string(&loaded).unwrap()).unwrap();
        assert_covers_json(path, released, &current);
    }
    check("/v1/status", Admin::status);
    check("/v1/nodes", Admin::nodes);
    check("/v1/leases", Admin::leases);
    check("/v1/pods", Admin::pods);
    check("/v1/map/pods", Admin::map_pods);
    check("/v1/ipam", Admin::ipam);
    check("/v1/counters", Admin::counters);
    check("/v1/dns", Admin::dns);
    check("/v1/services", Admin::services);
    check("/v1/endpoints", Admin::endpoints);
    check("/v1/policies", Admin::policies);
    check("/v1/objects", Admin::objects);
    check("/v1/policy/list", Admin::policy_list);
    // The remaining functions only select the response type.
    check::<Footprint>("/v1/network", |_| unreachable!());
    check::<api::services::FlowsReport>("/v1/flows", |_| unreachable!());
    check::<dns::report::DnsAnswer>("/v1/dns/query", |_| unreachable!());
    check::<plan::explain::Explained>("/v1/explain", |_| unreachable!());
    check::<plan::policy::matrix::Matrix>("/v1/policy/matrix", |_| unreachable!());
}

/// Lists the name, type and labels of each metric. The tests of the manual keep its table current.
fn metrics() -> BTreeSet<String> {
    let rows = include_str!("../../docs/metrics.md").lines().filter(|row| row.starts_with("| `"));
    let describe = |row: &str| {
        let cells = row.split('|').map(str::trim).skip(1).take(3);
        Vec::from_iter(cells).join(" ").trim_end().replace('`', "")
    };
    rows.map(describe).collect()
}

#[test]
fn metrics_remain() {
    frozen::assert_covered("metrics.txt", &metrics());
}

#[test]
fn routes_remain() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _context = runtime.enter();
    let control = SharedControl::new(support::control(dir.path(), "boot"));
    let (_running, stop) = tokio::sync::watch::channel(false);
    let socket = dir.path().join("weftd.sock");
    let footprint = Footprint::of(&support::config_in(dir.path())).unwrap();
    let listener = plumbing::socket::bind(&socket).unwrap();
    runtime.spawn(admin::serve(listener, control.clone(), footprint, Arc::default(), stop.clone()));
    let listener = runtime.block_on(admin::bind_metrics(([127, 0, 0, 1], 0).into())).unwrap();
    let address = listener.local_addr().unwrap();
    runtime.spawn(admin::serve_metrics(listener, control, stop));

    let is_routed = |request: &str| {
        let timeout = Some(Duration::from_secs(60));
        let (status, head) = if request.contains(" /v1/") || request.starts_with("POST ") {
            let stream = UnixStream::connect(&socket).unwrap();
            stream.set_read_timeout(timeout).unwrap();
            let (status, head, _) = http(stream, request);
            (status, head)
        } else {
            let stream = TcpStream::connect(address).unwrap();
            stream.set_read_timeout(timeout).unwrap();
            let (status, head, _) = http(stream, request);
            (status, head)
        };
        // A handler's errors are JSON. The router's own are not, and neither are those for a
        // missing query parameter.
        head.contains("application/json") || ![400, 404, 405].contains(&status)
    };
    for unknown in [
        "GET /v1/unknown",
        "POST /v1/status",
        "GET /v1/explain",
        "POST /Plugin.Unknown",
        "GET /unknown",
    ] {
        assert!(!is_routed(unknown), "{unknown}");
    }
    let routes = frozen::text("routes.txt");
    let unrouted = Vec::from_iter(routes.lines().filter(|request| !is_routed(request)));
    assert_eq!(unrouted, [""; 0]);
}
