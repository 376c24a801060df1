//! Names that users and scripts depend on. Each function lists what the code supports; the
//! fixtures are the output of the same functions in the releases.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use api::events::{Code, ExtraCode};
use conf::schema::{Kind, SECTIONS};
use lab::Admin;
use node::admin;
use node::control::SharedControl;
use node::networks::Footprint;
use overlay::wireguard::Rejection;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{from_value, json};
use vswitch::verdict::Reason;

use crate::support::{self, assert_covers_all_lists, assert_covers_json, assert_covers_list, http};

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
    let lab = ["hold", "guard", "emulate"].map(|name| ["lab", name]);
    let relay = ["containers", "relay"];
    for path in [&[][..], &["daemon"], &["man"], &lab[0], &lab[1], &lab[2], &relay] {
        add_flags(path, &mut found);
    }
    found
}

#[test]
fn subcommands_and_flags_remain() {
    assert_covers_all_lists("flags.txt", &flags());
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
    assert_covers_all_lists("config-keys.txt", &config_keys());
}

fn event_codes() -> BTreeSet<String> {
    let codes = Code::ALL.iter().map(|code| (code.as_str(), code.level()));
    let extra = ExtraCode::ALL.iter().map(|code| (code.as_str(), code.level()));
    codes.chain(extra).map(|(code, level)| format!("{code} {}", level.name())).collect()
}

#[test]
fn event_codes_remain() {
    assert_covers_all_lists("event-codes.txt", &event_codes());
}

fn drop_reasons() -> BTreeSet<String> {
    let packets = Reason::ALL.iter().map(|reason| format!("packet {}", reason.as_str()));
    let gossip = crate::lists::GOSSIP_REFUSALS.iter().map(|it| format!("gossip {}", it.name()));
    let tunnel = Rejection::ALL.map(|reason| format!("encryption {}", reason.name()));
    let sites = overlay::sites::DropReason::ALL.map(|reason| format!("site {}", reason.name()));
    let links = clusterset::gateway::DropReason::ALL.map(|(_, name)| format!("link {name}"));
    packets.chain(gossip).chain(tunnel).chain(sites).chain(links).collect()
}

#[test]
fn drop_reasons_remain() {
    assert_covers_all_lists("drop-reasons.txt", &drop_reasons());
}

fn json_names() -> BTreeSet<String> {
    let types = crate::lists::JSON_TYPES.iter();
    types.flat_map(|(path, names)| names().iter().map(move |it| format!("{path} {it}"))).collect()
}

#[test]
fn json_names_remain() {
    assert_covers_all_lists("json-names.txt", &json_names());
}

/// Covers flattened fields and tagged enums too, which [`json_names`] cannot list.
#[test]
fn admin_responses_load_completely() {
    fn check<T: Serialize + DeserializeOwned>(path: &str, _: fn(&Admin) -> anyhow::Result<T>) {
        let released = &support::json("responses.json")[path];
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
    check::<admin::services::FlowsReport>("/v1/flows", |_| unreachable!());
    check::<dns::report::DnsAnswer>("/v1/dns/query", |_| unreachable!());
    check::<plan::explain::Explained>("/v1/explain", |_| unreachable!());
    check::<plan::policy::matrix::Matrix>("/v1/policy/matrix", |_| unreachable!());
}

/// The metrics of 0.1.0. Later ones need a running daemon: see [`crate::node`] and
/// [`crate::features`].
fn metrics() -> BTreeSet<String> {
    let dir = tempfile::tempdir().unwrap();
    let mut report = support::control(dir.path(), "boot").report();
    // Data from a running cluster, because a family without samples shows no labels.
    let mut responses = support::json("responses.json");
    responses["/v1/status"]["api_server"] = json!({"server": "https://api.test", "synced": true});
    report.status = from_value(responses["/v1/status"].take()).unwrap();
    report.nodes = from_value(responses["/v1/nodes"].take()).unwrap();
    report.pods = from_value(responses["/v1/pods"].take()).unwrap();
    report.counters = from_value(responses["/v1/counters"].take()).unwrap();
    report.dns = from_value(responses["/v1/dns"].take()).unwrap();
    report.policies = from_value(responses["/v1/policies"].take()).unwrap();
    report.ipam = from_value(responses["/v1/ipam"].take()).unwrap();

    support::metric_names(&admin::metrics::encode(report).unwrap())
}

#[test]
fn metrics_remain() {
    assert_covers_list("metrics.txt", &metrics());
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
    let routes = ["routes.txt", "0.1.1/routes.txt", "0.1.2/routes.txt"].map(support::text).concat();
    let unrouted = Vec::from_iter(routes.lines().filter(|request| !is_routed(request)));
    assert_eq!(unrouted, [""; 0]);
}
