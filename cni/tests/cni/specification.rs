//! The examples from CNI specification 1.1 ("Appendix: Examples", "Error"), and each verb's result
//! for every version and set of missing variables.

use std::collections::BTreeSet;
use std::ffi::OsString;

use cni::args::{Command, Environment};
use cni::config::{NetConf, Strictness};
use cni::error::{CniError, Code};
use cni::handler::{self, Assigned, Detach, Verb};
use cni::plugin;
use cni::result::{CniResult, Version};
use cni::rpc::CniRequest;
use serde_json::{Value, json};

/// Returns the result of the example's `bridge` plugin.
fn bridge_answer() -> Value {
    json!({
        "cniVersion": "1.1.0",
        "ips": [{ "address": "10.1.0.5/16", "gateway": "10.1.0.1", "interface": 2 }],
        "routes": [{ "dst": "0.0.0.0/0" }],
        "interfaces": [
            { "name": "cni0", "mac": "00:11:22:33:44:55" },
            { "name": "veth3243", "mac": "55:44:33:22:11:11" },
            { "name": "eth0", "mac": "99:88:77:66:55:44", "sandbox": "/var/run/netns/blue" }
        ],
        "dns": { "nameservers": ["10.1.0.1"] }
    })
}

#[test]
fn bridge_example_converts_to_every_version() {
    let answer = bridge_answer();
    let result = CniResult::from_json(Version::V1_1_0, &answer).unwrap();
    assert_eq!(result.to_json(Version::V1_1_0), answer);
    for version in Version::ALL {
        let told = result.to_json(version);
        assert_eq!(told["cniVersion"], version.as_str());
        assert_eq!(told["dns"]["nameservers"], json!(["10.1.0.1"]), "{told}");
        let is_old = version <= Version::V0_2_0;
        let address = if is_old { &told["ip4"]["ip"] } else { &told["ips"][0]["address"] };
        assert_eq!(*address, "10.1.0.5/16", "{told}");
        let names_family = matches!(version, Version::V0_3_0 | Version::V0_3_1 | Version::V0_4_0);
        assert_eq!(told["ips"][0].get("version").is_some(), names_family, "{told}");
    }
}

#[test]
fn ipam_example_round_trips() {
    let answer = json!({
        "cniVersion": "1.1.0",
        "ips": [{ "address": "10.1.0.5/16", "gateway": "10.1.0.1" }],
        "routes": [{ "dst": "0.0.0.0/0" }],
        "dns": { "nameservers": ["10.1.0.1"] }
    });
    let result = CniResult::from_json(Version::V1_1_0, &answer).unwrap();
    assert_eq!(result.to_json(Version::V1_1_0), answer);
}

#[test]
fn example_configurations_are_accepted() {
    // The configurations that the runtime derives from `dbnet` for its first and second plugins.
    let first = json!({
        "cniVersion": "1.1.0", "name": "dbnet", "type": "weft-cni",
        "ipam": { "type": "host-local", "subnet": "10.1.0.0/16", "gateway": "10.1.0.1" },
        "dns": { "nameservers": ["10.1.0.1"] }
    });
    let conf = NetConf::read(&first, Strictness::Strict).unwrap();
    assert_eq!((conf.name.as_str(), conf.delegate.as_deref()), ("dbnet", Some("host-local")));
    assert_eq!(conf.dns.nameservers, ["10.1.0.1"]);

    let second = json!({
        "cniVersion": "1.1.0", "name": "dbnet", "type": "weft-cni",
        "runtimeConfig": { "mac": "00:11:22:33:44:66" },
        "prevResult": bridge_answer()
    });
    let conf = NetConf::read(&second, Strictness::Strict).unwrap();
    assert_eq!(conf.mac, Some([0x00, 0x11, 0x22, 0x33, 0x44, 0x66]));
    assert_eq!(conf.previous.unwrap().interfaces.len(), 3);

    // `bridge` delegating IPAM to weft-cni.
    let mut bridge = first;
    bridge["type"] = json!("bridge");
    bridge["bridge"] = json!("cni0");
    bridge["keyA"] = json!(["some more", "plugin specific", "configuration"]);
    bridge["ipam"] = json!({ "type": "weft-cni", "routes": [{ "dst": "0.0.0.0/0" }] });
    let conf = NetConf::read(&bridge, Strictness::Strict).unwrap();
    assert!(conf.is_ipam);
}

/// Returns the example's result after `tuning` has changed the MAC address.
fn last_answer() -> Value {
    let mut answer = bridge_answer();
    answer["cniVersion"] = json!("1.0.0");
    answer["interfaces"][2]["mac"] = json!("00:11:22:33:44:66");
    answer
}

