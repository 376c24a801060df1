//! The network configuration that a runtime passes on standard input (CNI specification 1.1, "Plugin
//! configuration objects").

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use serde_json::{Map, Value};

use crate::args::is_name;
use crate::delegate::is_plugin_name;
use crate::error::{CniError, Code};
use crate::result::{CniResult, Dns, Route, Version};
use crate::runtime_config::{self, Bandwidth, Mac, PortMapping};

/// The default path of the daemon's socket.
pub const DEFAULT_SOCKET: &str = "/run/weft/weftd.sock";

/// How strictly to read a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strictness {
    /// Rejects unsupported fields by name, so that a pod never silently lacks a feature.
    Strict,
    /// Reads only the required fields. For DEL, which must work even if the conflist has changed.
    Lenient,
}

/// The conflist name that matches the daemon's network regardless of that network's name.
pub const DEFAULT_NAME: &str = "weft";

/// The device type of a pod's interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeviceKind {
    /// A TAP device: the shortest path to the switch.
    Tap,
    /// One end of a veth pair, for chained plugins that need the host end; see
    /// [`crate::link::Pair`].
    Veth,
}

/// A parsed network configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetConf {
    /// `cniVersion`: the specification version of the result.
    pub version: Version,
    /// `name`: the network's name.
    pub name: String,
    /// `network`: the daemon's network, if the conflist has a different name.
    pub network: Option<String>,
    /// `socket`: where the daemon listens.
    pub socket: PathBuf,
    /// `device`: the device type of the pod's interface.
    pub device: DeviceKind,
    /// `prevResult`: the result of earlier plugins in the chain or, for CHECK, the result of ADD.
    pub previous: Option<CniResult>,
    /// `args.cni.labels`: the pod's labels, if the runtime provides them (CONVENTIONS.md of the
    /// specification, "args in network config").
    pub labels: BTreeMap<String, String>,
    /// The requested addresses (`runtimeConfig.ips`, `args.cni.ips`).
    pub ips: Vec<IpAddr>,
    /// The requested MAC address (`runtimeConfig.mac`).
    pub mac: Option<Mac>,
    /// The bandwidth limits (`runtimeConfig.bandwidth`).
    pub bandwidth: Option<Bandwidth>,
    /// The host ports to forward to the container (`runtimeConfig.portMappings`).
    pub port_mappings: Vec<PortMapping>,
    /// The DNS settings for the result (`runtimeConfig.dns`, `dns`).
    pub dns: Dns,
    /// `ipam.type`: the delegated IPAM plugin.
    pub delegate: Option<String>,
    /// Whether this plugin only does IPAM: `type` is another plugin and `ipam.type` is this one.
    pub is_ipam: bool,
    /// `ipam.routes`, if this plugin only does IPAM.
    pub routes: Vec<Route>,
    /// `cni.dev/valid-attachments`: the container IDs and interfaces that GC must keep.
    pub valid: Option<Vec<(String, String)>>,
}

/// Keys that may appear in any plugin's configuration and need no action: `capabilities` is only a
/// declaration, and the specification makes `ipMasq` optional.
const IGNORED: [&str; 2] = ["capabilities", "ipMasq"];

/// Informational `runtimeConfig` keys, which need no action.
const INFORMATIONAL: [&str; 2] = ["cgroupPath", "io.kubernetes.cri.pod-annotations"];

/// The supported `runtimeConfig` keys, as named in a conflist's `capabilities`.
pub const CAPABILITIES: [&str; 5] = ["ips", "mac", "dns", "bandwidth", PORT_MAPPINGS];

/// The capability that uses ports on the host.
pub const PORT_MAPPINGS: &str = "portMappings";

/// The supported top-level keys. Unknown keys inside `args` are ignored.
const READ: [&str; 12] = [
    "cniVersion",
    "name",
    "type",
    "prevResult",
    "socket",
    "network",
    "device",
    "segment",
    "ipam",
    "runtimeConfig",
    "args",
    "dns",
];

