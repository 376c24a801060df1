//! Parsing of CNI requests and construction of results, without I/O.
//!
//! The plugin validates a request before it calls the daemon, so invalid requests fail even while
//! the daemon is down. The daemon validates it again because it does not trust its clients.

use std::net::IpAddr;
use std::path::PathBuf;

use ipnetwork::IpNetwork;

use crate::args::{Command, Environment};
use crate::config::{NetConf, Strictness};
use crate::error::{CniError, Code};
use crate::result::{CniResult, Interface, Ip, Route, Version};
use crate::rpc::CniRequest;
use crate::runtime_config::{self, Mac};

/// A validated request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verb {
    /// Attach a container.
    Add(Attach),
    /// Detach a container. Repeating it is not an error, and neither is a namespace that is gone.
    Del(Detach),
    /// Compare an attachment with the result of ADD.
    Check(Check),
    /// Release the network's attachments that are not listed as valid.
    Gc(Collect),
    /// Report whether ADD would work with this configuration.
    Status(NetConf),
}

/// The parameters of ADD.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attach {
    /// The container's id.
    pub container_id: String,
    /// The interface's name inside the container.
    pub ifname: String,
    /// The path of the container's namespace.
    pub netns: PathBuf,
    /// The pod, if the runtime identified it.
    pub pod: Option<PodIdentity>,
    /// The exact addresses to assign, at most one per family: requested through `ips`, `CNI_ARGS`
    /// or `args.cni`, or allocated by a delegated IPAM plugin.
    pub ips: Vec<IpAddr>,
    /// The requested MAC address.
    pub mac: Option<Mac>,
    /// Whether another IPAM plugin chose the addresses.
    pub is_delegated: bool,
    /// The configuration.
    pub conf: NetConf,
}

/// The parameters of GC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Collect {
    /// The name of the network.
    pub network: String,
    /// The container IDs and interfaces to keep. All other attachments of the network are released.
    pub valid: Vec<(String, String)>,
}

/// The parameters of DEL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Detach {
    /// The container's id.
    pub container_id: String,
    /// The interface's name inside the container.
    pub ifname: String,
    /// The path of the container's namespace, if there still is one.
    pub netns: Option<PathBuf>,
    /// The name of the network.
    pub network: String,
}

/// The parameters of CHECK.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// The attachment, as at ADD.
    pub attach: Attach,
    /// The result of ADD, including the parts from other plugins.
    pub promised: CniResult,
}

/// The identity of a pod, from `CNI_ARGS`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodIdentity {
    /// `K8S_POD_NAMESPACE`.
    pub namespace: String,
    /// `K8S_POD_NAME`.
    pub name: String,
    /// `K8S_POD_UID`, which older runtimes omit.
    pub uid: Option<String>,
}

/// The settings assigned to an attachment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assigned {
    /// The interface's Ethernet address.
    pub mac: [u8; 6],
    /// The interface's MTU in bytes.
    pub mtu: u32,
    /// Its addresses, at most one per family.
    pub addresses: Vec<IpAddr>,
    /// The gateways, at most one per family.
    pub gateways: Vec<IpAddr>,
    /// The name of the host end, if the interface is a veth.
    pub host_end: Option<String>,
}