/// Interprets the example's `portmap` or `bridge` call with weft-cni as the plugin.
fn call(command: Command, config: Value) -> Verb {
    let mut config = config;
    for (key, value) in [("cniVersion", "1.0.0"), ("name", "dbnet"), ("type", "weft-cni")] {
        config[key] = json!(value);
    }
    config["prevResult"] = last_answer();
    let environment = Environment {
        command,
        container_id: "c0ffee".into(),
        netns: "/var/run/netns/blue".into(),
        ifname: "eth0".into(),
        args: String::new(),
    };
    let request = CniRequest { environment, config, delegated: None };
    handler::interpret(&request).expect("the example is understood")
}

fn portmap() -> Value {
    let ports = json!([{ "hostPort": 8080, "containerPort": 80, "protocol": "tcp" }]);
    json!({ "runtimeConfig": { "portMappings": ports } })
}

#[test]
fn portmap_example_keeps_mapping_and_prev_result() {
    let Verb::Add(attach) = call(Command::Add, portmap()) else { panic!("not ADD") };
    let [port] = attach.conf.port_mappings[..] else { panic!("{:?}", attach.conf.port_mappings) };
    assert_eq!((port.protocol.number(), port.host_port, port.container_port), (6, 8080, 80));
    assert_eq!(port.host_ip, None);
    assert_eq!(attach.conf.previous.unwrap().to_json(Version::V1_0_0), last_answer());
}

#[test]
fn check_example_compares_with_final_result() {
    let ipam = json!({ "type": "host-local", "subnet": "10.1.0.0/16", "gateway": "10.1.0.1" });
    let bridge = json!({ "ipam": ipam, "dns": { "nameservers": ["10.1.0.1"] } });
    for config in [bridge, portmap()] {
        let Verb::Check(check) = call(Command::Check, config) else { panic!("not CHECK") };
        let mut assigned = Assigned {
            mac: [0x00, 0x11, 0x22, 0x33, 0x44, 0x66],
            mtu: 1450,
            addresses: vec!["10.1.0.5".parse().unwrap()],
            gateways: vec!["10.1.0.1".parse().unwrap()],
            host_end: None,
        };
        assert_eq!(handler::broken_promises(&check, &assigned), Vec::<String>::new());
        // The MAC address that `bridge` returned, before `tuning` changed it.
        assigned.mac = [0x99, 0x88, 0x77, 0x66, 0x55, 0x44];
        assert_eq!(
            handler::broken_promises(&check, &assigned),
            ["MAC: 00:11:22:33:44:66 in prevResult, assigned 99:88:77:66:55:44"]
        );
    }
}

#[test]
fn the_examples_del_names_the_attachment() {
    let expected = Detach {
        container_id: "c0ffee".into(),
        ifname: "eth0".into(),
        netns: Some("/var/run/netns/blue".into()),
        network: "dbnet".into(),
    };
    assert_eq!(call(Command::Del, portmap()), Verb::Del(expected));
}

#[test]
fn result_converts_to_every_version() {
    let newest = json!({
        "cniVersion": "1.1.0",
        "interfaces": [{
            "name": "eth0", "mac": "0a:58:0a:f4:01:05", "mtu": 1450, "sandbox": "/var/run/netns/blue"
        }],
        "ips": [
            { "address": "10.244.1.5/32", "gateway": "10.244.1.1", "interface": 0 },
            { "address": "fd00::5/128", "gateway": "fd00::1", "interface": 0 }
        ],
        "routes": [{ "dst": "0.0.0.0/0", "gw": "10.244.1.1" }, { "dst": "::/0", "gw": "fd00::1" }],
        "dns": { "nameservers": ["10.96.0.10"], "search": ["a.example"], "options": ["ndots:5"] }
    });
    let without_mtu = json!({
        "cniVersion": "1.0.0",
        "interfaces": [{
            "name": "eth0", "mac": "0a:58:0a:f4:01:05", "sandbox": "/var/run/netns/blue"
        }],
        "ips": [
            { "address": "10.244.1.5/32", "gateway": "10.244.1.1", "interface": 0 },
            { "address": "fd00::5/128", "gateway": "fd00::1", "interface": 0 }
        ],
        "routes": [{ "dst": "0.0.0.0/0", "gw": "10.244.1.1" }, { "dst": "::/0", "gw": "fd00::1" }],
        "dns": { "nameservers": ["10.96.0.10"], "search": ["a.example"], "options": ["ndots:5"] }
    });
    let with_families = json!({
        "cniVersion": "0.4.0",
        "interfaces": [{
            "name": "eth0", "mac": "0a:58:0a:f4:01:05", "sandbox": "/var/run/netns/blue"
        }],
        "ips": [
            { "version": "4", "address": "10.244.1.5/32", "gateway": "10.244.1.1", "interface": 0 },
            { "version": "6", "address": "fd00::5/128", "gateway": "fd00::1", "interface": 0 }
        ],
        "routes": [{ "dst": "0.0.0.0/0", "gw": "10.244.1.1" }, { "dst": "::/0", "gw": "fd00::1" }],
        "dns": { "nameservers": ["10.96.0.10"], "search": ["a.example"], "options": ["ndots:5"] }
    });
    let oldest = json!({
        "cniVersion": "0.2.0",
        "ip4": {
            "ip": "10.244.1.5/32", "gateway": "10.244.1.1",
            "routes": [{ "dst": "0.0.0.0/0", "gw": "10.244.1.1" }]
        },
        "ip6": {
            "ip": "fd00::5/128", "gateway": "fd00::1",
            "routes": [{ "dst": "::/0", "gw": "fd00::1" }]
        },
        "dns": { "nameservers": ["10.96.0.10"], "search": ["a.example"], "options": ["ndots:5"] }
    });
    let result = CniResult::from_json(Version::V1_1_0, &newest).unwrap();
    for (version, form) in [
        ("0.1.0", &oldest),
        ("0.2.0", &oldest),
        ("0.3.0", &with_families),
        ("0.3.1", &with_families),
        ("0.4.0", &with_families),
        ("1.0.0", &without_mtu),
        ("1.1.0", &newest),
    ] {
        let mut expected = form.clone();
        expected["cniVersion"] = json!(version);
        assert_eq!(result.to_json(Version::from_text(version).unwrap()), expected);
    }
}