impl NetConf {
    /// Reads a configuration.
    ///
    /// # Errors
    /// Code 1 for an unsupported version, 2 for an unsupported field or value, 6 for an unparsable
    /// `prevResult`, and 7 for any other invalid configuration.
    pub fn read(config: &Value, strictness: Strictness) -> Result<Self, CniError> {
        let object = config.as_object().ok_or_else(|| invalid("it is not a JSON object"))?;
        let version = version_of(config)?;
        let name = text(object, "name")?.ok_or_else(|| invalid("`name` is missing"))?;
        if !is_name(name) {
            return Err(invalid(format!(
                "`name` is {name:.64?}: start with a letter or digit, then letters, digits, `_`, \
                 `.` and `-`"
            )));
        }
        let ipam = object.get("ipam").and_then(Value::as_object).filter(|_| is_ipam(object));
        let socket = match text(ipam.unwrap_or(object), "socket")? {
            Some(path) if path.starts_with('/') => path,
            Some(path) => {
                return Err(invalid(format!("`socket` is {path:.64?}: must be an absolute path")));
            }
            None => DEFAULT_SOCKET,
        };
        let previous = match object.get("prevResult").filter(|value| !value.is_null()) {
            Some(_) if strictness == Strictness::Lenient => None,
            Some(value) => Some(CniResult::from_json(result_version(version, value)?, value)?),
            None => None,
        };
        if strictness == Strictness::Strict {
            if text(object, "type")?.is_none_or(str::is_empty) {
                return Err(invalid("`type` is missing"));
            }
            refuse_unsupported(object)?;
        }
        let mut conf = Self {
            version,
            name: name.to_owned(),
            network: None,
            socket: socket.into(),
            device: DeviceKind::Tap,
            previous,
            labels: BTreeMap::new(),
            ips: Vec::new(),
            mac: None,
            bandwidth: None,
            port_mappings: Vec::new(),
            dns: Dns::default(),
            delegate: None,
            is_ipam: is_ipam(object),
            routes: Vec::new(),
            valid: valid_attachments(object)?,
        };
        if !conf.is_ipam {
            conf.delegate = match strictness {
                Strictness::Strict => delegate_of(object)?,
                Strictness::Lenient => delegate_of(object).unwrap_or_default(),
            };
        }
        if strictness == Strictness::Strict {
            conf.network = text(object, "network")?.map(str::to_owned);
            conf.labels = labels_of(object)?;
            conf.ips = ips_of(object)?;
            conf.mac = mac_of(object)?;
            conf.bandwidth = bandwidth_of(object)?;
            if !conf.is_ipam {
                // In IPAM mode, these apply to the plugin that creates the interface.
                conf.port_mappings = port_mappings_of(object)?;
                conf.device = device_of(object)?;
            }
            conf.dns = dns_of(object)?;
            conf.routes = routes_of(object)?;
        }
        Ok(conf)
    }

    /// Checks that this conflist is meant for the daemon's network `own`, so that pods are not
    /// attached to the wrong network by mistake.
    ///
    /// # Errors
    /// Code 7 when the conflist is for another network.
    pub fn check_network(&self, own: &str) -> Result<(), CniError> {
        let (key, value) = match &self.network {
            Some(network) => ("network", network),
            None if self.name == DEFAULT_NAME => return Ok(()),
            None => ("name", &self.name),
        };
        if value == own {
            return Ok(());
        }
        Err(invalid(format!(
            "`{key}` is {value:.64?}, but this weftd serves the network {own:?}. To attach pods \
             to that network, set \"network\": {own:?}; otherwise set `socket` to the other \
             daemon's socket, such as /run/weft-{value:.64}/weftd.sock"
        )))
    }
}

/// Returns the version for the response, even if the rest of the configuration is invalid.
///
/// # Errors
/// Code 1 when it is not supported, 7 when it is not a string.
pub fn version_of(config: &Value) -> Result<Version, CniError> {
    match config.get("cniVersion").filter(|value| !value.is_null()) {
        // The specification's first version had no such field.
        None => Ok(Version::V0_1_0),
        Some(Value::String(text)) if text.is_empty() => Ok(Version::V0_1_0),
        Some(Value::String(text)) => Version::from_text(text),
        Some(other) => Err(invalid(format!("`cniVersion` is {other}: expected a string"))),
    }
}

/// A result may name its own version; otherwise it is the configuration's.
fn result_version(version: Version, result: &Value) -> Result<Version, CniError> {
    match result.get("cniVersion").and_then(Value::as_str) {
        Some(text) if !text.is_empty() => Version::from_text(text),
        Some(_) | None => Ok(version),
    }
}