/// Interprets a request.
///
/// # Errors
/// With the specification's code for the problem. VERSION is rejected: the plugin handles it.
pub fn interpret(request: &CniRequest) -> Result<Verb, CniError> {
    let CniRequest { environment, config, .. } = request;
    environment.validate()?;
    let strictness = match environment.command {
        Command::Del | Command::Gc => Strictness::Lenient,
        Command::Add | Command::Check | Command::Status | Command::Version => Strictness::Strict,
    };
    let conf = NetConf::read(config, strictness)?;
    match environment.command {
        Command::Add => Ok(Verb::Add(attach(request, conf)?)),
        Command::Del => Ok(Verb::Del(Detach {
            container_id: environment.container_id.clone(),
            ifname: environment.ifname.clone(),
            netns: Some(&environment.netns).filter(|path| !path.is_empty()).map(PathBuf::from),
            network: conf.name,
        })),
        Command::Check => {
            require_version(Version::V0_4_0, conf.version, Command::Check)?;
            let promised = conf.previous.clone().ok_or_else(|| {
                CniError::new(Code::INVALID_CONFIG, "invalid network configuration")
                    .with_details("`prevResult` is required for CHECK")
            })?;
            Ok(Verb::Check(Check { attach: attach(request, conf)?, promised }))
        }
        Command::Gc => {
            require_version(Version::V1_1_0, conf.version, Command::Gc)?;
            // Treating a missing list as empty would release every attachment.
            let valid = conf.valid.ok_or_else(|| {
                CniError::new(Code::INVALID_CONFIG, "invalid network configuration")
                    .with_details("`cni.dev/valid-attachments` is required for GC")
            })?;
            Ok(Verb::Gc(Collect { network: conf.name, valid }))
        }
        Command::Status => {
            require_version(Version::V1_1_0, conf.version, Command::Status)?;
            Ok(Verb::Status(conf))
        }
        Command::Version => Err(CniError::new(
            Code::INVALID_ENVIRONMENT,
            "VERSION is answered by the plugin, not by the daemon",
        )),
    }
}

/// Builds the result of ADD: the previous plugins' result followed by this attachment.
pub fn add_result(attach: &Attach, assigned: &Assigned) -> CniResult {
    let defaults = assigned.gateways.iter().map(|gateway| (default_for(*gateway), *gateway));
    add_result_via(attach, assigned, &defaults.collect::<Vec<_>>())
}

/// Like [`add_result`], with explicit routes and gateways. Only one of a pod's interfaces has the
/// default routes (see [`crate::link::configure_pod`]).
pub fn add_result_via(
    attach: &Attach,
    assigned: &Assigned,
    routes: &[(IpNetwork, IpAddr)],
) -> CniResult {
    let gateway_for = |address: &IpAddr| {
        assigned.gateways.iter().copied().find(|gateway| gateway.is_ipv4() == address.is_ipv4())
    };
    let inside = Interface {
        name: attach.ifname.clone(),
        mac: mac_text(assigned.mac),
        mtu: Some(assigned.mtu),
        sandbox: attach.netns.display().to_string(),
        ..Interface::default()
    };
    let outside = assigned.host_end.clone().map(|name| Interface { name, ..Interface::default() });
    let ours = CniResult {
        interfaces: [inside].into_iter().chain(outside).collect(),
        ips: assigned
            .addresses
            .iter()
            .map(|address| Ip {
                address: IpNetwork::from(*address),
                gateway: gateway_for(address),
                interface: Some(0),
            })
            .collect(),
        routes: routes.iter().map(|(to, gateway)| Route::via(*to, *gateway)).collect(),
        dns: attach.conf.dns.clone(),
    };
    let mut result = attach.conf.previous.clone().unwrap_or_default();
    result.append(ours);
    result
}

/// Builds the result of ADD in IPAM mode: addresses with their subnet's prefix length and no
/// interface (CNI specification 1.1, "Delegated plugins").
pub fn ipam_result(attach: &Attach, assigned: &Assigned, leases: &[IpNetwork]) -> CniResult {
    let ips = assigned.addresses.iter().map(|address| {
        let lease = leases.iter().find(|lease| lease.contains(*address));
        let subnet = lease.and_then(|lease| IpNetwork::new(*address, lease.prefix()).ok());
        Ip {
            address: subnet.unwrap_or_else(|| IpNetwork::from(*address)),
            gateway: assigned.gateways.iter().copied().find(|gw| gw.is_ipv4() == address.is_ipv4()),
            interface: None,
        }
    });
    CniResult {
        ips: ips.collect(),
        routes: attach.conf.routes.clone(),
        dns: attach.conf.dns.clone(),
        ..CniResult::default()
    }
}

/// Lists the assigned addresses that are missing from `prevResult`, for CHECK in IPAM mode.
pub fn missing_addresses(check: &Check, assigned: &Assigned) -> Vec<String> {
    let is_promised =
        |address: &&IpAddr| check.promised.ips.iter().any(|ip| ip.address.ip() == **address);
    let missing = assigned.addresses.iter().filter(|address| !is_promised(address));
    missing.map(|address| format!("address {address}: assigned, but not in prevResult")).collect()
}