#[test]
fn an_error_looks_as_in_the_example() {
    let error = CniError::new(Code::INVALID_CONFIG, "Invalid Configuration")
        .with_details("Network 192.168.0.0/31 too small to allocate from.");
    let expected = json!({
        "cniVersion": "1.1.0", "code": 7, "msg": "Invalid Configuration",
        "details": "Network 192.168.0.0/31 too small to allocate from."
    });
    assert_eq!(error.to_json(Version::V1_1_0), expected);
}

const VARIABLES: [(&str, &str); 5] = [
    ("CNI_CONTAINERID", "c0ffee"),
    ("CNI_NETNS", "/var/run/netns/blue"),
    ("CNI_IFNAME", "eth0"),
    ("CNI_ARGS", "IgnoreUnknown=1"),
    ("CNI_PATH", "/opt/cni/bin"),
];

/// Each verb's required variables and the version that introduced it.
const VERBS: [(&str, &[&str], Version); 6] = [
    ("ADD", &["CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME"], Version::V0_1_0),
    ("DEL", &["CNI_CONTAINERID", "CNI_IFNAME"], Version::V0_1_0),
    ("CHECK", &["CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME"], Version::V0_4_0),
    ("GC", &[], Version::V1_1_0),
    ("STATUS", &[], Version::V1_1_0),
    ("VERSION", &[], Version::V0_1_0),
];

#[test]
fn every_verb_in_every_version_with_every_set_of_missing_variables() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("nobody.sock");
    let mut tried = 0;
    for (verb, required, since) in VERBS {
        for version in Version::ALL {
            for missing in 0..1_u32 << VARIABLES.len() {
                let is_missing = |ix: usize| missing >> ix & 1 == 1;
                let variable = |name: &str| match name {
                    "CNI_COMMAND" => Some(OsString::from(verb)),
                    _ => {
                        let ix = VARIABLES.iter().position(|(known, _)| *known == name)?;
                        (!is_missing(ix)).then(|| VARIABLES[ix].1.into())
                    }
                };
                let config = json!({
                    "cniVersion": version.as_str(), "name": "weft", "type": "weft-cni",
                    "socket": socket, "prevResult": {}, "cni.dev/valid-attachments": []
                });
                let outcome = plugin::run(variable, config.to_string().as_bytes());
                let absent: BTreeSet<&str> = (VARIABLES.iter().enumerate())
                    .filter(|(ix, (name, _))| is_missing(*ix) && required.contains(name))
                    .map(|(_, (name, _))| *name)
                    .collect();
                let case = format!("{verb} {} without {absent:?}", version.as_str());
                check(&case, verb, &absent, version < since, &outcome);
                tried += 1;
            }
        }
    }
    assert_eq!(tried, 6 * 7 * 32);
}

fn check(
    case: &str,
    verb: &str,
    absent: &BTreeSet<&str>,
    is_too_old: bool,
    outcome: &plugin::Outcome,
) {
    let output = outcome.output.clone().unwrap_or_default();
    let code = output.get("code").and_then(Value::as_u64);
    let details = output.get("details").and_then(Value::as_str).unwrap_or_default();
    let expected = match verb {
        "VERSION" => None,
        _ if !absent.is_empty() => Some(4),
        _ if is_too_old => Some(1),
        // No daemon is running: DEL is recorded, and the other verbs ask for a retry.
        "DEL" => None,
        "STATUS" => Some(50),
        _ => Some(11),
    };
    assert_eq!((outcome.success, code), (expected.is_none(), expected), "{case}: {output}");
    for name in absent {
        assert!(details.contains(&format!("{name} is missing")), "{case}: {output}");
    }
}