/// Reads `args.cni.labels`: the conventional list of `{"key": …, "value": …}`, or an object.
fn labels_of(object: &Map<String, Value>) -> Result<BTreeMap<String, String>, CniError> {
    let labels = object.get("args").and_then(|args| args.get("cni")?.get("labels"));
    let pairs: Option<Vec<(&str, &str)>> = match labels {
        None | Some(Value::Null) => Some(Vec::new()),
        Some(Value::Array(list)) => list
            .iter()
            .map(|label| Some((label.get("key")?.as_str()?, label.get("value")?.as_str()?)))
            .collect(),
        Some(Value::Object(object)) => {
            object.iter().map(|(key, value)| Some((key.as_str(), value.as_str()?))).collect()
        }
        Some(Value::Bool(_) | Value::Number(_) | Value::String(_)) => None,
    };
    let pairs = pairs.ok_or_else(|| {
        invalid("`args.cni.labels` is invalid: expected [{\"key\": \"app\", \"value\": \"web\"}]")
    })?;
    let mut labels = BTreeMap::new();
    for (key, value) in pairs {
        if labels.insert(key.to_owned(), value.to_owned()).is_some_and(|former| former != value) {
            return Err(invalid(format!("`args.cni.labels` has two values for {key:.80?}")));
        }
    }
    Ok(labels)
}

/// The addresses of `runtimeConfig.ips` and `args.cni.ips` (CONVENTIONS.md of the specification).
fn ips_of(object: &Map<String, Value>) -> Result<Vec<IpAddr>, CniError> {
    let capability =
        object.get("runtimeConfig").and_then(|runtime_config| runtime_config.get("ips"));
    let argument = object.get("args").and_then(|args| args.get("cni")?.get("ips"));
    let mut ips = Vec::new();
    for (key, list) in [("runtimeConfig.ips", capability), ("args.cni.ips", argument)] {
        let list = match list {
            None | Some(Value::Null) => continue,
            Some(Value::Array(list)) => list,
            Some(other) => {
                return Err(invalid(format!(
                    "`{key}` is {:.64}: expected a list",
                    other.to_string()
                )));
            }
        };
        for entry in list {
            let text = entry.as_str().unwrap_or_default();
            let ip = runtime_config::address(text).ok_or_else(|| {
                invalid(format!(
                    "`{key}` has {:.64}: expected addresses such as \"10.244.1.9\"",
                    entry.to_string()
                ))
            })?;
            runtime_config::add(&mut ips, ip).map_err(|why| invalid(format!("`{key}`: {why}")))?;
        }
    }
    Ok(ips)
}

fn device_of(object: &Map<String, Value>) -> Result<DeviceKind, CniError> {
    match text(object, "device")? {
        None | Some("tap") => Ok(DeviceKind::Tap),
        Some("veth") => Ok(DeviceKind::Veth),
        Some(other) => {
            Err(invalid(format!("`device` is {other:.64?}: expected \"tap\" or \"veth\"")))
        }
    }
}

fn mac_of(object: &Map<String, Value>) -> Result<Option<Mac>, CniError> {
    let runtime_config = object.get("runtimeConfig").and_then(Value::as_object);
    let Some(text) =
        runtime_config.map(|runtime_config| text(runtime_config, "mac")).transpose()?.flatten()
    else {
        return Ok(None);
    };
    if text.is_empty() {
        return Ok(None);
    }
    let mac =
        runtime_config::mac(text).map_err(|why| invalid(format!("`runtimeConfig.mac`: {why}")))?;
    Ok(Some(mac))
}

fn bandwidth_of(object: &Map<String, Value>) -> Result<Option<Bandwidth>, CniError> {
    let Some(requested) = capability(object, "bandwidth") else { return Ok(None) };
    let wanted = runtime_config::bandwidth(&requested)
        .map_err(|why| invalid(format!("`runtimeConfig.bandwidth`: {why}")))?;
    Ok(Some(wanted).filter(|wanted| *wanted != Bandwidth::default()))
}

fn port_mappings_of(object: &Map<String, Value>) -> Result<Vec<PortMapping>, CniError> {
    let Some(requested) = capability(object, PORT_MAPPINGS) else { return Ok(Vec::new()) };
    runtime_config::port_mappings(&requested)
        .map_err(|why| invalid(format!("`runtimeConfig.portMappings`: {why}")))
}