/// Lists the differences between `prevResult` and the recorded assignment, ignoring what other
/// plugins in the chain added. Empty if they match.
pub fn broken_promises(check: &Check, assigned: &Assigned) -> Vec<String> {
    let Check { attach, promised } = check;
    let ours =
        |interface: &Interface| interface.name == attach.ifname && !interface.sandbox.is_empty();
    let Some(ix) = promised.interfaces.iter().position(ours) else {
        return vec![format!("the result of ADD has no interface {}", attach.ifname)];
    };
    let mut broken = Vec::new();
    let mac = mac_text(assigned.mac);
    let promised_mac = &promised.interfaces[ix].mac;
    if !promised_mac.is_empty() && !promised_mac.eq_ignore_ascii_case(&mac) {
        broken.push(format!("MAC: {promised_mac:.64} in prevResult, assigned {mac}"));
    }
    let given = promised_addresses(check);
    for address in given.iter().filter(|address| !assigned.addresses.contains(address)) {
        broken.push(format!("address {address}: in prevResult, but not assigned"));
    }
    for address in assigned.addresses.iter().filter(|address| !given.contains(address)) {
        broken.push(format!("address {address}: assigned, but not in prevResult"));
    }
    broken
}

/// Returns this interface's addresses in `prevResult`.
pub(crate) fn promised_addresses(check: &Check) -> Vec<IpAddr> {
    let Check { attach, promised } = check;
    let ours =
        |interface: &Interface| interface.name == attach.ifname && !interface.sandbox.is_empty();
    let Some(ix) = promised.interfaces.iter().position(ours) else { return Vec::new() };

    let own = promised.ips.iter().filter(|ip| ip.interface == Some(ix));
    own.map(|ip| ip.address.ip()).collect()
}

/// Returns the destinations of this interface's non-default routes in `prevResult`.
pub fn promised_ranges(check: &Check) -> Vec<IpNetwork> {
    let Check { attach, promised } = check;
    let ours =
        |interface: &Interface| interface.name == attach.ifname && !interface.sandbox.is_empty();
    let ix = promised.interfaces.iter().position(ours);
    let gateways: Vec<IpAddr> =
        (promised.ips.iter()).filter(|ip| ip.interface == ix).filter_map(|ip| ip.gateway).collect();
    let ours = |route: &&Route| route.gw.is_some_and(|gateway| gateways.contains(&gateway));
    let routes = promised.routes.iter().filter(|route| route.dst.prefix() > 0).filter(ours);
    routes.map(|route| route.dst).collect()
}

fn attach(request: &CniRequest, conf: NetConf) -> Result<Attach, CniError> {
    let environment = &request.environment;
    let arguments = Arguments::read(environment)?;
    let mut ips = conf.ips.clone();
    let chosen = request.delegated.iter().flatten();
    for ip in arguments.ips.iter().chain(chosen) {
        runtime_config::add(&mut ips, *ip).map_err(|why| {
            CniError::new(Code::INVALID_CONFIG, "conflicting addresses").with_details(why)
        })?;
    }
    let mac = match (conf.mac, arguments.mac) {
        (Some(one), Some(other)) if one != other => {
            return Err(CniError::new(Code::INVALID_CONFIG, "conflicting MAC addresses")
                .with_details("`runtimeConfig.mac` and MAC in CNI_ARGS are not the same"));
        }
        (one, other) => one.or(other),
    };
    Ok(Attach {
        container_id: environment.container_id.clone(),
        ifname: environment.ifname.clone(),
        netns: environment.netns.clone().into(),
        pod: arguments.pod,
        ips,
        mac,
        is_delegated: request.delegated.is_some(),
        conf,
    })
}

/// The parsed `CNI_ARGS`.
struct Arguments {
    pod: Option<PodIdentity>,
    ips: Vec<IpAddr>,
    mac: Option<Mac>,
}