/// Returns the value of a capability in `runtimeConfig`, if it is set.
///
/// containerd's CRI writes `ContainerPort` instead of the conventional `containerPort`, and `null`
/// for an empty list. Go plugins accept both forms, so this normalizes them.
fn capability(object: &Map<String, Value>, name: &str) -> Option<Value> {
    fn lowercase_initials(value: &Value) -> Value {
        match value {
            Value::Array(list) => list.iter().map(lowercase_initials).collect(),
            Value::Object(object) => {
                let lowercase = |key: &String| {
                    let mut key = key.clone();
                    if let Some(initial) = key.get_mut(..1) {
                        initial.make_ascii_lowercase();
                    }
                    key
                };
                let members = object.iter().filter(|(_, value)| !value.is_null());
                members.map(|(key, value)| (lowercase(key), value.clone())).collect()
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.clone(),
        }
    }
    let requested = object.get("runtimeConfig")?.get(name)?;
    (!is_empty(requested)).then(|| lowercase_initials(requested))
}

/// Reads the DNS settings. The pod-specific `runtimeConfig.dns` overrides the conflist's `dns`.
fn dns_of(object: &Map<String, Value>) -> Result<Dns, CniError> {
    #[derive(serde::Deserialize)]
    struct Capability {
        #[serde(default)]
        servers: Vec<String>,
        #[serde(default)]
        searches: Vec<String>,
        #[serde(default)]
        options: Vec<String>,
    }
    let unreadable =
        |key: &str, error: serde_json::Error| invalid(format!("cannot parse `{key}`: {error}"));
    if let Some(requested) = capability(object, "dns") {
        let Capability { servers, searches, options } = serde_json::from_value(requested)
            .map_err(|error| unreadable("runtimeConfig.dns", error))?;
        return Ok(Dns { nameservers: servers, search: searches, options, ..Dns::default() });
    }
    match object.get("dns").filter(|dns| !is_empty(dns)) {
        Some(dns) => serde_json::from_value(dns.clone()).map_err(|error| unreadable("dns", error)),
        None => Ok(Dns::default()),
    }
}

/// Reads `cni.dev/valid-attachments`, which early libcni versions call `cni.dev/attachments`.
fn valid_attachments(
    object: &Map<String, Value>,
) -> Result<Option<Vec<(String, String)>>, CniError> {
    const KEYS: [&str; 2] = ["cni.dev/valid-attachments", "cni.dev/attachments"];
    #[derive(serde::Deserialize)]
    struct Valid {
        #[serde(rename = "containerID")]
        container_id: String,
        ifname: String,
    }
    let found = KEYS.iter().filter_map(|key| Some((key, object.get(*key)?)));
    let Some((key, list)) = found.min_by_key(|(_, list)| list.is_null()) else { return Ok(None) };
    // Go encodes an empty list as null, for example after a node's last container is gone.
    if list.is_null() {
        return Ok(Some(Vec::new()));
    }
    let list: Vec<Valid> = serde_json::from_value(list.clone())
        .map_err(|error| invalid(format!("cannot parse `{key}`: {error}")))?;
    Ok(Some(list.into_iter().map(|valid| (valid.container_id, valid.ifname)).collect()))
}

/// The name of this plugin.
pub const PLUGIN: &str = "weft-cni";

/// Returns whether this is another plugin's configuration that delegates IPAM to this one.
fn is_ipam(object: &Map<String, Value>) -> bool {
    let named = |value: Option<&Value>| value.and_then(Value::as_str) == Some(PLUGIN);
    let ipam = object.get("ipam").and_then(|ipam| ipam.get("type"));
    named(ipam) && object.get("type").is_some_and(|own| !named(Some(own)))
}

/// Returns the IPAM plugin, unless it is this one.
fn delegate_of(object: &Map<String, Value>) -> Result<Option<String>, CniError> {
    let ipam = object.get("ipam").and_then(Value::as_object);
    let Some(name) = ipam.map(|ipam| text(ipam, "type")).transpose()?.flatten() else {
        return Ok(None);
    };
    match name {
        PLUGIN => Ok(None),
        name if is_plugin_name(name) => Ok(Some(name.to_owned())),
        name => Err(invalid(format!("`ipam.type` is {name:.64?}: expected a plugin name"))),
    }
}

fn routes_of(object: &Map<String, Value>) -> Result<Vec<Route>, CniError> {
    match object.get("ipam").and_then(|ipam| ipam.get("routes")).filter(|_| is_ipam(object)) {
        None | Some(Value::Null) => Ok(Vec::new()),
        Some(routes) => serde_json::from_value(routes.clone())
            .map_err(|error| invalid(format!("cannot parse `ipam.routes`: {error}"))),
    }
}

fn refuse_unsupported(object: &Map<String, Value>) -> Result<(), CniError> {
    if is_ipam(object) {
        // The remaining keys belong to the other plugin.
        return refuse_unknown_ipam(object, &["type", "socket", "routes"]);
    }
    if object.get("ipam").and_then(|ipam| ipam.get("type")).and_then(Value::as_str) == Some(PLUGIN)
    {
        refuse_unknown_ipam(object, &["type"])?;
    }
    if let Some(ipam) = object.get("ipam").and_then(Value::as_object)
        && !ipam.contains_key("type")
        && let Some((key, value)) = ipam.iter().next()
    {
        return Err(unsupported(
            &format!("ipam.{key}"),
            value,
            "addresses come from weftd; remove `ipam` from the configuration",
        ));
    }
    if let Some(runtime_config) = object.get("runtimeConfig").and_then(Value::as_object)
        && let Some((key, value)) = runtime_config.iter().find(|(key, value)| {
            !is_empty(value)
                && !CAPABILITIES.contains(&key.as_str())
                && !INFORMATIONAL.contains(&key.as_str())
        })
    {
        return Err(unsupported(
            &format!("runtimeConfig.{key}"),
            value,
            "remove it from `capabilities`, or chain a plugin that supports it",
        ));
    }
    let unknown = object.iter().find(|(key, _)| {
        !READ.contains(&key.as_str())
            && !IGNORED.contains(&key.as_str())
            && !key.starts_with("cni.dev/")
    });
    match unknown {
        Some((key, value)) => Err(unsupported(key, value, "unknown key")),
        None => Ok(()),
    }
}

fn refuse_unknown_ipam(object: &Map<String, Value>, known: &[&str]) -> Result<(), CniError> {
    let ipam = object.get("ipam").and_then(Value::as_object);
    let unknown = ipam.and_then(|ipam| ipam.iter().find(|(key, _)| !known.contains(&key.as_str())));
    match unknown {
        Some((key, value)) => Err(unsupported(
            &format!("ipam.{key}"),
            value,
            "addresses are allocated from the node's lease; configure this under [ipam] in \
             weft.toml",
        )),
        None => Ok(()),
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(object) => object.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

fn text<'a>(object: &'a Map<String, Value>, key: &str) -> Result<Option<&'a str>, CniError> {
    match object.get(key) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(other) => {
            Err(invalid(format!("`{key}` is {:.64}: expected a string", other.to_string())))
        }
    }
}

fn invalid(why: impl Into<String>) -> CniError {
    CniError::new(Code::INVALID_CONFIG, "invalid network configuration").with_details(why)
}

fn unsupported(key: &str, value: &Value, fix: &str) -> CniError {
    CniError::new(Code::UNSUPPORTED_FIELD, "unsupported field in the network configuration")
        .with_details(format!("`{key:.64}` is {:.256}: {fix}", value.to_string()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn strict(config: &Value) -> Result<NetConf, CniError> {
        NetConf::read(config, Strictness::Strict)
    }

    fn with(key: &str, value: Value) -> Value {
        let mut config = json!({ "cniVersion": "1.1.0", "name": "weft", "type": "weft-cni" });
        config[key] = value;
        config
    }

    #[test]
    fn conflist_for_another_network_is_rejected() {
        let check = |name: &str, network: Option<&str>| {
            let mut config = with("name", json!(name));
            config["network"] = json!(network);
            strict(&config).unwrap().check_network("prod").map_err(|error| error.details)
        };
        assert_eq!(check("weft", None), Ok(()));
        assert_eq!(check("prod", None), Ok(()));
        assert_eq!(check("podman", Some("prod")), Ok(()));
        let why = check("blue", None).unwrap_err();
        assert!(
            why.starts_with("`name` is \"blue\", but this weftd serves the network \"prod\""),
            "{why}"
        );
        assert!(why.contains("set \"network\": \"prod\""), "{why}");
        assert!(why.ends_with("/run/weft-blue/weftd.sock"), "{why}");
        assert!(check("weft", Some("blue")).unwrap_err().starts_with("`network` is \"blue\""));
    }

    #[test]
    fn port_mappings_are_ignored_in_ipam_mode() {
        let requested = json!({ "portMappings": [{ "hostPort": 8080, "containerPort": 80 }] });
        let conf = strict(&with("runtimeConfig", requested.clone())).unwrap();
        assert_eq!((conf.port_mappings.len(), conf.port_mappings[0].host_port), (1, 8080));
        let mut bridge = with("runtimeConfig", requested);
        bridge["type"] = json!("bridge");
        bridge["ipam"] = json!({ "type": "weft-cni" });
        assert_eq!(strict(&bridge).unwrap().port_mappings, []);
        let wrong = json!({ "portMappings": [{ "hostPort": 70000, "containerPort": 80 }] });
        let error = strict(&with("runtimeConfig", wrong.clone())).unwrap_err();
        assert_eq!(error.code, Code::INVALID_CONFIG);
        assert!(error.details.contains("`runtimeConfig.portMappings`: hostPort 70000"), "{error}");
        let lenient = NetConf::read(&with("runtimeConfig", wrong), Strictness::Lenient);
        assert_eq!(lenient.unwrap().port_mappings, [], "DEL must ignore invalid mappings");
    }

    #[test]
    fn containerd_capability_spelling_is_accepted() {
        let runtime_config = json!({
            "portMappings": [{ "HostPort": 8080, "ContainerPort": 80, "Protocol": "tcp", "HostIP": "" }],
            "bandwidth": { "IngressRate": 1_000_000, "IngressBurst": u32::MAX, "EgressRate": 0, "EgressBurst": 0 },
            "dns": { "Servers": ["10.96.0.10"], "Searches": ["b.example"], "Options": ["ndots:5"] },
        });
        let conf = strict(&with("runtimeConfig", runtime_config)).unwrap();
        assert_eq!(
            (conf.port_mappings[0].host_port, conf.port_mappings[0].container_port),
            (8080, 80)
        );
        assert_eq!(conf.bandwidth.unwrap().ingress_rate, 1_000_000);
        assert_eq!(
            (conf.dns.nameservers, conf.dns.options),
            (vec!["10.96.0.10".into()], vec!["ndots:5".into()])
        );
    }

    #[test]
    fn null_dns_lists_are_empty() {
        // containerd passes this on from the kubelet for `dnsPolicy: Default`.
        let dns = json!({ "Servers": ["192.0.2.53"], "Searches": null, "Options": null });
        let conf = strict(&with("runtimeConfig", json!({ "dns": dns }))).unwrap();
        assert_eq!(conf.dns.nameservers, ["192.0.2.53"]);
        assert_eq!((conf.dns.search, conf.dns.options), (vec![], vec![]));
    }

    #[test]
    fn minimal_configuration_uses_defaults() {
        let conf = strict(&json!({ "cniVersion": "1.0.0", "name": "weft", "type": "weft-cni" }));
        assert_eq!(
            conf.unwrap(),
            NetConf {
                device: DeviceKind::Tap,
                version: Version::V1_0_0,
                name: "weft".into(),
                network: None,
                socket: DEFAULT_SOCKET.into(),
                previous: None,
                labels: BTreeMap::new(),
                ips: Vec::new(),
                mac: None,
                bandwidth: None,
                port_mappings: Vec::new(),
                dns: Dns::default(),
                delegate: None,
                is_ipam: false,
                routes: Vec::new(),
                valid: None,
            }
        );
    }

    #[test]
    fn missing_version_defaults_to_0_1_0() {
        let conf = strict(&json!({ "name": "weft", "type": "weft-cni" })).unwrap();
        assert_eq!(conf.version, Version::V0_1_0);
    }

    #[test]
    fn standard_keys_are_accepted() {
        for (key, value) in [
            ("args", json!({ "labels": [{ "key": "a", "value": "b" }], "cni": { "ips": [] } })),
            ("capabilities", json!({ "portMappings": true })),
            ("runtimeConfig", json!({})),
            ("runtimeConfig", json!({ "portMappings": [], "mac": "" })),
            ("ipMasq", json!(true)),
            ("ipam", json!({})),
            ("dns", json!({ "nameservers": ["10.1.0.1"] })),
            ("cni.dev/attachments", json!([])),
            ("prevResult", Value::Null),
            ("socket", json!("/run/other.sock")),
        ] {
            strict(&with(key, value)).unwrap_or_else(|error| panic!("{key}: {error}"));
        }
    }

    #[test]
    fn unsupported_field_is_reported_with_its_value() {
        for (key, value, names) in [
            ("ipam", json!({ "subnet": "10.0.0.0/8" }), "`ipam.subnet` is \"10.0.0.0/8\""),
            ("ipam", json!({ "type": "weft-cni", "subnet": "a" }), "`ipam.subnet` is \"a\""),
            (
                "runtimeConfig",
                json!({ "infinibandGUID": "c2:11" }),
                "`runtimeConfig.infinibandGUID` is \"c2:11\"",
            ),
            ("sokcet", json!("/run/weft"), "`sokcet` is \"/run/weft\""),
        ] {
            let error = strict(&with(key, value.clone())).unwrap_err();
            assert_eq!(error.code, Code(2));
            assert!(error.details.contains(names), "{error}");
            NetConf::read(&with(key, value), Strictness::Lenient).unwrap();
        }
    }

    #[test]
    fn invalid_configuration_has_the_right_code() {
        for (config, code) in [
            (json!(null), 7),
            (json!([]), 7),
            (json!({ "cniVersion": "1.0.0", "type": "weft-cni" }), 7),
            (json!({ "cniVersion": "1.0.0", "name": "weft" }), 7),
            (with("name", json!("a b")), 7),
            (with("name", json!(5)), 7),
            (with("socket", json!("relative")), 7),
            (with("cniVersion", json!(1)), 7),
            (with("cniVersion", json!("9.0.0")), 1),
            (with("prevResult", json!({ "ips": 7 })), 6),
            (with("prevResult", json!({ "cniVersion": "7" })), 1),
        ] {
            assert_eq!(strict(&config).unwrap_err().code, Code(code), "{config}");
        }
    }

    #[test]
    fn labels_come_as_a_list_or_as_an_object() {
        let labels = |value: Value| strict(&with("args", json!({ "cni": { "labels": value } })));
        let wanted: BTreeMap<_, _> =
            [("app", "web"), ("tier", "")].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let list = json!([{ "key": "app", "value": "web" }, { "key": "tier", "value": "" }]);
        assert_eq!(labels(list).unwrap().labels, wanted);
        assert_eq!(labels(json!({ "app": "web", "tier": "" })).unwrap().labels, wanted);
        assert!(labels(Value::Null).unwrap().labels.is_empty());
        let twice = json!([{ "key": "app", "value": "a" }, { "key": "app", "value": "b" }]);
        for wrong in [json!("app=web"), json!([{ "key": "app" }]), json!({ "app": 1 }), twice] {
            let config = with("args", json!({ "cni": { "labels": wrong } }));
            let error = strict(&config).unwrap_err();
            assert_eq!(error.code, Code(7));
            assert!(error.details.contains("args.cni.labels"), "{error}");
            NetConf::read(&config, Strictness::Lenient).unwrap();
        }
    }

    #[test]
    fn ipam_is_delegated_in_both_directions() {
        let conf = strict(&with("ipam", json!({ "type": "host-local", "ranges": [] }))).unwrap();
        assert_eq!((conf.delegate.as_deref(), conf.is_ipam), (Some("host-local"), false));
        let own = strict(&with("ipam", json!({ "type": "weft-cni" }))).unwrap();
        assert_eq!((own.delegate, own.is_ipam), (None, false));
        assert_eq!(strict(&with("ipam", json!({ "type": "../x" }))).unwrap_err().code, Code(7));

        let mut bridge = with("type", json!("bridge"));
        bridge["isGateway"] = json!(true);
        bridge["ipam"] = json!({ "type": "weft-cni", "socket": "/run/other.sock", "routes": [{ "dst": "0.0.0.0/0" }] });
        let conf = strict(&bridge).unwrap();
        assert!(conf.is_ipam && conf.delegate.is_none() && conf.routes.len() == 1);
        assert_eq!(conf.socket, PathBuf::from("/run/other.sock"));
        bridge["ipam"]["subnet"] = json!("10.0.0.0/8");
        assert_eq!(strict(&bridge).unwrap_err().code, Code(2));
    }

    #[test]
    fn requested_addresses_must_agree() {
        let both = |capability: Value, argument: Value| {
            let mut config = with("runtimeConfig", json!({ "ips": capability }));
            config["args"] = json!({ "cni": { "ips": argument } });
            strict(&config).map(|conf| conf.ips)
        };
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(both(json!(["10.244.1.9/24"]), Value::Null).unwrap(), [ip("10.244.1.9")]);
        let dual = both(json!(["10.244.1.9", "fd00::9/64"]), json!(["10.244.1.9"])).unwrap();
        assert_eq!(dual, [ip("10.244.1.9"), ip("fd00::9")]);
        for (capability, argument) in [
            (json!(["10.244.1.9"]), json!(["10.244.1.10"])),
            (json!(["10.244.1.9", "10.244.1.10"]), Value::Null),
            (json!("10.244.1.9"), Value::Null),
            (json!([7]), Value::Null),
            (Value::Null, json!(["10.244.1"])),
        ] {
            let error = both(capability, argument).unwrap_err();
            assert_eq!(error.code, Code(7), "{error}");
            assert!(error.details.contains("ips`"), "{error}");
        }
    }

    #[test]
    fn mac_address_must_be_unicast() {
        let mac = |text: &str| strict(&with("runtimeConfig", json!({ "mac": text })));
        assert_eq!(
            mac("C2:11:22:33:44:55").unwrap().mac,
            Some([0xc2, 0x11, 0x22, 0x33, 0x44, 0x55])
        );
        for wrong in ["01:00:5e:00:00:01", "00:00:00:00:00:00", "c2:11:22:33:44", "nonsense"] {
            assert_eq!(mac(wrong).unwrap_err().code, Code(7), "{wrong}");
        }
    }

    #[test]
    fn runtime_dns_overrides_conflist_dns() {
        let mut config = with("dns", json!({ "nameservers": ["10.1.0.1"], "domain": "a.example" }));
        assert_eq!(strict(&config).unwrap().dns.nameservers, ["10.1.0.1"]);
        config["runtimeConfig"] = json!({ "dns": { "servers": ["10.96.0.10"], "searches": ["b.example"], "options": [] } });
        let dns = strict(&config).unwrap().dns;
        assert_eq!(
            (dns.nameservers, dns.search),
            (vec!["10.96.0.10".into()], vec!["b.example".into()])
        );
        assert_eq!(strict(&with("dns", json!({ "nameservers": 7 }))).unwrap_err().code, Code(7));
    }

    #[test]
    fn valid_attachments_have_two_spellings() {
        let list = json!([{ "containerID": "a", "ifname": "eth0" }, { "containerID": "b", "ifname": "net1" }]);
        let expected =
            vec![("a".to_owned(), "eth0".to_owned()), ("b".to_owned(), "net1".to_owned())];
        for key in ["cni.dev/valid-attachments", "cni.dev/attachments"] {
            let conf = NetConf::read(&with(key, list.clone()), Strictness::Lenient).unwrap();
            assert_eq!(conf.valid, Some(expected.clone()));
        }
        let wrong =
            NetConf::read(&with("cni.dev/valid-attachments", json!(["a"])), Strictness::Lenient);
        assert_eq!(wrong.unwrap_err().code, Code(7));
    }

    #[test]
    fn null_attachment_list_differs_from_missing_list() {
        let valid = |config: &Value| NetConf::read(config, Strictness::Lenient).unwrap().valid;
        // As libcni writes it for CRI-O on a node without pods.
        let mut config = with("cni.dev/valid-attachments", Value::Null);
        config["cni.dev/attachments"] = Value::Null;
        assert_eq!(valid(&config), Some(Vec::new()));
        config["cni.dev/attachments"] = json!([{ "containerID": "a", "ifname": "eth0" }]);
        assert_eq!(valid(&config).unwrap().len(), 1, "the non-null list wins");
        assert_eq!(valid(&with("ipMasq", Value::Null)), None);
    }

    #[test]
    fn previous_result_may_have_another_version() {
        let previous = json!({ "cniVersion": "0.2.0", "ip4": { "ip": "10.1.0.5/16" } });
        let conf = strict(&with("prevResult", previous)).unwrap();
        assert_eq!(conf.previous.unwrap().ips[0].address.to_string(), "10.1.0.5/16");
    }

    proptest! {
        #[test]
        fn hostile_configurations_never_panic(
            key in prop::sample::select(READ.to_vec()),
            text in "\\PC{0,20}",
        ) {
            for value in [json!(text), json!([text]), json!({ text.clone(): text }), json!(7)] {
                let config = with(key, value);
                let _ = strict(&config);
                let _ = NetConf::read(&config, Strictness::Lenient);
            }
        }
    }
}