impl Arguments {
    fn read(environment: &Environment) -> Result<Self, CniError> {
        let wrong = |why: String| {
            CniError::new(Code::INVALID_ENVIRONMENT, "missing or invalid environment variables")
                .with_details(format!("CNI_ARGS: {why}"))
        };
        let (mut ips, mut mac) = (Vec::new(), None);
        for (key, value) in environment.pairs()? {
            match key {
                "IP" => {
                    for text in value.split(',').filter(|text| !text.is_empty()) {
                        let ip = runtime_config::address(text).ok_or_else(|| {
                            wrong(format!("IP has an invalid address {text:.64?}"))
                        })?;
                        runtime_config::add(&mut ips, ip).map_err(wrong)?;
                    }
                }
                "MAC" if !value.is_empty() => {
                    mac = Some(runtime_config::mac(value).map_err(wrong)?);
                }
                _ => {}
            }
        }
        Ok(Self { pod: pod_identity(environment)?, ips, mac })
    }
}

/// Reads the pod identity from `CNI_ARGS`. Unknown keys are an error unless `IgnoreUnknown` is set
/// (CONVENTIONS.md of the specification, "CNI_ARGS").
fn pod_identity(environment: &Environment) -> Result<Option<PodIdentity>, CniError> {
    let (mut namespace, mut name, mut uid) = (None, None, None);
    let (mut ignore_unknown, mut unknown) = (false, None);
    for (key, value) in environment.pairs()? {
        match key {
            "K8S_POD_NAMESPACE" => namespace = Some(value),
            "K8S_POD_NAME" => name = Some(value),
            "K8S_POD_UID" => uid = Some(value).filter(|uid| !uid.is_empty()),
            "K8S_POD_INFRA_CONTAINER_ID" | "IP" | "MAC" => {}
            "IgnoreUnknown" => {
                ignore_unknown = matches!(value, "1" | "t" | "T" | "true" | "TRUE" | "True");
            }
            _ => unknown = unknown.or(Some((key, value))),
        }
    }
    if let (Some((key, value)), false) = (unknown, ignore_unknown) {
        return Err(CniError::new(Code::UNSUPPORTED_FIELD, "unsupported key in CNI_ARGS")
            .with_details(format!(
                "`{key:.64}` is {value:.64?}: remove it, or add IgnoreUnknown=1"
            )));
    }
    match (namespace, name) {
        (Some(namespace), Some(name)) if !namespace.is_empty() && !name.is_empty() => {
            Ok(Some(PodIdentity {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
                uid: uid.map(str::to_owned),
            }))
        }
        _ => Ok(None),
    }
}

fn require_version(first: Version, version: Version, command: Command) -> Result<(), CniError> {
    if version >= first {
        return Ok(());
    }
    Err(CniError::new(
        Code::INCOMPATIBLE_VERSION,
        format!("the configuration does not allow {command}"),
    )
    .with_details(format!(
        "{command} requires version {}, but cniVersion is {}",
        first.as_str(),
        version.as_str()
    )))
}

fn default_for(gateway: IpAddr) -> IpNetwork {
    let any: IpAddr = match gateway {
        IpAddr::V4(_) => std::net::Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
    };
    IpNetwork::new(any, 0).expect("0 is a prefix length of either family")
}

fn mac_text(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn request(command: Command, config: Value) -> CniRequest {
        CniRequest {
            environment: Environment {
                command,
                container_id: "c0ffee".into(),
                netns: "/run/netns/blue".into(),
                ifname: "eth0".into(),
                args: "IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=web-0;COLOR=1".into(),
            },
            config,
            delegated: None,
        }
    }

    fn config(version: &str) -> Value {
        json!({ "cniVersion": version, "name": "weft", "type": "weft-cni" })
    }

    fn assigned() -> Assigned {
        Assigned {
            mac: [0x0a, 0x58, 0x0a, 0xf4, 0x01, 0x05],
            mtu: 1450,
            addresses: vec!["10.244.1.5".parse().unwrap(), "fd00:10:244:1::5".parse().unwrap()],
            gateways: vec!["10.244.1.1".parse().unwrap(), "fd00:10:244:1::1".parse().unwrap()],
            host_end: None,
        }
    }

    fn attach_of(request: &CniRequest) -> Attach {
        let Verb::Add(attach) = interpret(request).unwrap() else { panic!("not ADD") };
        attach
    }

    #[test]
    fn add_is_parsed_and_result_is_built() {
        let attach = attach_of(&request(Command::Add, config("1.1.0")));
        assert_eq!(
            attach.pod,
            Some(PodIdentity { namespace: "default".into(), name: "web-0".into(), uid: None })
        );
        assert_eq!(
            add_result(&attach, &assigned()).to_json(attach.conf.version),
            json!({
                "cniVersion": "1.1.0",
                "interfaces": [{
                    "name": "eth0", "mac": "0a:58:0a:f4:01:05", "mtu": 1450,
                    "sandbox": "/run/netns/blue"
                }],
                "ips": [
                    { "address": "10.244.1.5/32", "gateway": "10.244.1.1", "interface": 0 },
                    { "address": "fd00:10:244:1::5/128", "gateway": "fd00:10:244:1::1",
                      "interface": 0 }
                ],
                "routes": [
                    { "dst": "0.0.0.0/0", "gw": "10.244.1.1" },
                    { "dst": "::/0", "gw": "fd00:10:244:1::1" }
                ]
            })
        );
    }

    #[test]
    fn add_result_extends_previous_result() {
        let mut config = config("1.0.0");
        config["prevResult"] = json!({
            "cniVersion": "1.0.0",
            "interfaces": [{ "name": "lo", "sandbox": "/run/netns/blue" }, { "name": "cni0" }],
            "ips": [{ "address": "127.0.0.1/8", "interface": 0 }],
            "dns": { "nameservers": ["10.1.0.1"] }
        });
        let attach = attach_of(&request(Command::Add, config));
        let result = add_result(&attach, &assigned()).to_json(attach.conf.version);
        assert_eq!(result["interfaces"][0], json!({ "name": "lo", "sandbox": "/run/netns/blue" }));
        assert_eq!(result["interfaces"][2]["name"], "eth0");
        assert_eq!(result["ips"][0], json!({ "address": "127.0.0.1/8", "interface": 0 }));
        assert_eq!(result["ips"][1]["interface"], 2);
        assert_eq!(result["dns"], json!({ "nameservers": ["10.1.0.1"] }));
    }

    #[test]
    fn del_tolerates_missing_namespace_and_unknown_keys() {
        let mut del = request(Command::Del, config("1.0.0"));
        del.environment.netns.clear();
        del.config["tomorrow"] = json!(true);
        del.config["prevResult"] = json!("nonsense");
        let expected = Verb::Del(Detach {
            container_id: "c0ffee".into(),
            ifname: "eth0".into(),
            netns: None,
            network: "weft".into(),
        });
        assert_eq!(interpret(&del).unwrap(), expected);
    }

    #[test]
    fn check_needs_the_result_of_add() {
        let error = interpret(&request(Command::Check, config("1.0.0"))).unwrap_err();
        assert_eq!(error.code, Code(7));
        assert!(error.details.contains("prevResult"), "{error}");
    }

    #[test]
    fn check_reports_differences() {
        let attach = attach_of(&request(Command::Add, config("1.0.0")));
        let mut config = config("1.0.0");
        config["prevResult"] = add_result(&attach, &assigned()).to_json(Version::V1_0_0);
        let Verb::Check(check) = interpret(&request(Command::Check, config)).unwrap() else {
            panic!("not CHECK");
        };
        assert_eq!(broken_promises(&check, &assigned()), Vec::<String>::new());
        let mut other = assigned();
        other.mac[5] = 6;
        other.addresses[0] = "10.244.1.6".parse().unwrap();
        assert_eq!(
            broken_promises(&check, &other),
            [
                "MAC: 0a:58:0a:f4:01:05 in prevResult, assigned 0a:58:0a:f4:01:06",
                "address 10.244.1.5: in prevResult, but not assigned",
                "address 10.244.1.6: assigned, but not in prevResult",
            ]
        );
        let mut elsewhere = check;
        elsewhere.attach.ifname = "net1".into();
        assert_eq!(broken_promises(&elsewhere, &assigned()).len(), 1);
    }

    #[test]
    fn commands_require_a_minimum_version() {
        for (command, version, code) in [
            (Command::Check, "0.3.1", Some(1)),
            (Command::Status, "1.0.0", Some(1)),
            (Command::Status, "1.1.0", None),
            (Command::Gc, "1.0.0", Some(1)),
            (Command::Gc, "1.1.0", Some(7)),
            (Command::Add, "0.1.0", None),
            (Command::Del, "0.1.0", None),
            (Command::Add, "3.0.0", Some(1)),
            (Command::Version, "1.0.0", Some(4)),
        ] {
            let answer = interpret(&request(command, config(version)));
            let found = answer.err().map(|error| error.code.0);
            assert_eq!(found, code, "{command} {version}");
        }
    }

    #[test]
    fn interpret_validates_the_environment() {
        let mut add = request(Command::Add, config("1.0.0"));
        add.environment.container_id = "../../etc".into();
        add.environment.ifname.clear();
        let error = interpret(&add).unwrap_err();
        assert_eq!(error.code, Code(4));
        assert!(error.details.contains("CNI_IFNAME is missing"), "{error}");
        assert!(error.details.contains("CNI_CONTAINERID"), "{error}");
    }

    #[test]
    fn unknown_args_require_ignore_unknown() {
        let mut add = request(Command::Add, config("1.0.0"));
        add.environment.args = "COLOR=red".into();
        let error = interpret(&add).unwrap_err();
        assert_eq!(error.code, Code(2));
        assert!(error.details.contains("`COLOR` is \"red\""), "{error}");
        add.environment.args = "COLOR=red;IgnoreUnknown=true".into();
        assert_eq!(attach_of(&add).pod, None);
    }

    #[test]
    fn cni_args_addresses_must_match_configuration() {
        let mut add = request(Command::Add, config("1.0.0"));
        add.environment.args = "IP=10.244.1.9,fd00::9;MAC=c2:11:22:33:44:55".into();
        add.config["runtimeConfig"] = json!({ "ips": ["10.244.1.9/24"] });
        let asked = attach_of(&add);
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(asked.ips, [ip("10.244.1.9"), ip("fd00::9")]);
        assert_eq!(asked.mac, Some([0xc2, 0x11, 0x22, 0x33, 0x44, 0x55]));
        add.config["runtimeConfig"] = json!({ "ips": ["10.244.1.10"] });
        assert_eq!(interpret(&add).unwrap_err().code, Code(7));
        add.config["runtimeConfig"] = json!({ "mac": "c2:11:22:33:44:56" });
        assert_eq!(interpret(&add).unwrap_err().code, Code(7));
        for wrong in ["IP=10.244.1", "IP=10.0.0.1,10.0.0.2", "MAC=01:00:00:00:00:01"] {
            add.environment.args = wrong.into();
            assert_eq!(interpret(&add).unwrap_err().code, Code(4), "{wrong}");
        }
    }

    #[test]
    fn delegated_addresses_are_requested() {
        let mut add = request(Command::Add, config("1.0.0"));
        add.delegated = Some(vec!["10.244.1.9".parse().unwrap()]);
        let asked = attach_of(&add);
        assert_eq!((asked.ips.len(), asked.is_delegated), (1, true));
    }

    #[test]
    fn gc_lists_valid_attachments() {
        let mut gc = request(Command::Gc, config("1.1.0"));
        gc.environment.container_id.clear();
        gc.environment.netns.clear();
        gc.environment.ifname.clear();
        gc.config["cni.dev/valid-attachments"] = json!([{ "containerID": "a", "ifname": "eth0" }]);
        gc.config["tomorrow"] = json!(true);
        let valid = vec![("a".to_owned(), "eth0".to_owned())];
        assert_eq!(interpret(&gc).unwrap(), Verb::Gc(Collect { network: "weft".into(), valid }));
    }
}
