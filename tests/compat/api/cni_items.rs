//! Fields, variants and signatures in `cni`.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

use super::{any, output, paths::*};

api! { mod cni::args;
    is_ifname(&str) -> bool;
    is_name(&str) -> bool;
}
api! { cni::args::Command; enum {Add {}, Del {}, Check {}, Gc {}, Status {}, Version {}}
    ALL = [This; 6];
    as_str(This) -> &str;
}
api! { Environment; struct {command: cni::args::Command, container_id: String, netns: String,
    ifname: String, args: String}
    read(fn(&str) -> Option<std::ffi::OsString>) -> Result<This, CniError>;
    validate(&This) -> Result<(), CniError>;
    pairs(&This) -> Result<Vec<(&str, &str)>, CniError>;
}
api! { mod cni::config;
    CAPABILITIES = [&str; 5];
    DEFAULT_NAME = &str;
    DEFAULT_SOCKET = &str;
    PLUGIN = &str;
    PORT_MAPPINGS = &str;
    version_of(&serde_json::Value) -> Result<Version, CniError>;
}
api! { DeviceKind; enum {Tap {}, Veth {}} }
api! { NetConf; struct {version: Version, name: String, network: Option<String>, socket: PathBuf,
    device: DeviceKind, previous: Option<CniResult>, labels: BTreeMap<String, String>, ips:
    Vec<IpAddr>, mac: Option<cni::runtime_config::Mac>, bandwidth:
    Option<cni::runtime_config::Bandwidth>, port_mappings: Vec<PortMapping>, dns: cni::result::Dns,
    delegate: Option<String>, is_ipam: bool, routes: Vec<cni::result::Route>, valid:
    Option<Vec<(String, String)>>}
    read(&serde_json::Value, Strictness) -> Result<This, CniError>;
    check_network(&This, &str) -> Result<(), CniError>;
}
api! { Strictness; enum {Strict {}, Lenient {}} }
api! { CniError; struct {code: cni::error::Code, msg: String, details: String}
    new(cni::error::Code, String) -> This;
    with_details(This, String) -> This;
    to_json(&This, Version) -> serde_json::Value;
}
api! { cni::error::Code; struct {0: u32}
    INCOMPATIBLE_VERSION = This;
    UNSUPPORTED_FIELD = This;
    UNKNOWN_CONTAINER = This;
    INVALID_ENVIRONMENT = This;
    IO_FAILURE = This;
    DECODING_FAILURE = This;
    INVALID_CONFIG = This;
    TRY_AGAIN_LATER = This;
    NOT_AVAILABLE = This;
    LIMITED = This;
    INTERNAL = This;
    EXHAUSTED = This;
    ATTACH_FAILED = This;
    CHECK_FAILED = This;
    DELEGATE_FAILED = This;
    TAKEN = This;
}
api! { mod cni::handler;
    add_result(&Attach, &Assigned) -> CniResult;
    add_result_via(&Attach, &Assigned, &[(IpNetwork, IpAddr)]) -> CniResult;
    broken_promises(&cni::handler::Check, &Assigned) -> Vec<String>;
    interpret(&CniRequest) -> Result<Verb, CniError>;
    ipam_result(&Attach, &Assigned, &[IpNetwork]) -> CniResult;
    missing_addresses(&cni::handler::Check, &Assigned) -> Vec<String>;
    promised_mtu(&cni::handler::Check) -> Option<u32>;
    promised_ranges(&cni::handler::Check) -> Vec<IpNetwork>;
}
api! { Assigned; struct {mac: [u8; 6], mtu: u32, addresses: Vec<IpAddr>, gateways: Vec<IpAddr>,
    host_end: Option<String>} }
api! { Attach; struct {container_id: String, ifname: String, netns: PathBuf, pod:
    Option<PodIdentity>, ips: Vec<IpAddr>, mac: Option<cni::runtime_config::Mac>, is_delegated:
    bool, conf: NetConf} }
api! { cni::handler::Check; struct {attach: Attach, promised: CniResult} }
api! { Collect; struct {network: String, valid: Vec<(String, String)>} }
api! { Detach; struct {container_id: String, ifname: String, netns: Option<PathBuf>, network:
    String} }
api! { PodIdentity; struct {namespace: String, name: String, uid: Option<String>} }
api! { Verb; enum {Add {0: Attach}, Del {0: Detach}, Check {0: cni::handler::Check}, Gc {0:
    Collect}, Status {0: NetConf}} }
api! { Deletion; struct {container_id: String, ifname: String} }
api! { Journal;
    beside(&std::path::Path) -> This;
    directory(&This) -> &std::path::Path;
    note(&This, &Deletion) -> Result<(), JournalError>;
    read(&This) -> Result<(Vec<Deletion>, Vec<JournalError>), JournalError>;
    done(&This, &Deletion) -> Result<(), JournalError>;
}
api! { JournalError; enum {Io {action: &str, path: PathBuf, cause: std::io::Error}, Full {0:
    PathBuf}, TooLong {}, Damaged {path: PathBuf, why: String}; _} }
api! { mod cni::link;
    addresses_beside(&std::path::Path, &str) -> Result<Vec<IpAddr>, LinkError>;
    check_host(&mut Netlink, &str, &HostInterface, &[cni::link::Route]) ->
        Result<Vec<cni::link::Difference>, LinkError>;
    check_pod(&std::path::Path, &str, &PodInterface) -> Result<Vec<cni::link::Difference>,
        LinkError>;
    configure_host(Option<&std::path::Path>, &str, &HostInterface) -> Result<(), LinkError>;
    configure_pod(&std::path::Path, &str, &PodInterface) -> Result<Vec<(IpNetwork, IpAddr)>,
        LinkError>;
    configure_pod_with(&std::path::Path, &str, &PodInterface, &[IpNetwork]) ->
        Result<Vec<(IpNetwork, IpAddr)>, LinkError>;
    effective_sysctl(&str, &str) -> u8;
    enable_mtu_probing(&std::path::Path) -> Result<(), LinkError>;
    is_host_off(&str) -> bool;
    keep_host_off(&str) -> Result<(), LinkError>;
    set_ipv6(&str, bool) -> Result<(), LinkError>;
    set_single_routes(&str, &SingleRoutes, &[IpAddr], Option<&[IpAddr]>) -> Vec<LinkError>;
    set_single_routes_as(Precedence, &str, &SingleRoutes, &[IpAddr], Option<&[IpAddr]>) ->
        Vec<LinkError>;
    set_sysctl(Sysctl, &str) -> Result<(), LinkError>;
    unconfigure_host(Option<&std::path::Path>, &str) -> Result<(), LinkError>;
}
api! { cni::link::Address; struct {index: u32, address: IpNetwork, is_tentative: bool} }
api! { cni::link::Difference; struct {what: String, expected: String, found: String} }
api! { ExistingInterface;
    find(&std::path::Path, [u8; 6]) -> Result<Option<This>, LinkError>;
    delete(&mut Netlink, [u8; 6]) -> Result<(), LinkError>;
    link(&This) -> &cni::link::Link;
    mac_in_use(&mut This, &[IpAddr]) -> Result<Option<[u8; 6]>, LinkError>;
    shadowed(&mut This, &[IpNetwork]) -> Result<Vec<IpNetwork>, LinkError>;
    has_stale_gateways(&This, &PodInterface) -> bool;
    forget_gateways(&mut This, &PodInterface) -> Result<(), LinkError>;
    pin_gateways(&mut This, &PodInterface, [u8; 6]) -> Result<(), LinkError>;
    route_beside(&mut This, &PodInterface, &[IpNetwork], bool) -> Result<(), LinkError>;
    route_network(&mut This, &[IpAddr], &[IpAddr], &BTreeSet<IpAddr>, &[IpNetwork]) -> Result<(),
        LinkError>;
    route_from(&mut This, IpAddr) -> Result<(), LinkError>;
    update_mtu(&mut This, &PodInterface) -> Result<(), LinkError>;
}
api! { HostInterface; struct {mac: [u8; 6], mtu: u32, addresses: Vec<IpAddr>, ranges:
    Vec<IpNetwork>, ways: Vec<IpNetwork>, routers: Vec<IpAddr>} }
api! { cni::link::Link; struct {index: u32, name: String, mac: Option<[u8; 6]>, mtu: u32, is_up:
    bool, has_carrier: bool, master: Option<u32>, kind: String} }
api! { LinkError; enum {Netns {0: NetnsError}, Open {0: std::io::Error}, Socket {action: &str, why:
    String}, Refused {what: String, cause: std::io::Error, detail: String}, NoSuchLink {name:
    String}, RouteTaken {destination: IpNetwork, device: String}, NotLocal {ifname: String, address:
    IpAddr, waited: Duration}, Sysctl {path: PathBuf, value: String, cause: std::io::Error}; _}
    refusal(&This) -> Option<i32>;
}
api! { Netlink;
    addresses(&mut This, Option<u32>) -> Result<Vec<cni::link::Address>, LinkError>;
    expiring_addresses(&mut This) -> Result<Vec<IpAddr>, LinkError>;
    add_address(&mut This, u32, IpNetwork) -> Result<(), LinkError>;
    wait_until_local(&mut This, &str, IpAddr) -> Result<(), LinkError>;
    delete_address(&mut This, u32, IpNetwork) -> Result<(), LinkError>;
    attach_program(&mut This, u32, u16, &str, std::os::fd::BorrowedFd) -> Result<(), LinkError>;
    attach_egress_program(&mut This, u32, u16, &str, std::os::fd::BorrowedFd) -> Result<(),
        LinkError>;
    attached_program(&mut This, u32, u16) -> Result<Option<u32>, LinkError>;
    attached_egress_program(&mut This, u32, u16) -> Result<Option<u32>, LinkError>;
    first_foreign_filter(&mut This, u32) -> Result<Option<u16>, LinkError>;
    detach_program(&mut This, u32, u16) -> Result<(), LinkError>;
    detach_egress_program(&mut This, u32, u16) -> Result<(), LinkError>;
    links(&mut This) -> Result<Vec<cni::link::Link>, LinkError>;
    find_link(&mut This, &str) -> Result<Option<cni::link::Link>, LinkError>;
    tx_dropped(&mut This, &str) -> Result<Option<u64>, LinkError>;
    link(&mut This, &str) -> Result<cni::link::Link, LinkError>;
    set_up(&mut This, u32) -> Result<(), LinkError>;
    set_down(&mut This, u32) -> Result<(), LinkError>;
    set_mtu(&mut This, u32, u32) -> Result<(), LinkError>;
    set_mac(&mut This, u32, [u8; 6]) -> Result<(), LinkError>;
    set_no_arp(&mut This, u32) -> Result<(), LinkError>;
    rename(&mut This, u32, &str) -> Result<(), LinkError>;
    set_master(&mut This, u32, Option<u32>) -> Result<(), LinkError>;
    move_to(&mut This, u32, &cni::netns::Netns) -> Result<(), LinkError>;
    set_gso_max(&mut This, u32, u32, u32) -> Result<(), LinkError>;
    delete_link(&mut This, u32) -> Result<(), LinkError>;
    create_veth(&mut This, &str, &str, Option<&cni::netns::Netns>) -> Result<(), LinkError>;
    create_bridge(&mut This, &str) -> Result<(), LinkError>;
    create_vxlan(&mut This, &str, u32, u16, IpAddr, u32) -> Result<(), LinkError>;
    create_external_vxlan(&mut This, &str, u16) -> Result<(), LinkError>;
    set_queue_len(&mut This, u32, u32) -> Result<(), LinkError>;
    lost_packets(&mut This, &str) -> Result<Option<u64>, LinkError>;
    neighbors(&mut This) -> Result<BTreeMap<IpAddr, [u8; 6]>, LinkError>;
    forget_neighbor(&mut This, u32, IpAddr) -> Result<(), LinkError>;
    pin_neighbor(&mut This, u32, IpAddr, [u8; 6]) -> Result<(), LinkError>;
    open() -> Result<This, LinkError>;
    open_in(&std::path::Path) -> Result<This, LinkError>;
    open_in_netns(&cni::netns::Netns) -> Result<This, LinkError>;
    routes(&mut This) -> Result<Vec<cni::link::Route>, LinkError>;
    is_local(&mut This, IpAddr) -> Result<bool, LinkError>;
    egress_index(&mut This, IpAddr) -> Result<Option<u32>, LinkError>;
    egress_index_from(&mut This, Option<IpAddr>, IpAddr) -> Result<Option<u32>, LinkError>;
    set_route(&mut This, &cni::link::Route) -> Result<(), LinkError>;
    replace_routes(&mut This, u32, u32, &BTreeSet<cni::link::Route>) -> Result<(), LinkError>;
    delete_blackhole(&mut This, IpNetwork) -> Result<(), LinkError>;
    delete_route(&mut This, &cni::link::Route) -> Result<(), LinkError>;
    first_diverting_rule(&mut This, bool) -> Result<Option<u32>, LinkError>;
    tidy_rules(&mut This) -> Result<(), LinkError>;
}
api! { Pair; struct {veth: String, tap: String; ..}
    VETH_PREFIX = &str;
    TAP_PREFIX = &str;
    new([u8; 5]) -> This;
    connect(&This, &std::path::Path, &str) -> Result<(), LinkError>;
    prepare_bare(&This, &mut Netlink, &std::path::Path, &str) -> Result<(u32, u32), LinkError>;
    check(&This) -> Result<Vec<cni::link::Difference>, LinkError>;
    is_gone(&This) -> Result<bool, LinkError>;
    remove(&This) -> Result<(), LinkError>;
}
api! { PodInterface; struct {mac: [u8; 6], mtu: u32, addresses: Vec<IpAddr>, gateways: Vec<IpAddr>,
    ranges: Vec<IpNetwork>, is_secondary: bool} }
api! { Precedence; enum {First {}, Last {}} }
api! { cni::link::Route; struct {destination: IpNetwork, gateway: Option<IpAddr>, index: u32,
    source: Option<IpAddr>, scope: RouteScope, onlink: bool, metric: u32, mtu: Option<u32>}
    on_link(IpNetwork, u32) -> This;
    via(IpNetwork, IpAddr, u32) -> This;
}
api! { RouteScope; enum {Universe {}, Link {}, Other {}} }
api! { SingleRoutes; struct {sources: Vec<IpAddr>, routers: Vec<IpAddr>}
    are_installed(&This, &[IpAddr], u32, &[cni::link::Route]) -> bool;
    are_installed_as(&This, Precedence, &[IpAddr], u32, &[cni::link::Route]) -> bool;
}
api! { Sysctl<'static>; enum {Ipv4 {ifname: &str, key: &str}, Ipv6 {ifname: &str, key: &str},
    Ipv4Forward {}}
    get(This) -> Option<String>;
    path(This) -> PathBuf;
}
api! { mod cni::netns;
    identity(&std::path::Path) -> Result<cni::netns::Identity, NetnsError>;
    is_netns(&std::path::Path) -> bool;
    make_mounts_private() -> std::io::Result<()>;
    mount_tmpfs(&std::path::Path) -> std::io::Result<()>;
    run_in(&std::path::Path, fn() -> u8) -> Result<u8, NetnsError>;
    unpin(&std::path::Path) -> Result<(), NetnsError>;
}
api! { cni::netns::Identity; struct {device: u64, inode: u64} }
api! { cni::netns::Netns;
    open(&std::path::Path) -> Result<This, NetnsError>;
    current() -> Result<This, NetnsError>;
    create() -> Result<This, NetnsError>;
    path(&This) -> &std::path::Path;
    identity(&This) -> Result<cni::netns::Identity, NetnsError>;
    run(&This, fn() -> u8) -> Result<u8, NetnsError>;
    pin(&This, &std::path::Path) -> Result<(), NetnsError>;
}
api! { NetnsError; enum {Missing {path: PathBuf}, NotANamespace {path: PathBuf}, NotPermitted
    {action: &str, path: PathBuf}, Io {action: &str, path: PathBuf, cause: std::io::Error}; _}
    is_missing(&This) -> bool;
}
api! { mod cni::plugin;
    PODS_MARKER = &str;
    main() -> std::process::ExitCode;
    run(fn(&str) -> Option<std::ffi::OsString>, std::fs::File) -> cni::plugin::Outcome;
}
api! { cni::plugin::Outcome; struct {success: bool, output: Option<serde_json::Value>} }
api! { CniResult; struct {interfaces: Vec<Interface>, ips: Vec<cni::result::Ip>, routes:
    Vec<cni::result::Route>, dns: cni::result::Dns}
    from_json(Version, &serde_json::Value) -> Result<This, CniError>;
    to_json(&This, Version) -> serde_json::Value;
    append(&mut This, This) -> ();
}
api! { cni::result::Dns; struct {nameservers: Vec<String>, domain: Option<String>, search:
    Vec<String>, options: Vec<String>} }
api! { Interface; struct {name: String, mac: String, mtu: Option<u32>, sandbox: String, socket_path:
    String, pci_id: String} }
api! { cni::result::Ip; struct {address: IpNetwork, gateway: Option<IpAddr>, interface:
    Option<usize>} }
api! { cni::result::Route; struct {dst: IpNetwork, gw: Option<IpAddr>, mtu: Option<u32>, advmss:
    Option<u32>, priority: Option<u32>, table: Option<u32>, scope: Option<u32>}
    via(IpNetwork, IpAddr) -> This;
}
api! { Version; enum {V0_1_0 {}, V0_2_0 {}, V0_3_0 {}, V0_3_1 {}, V0_4_0 {}, V1_0_0 {}, V1_1_0 {}}
    ALL = [This; 7];
    LATEST = This;
    as_str(This) -> &str;
    from_text(&str) -> Result<This, CniError>;
}
api! { mod cni::rpc;
    CNI_PATH = &str;
}
api! { cni::rpc::Client;
    new(PathBuf) -> This;
    with_answer_timeout(This, Duration) -> This;
    socket(&This) -> &std::path::Path;
    get(&This, &str) => Result<u8, ClientError>;
    post(&This, &str, &u8) => Result<u8, ClientError>;
    delete(&This, &str) => Result<u8, ClientError>;
    cni(&This, &CniRequest) => Result<CniResponse, ClientError>;
    lines(&This, &str, fn() -> (), fn(u8) -> std::ops::ControlFlow<()>) => Result<(), ClientError>;
}
api! { ClientError; enum {Connect {socket: PathBuf, cause: std::io::Error}, Timeout {socket:
    PathBuf, seconds: u64}, Broken {socket: PathBuf, why: String}, Refused {socket: PathBuf, status:
    u16, message: String}, Unreadable {socket: PathBuf, why: String}; _}
    is_transient(&This) -> bool;
}
api! { CniRequest; struct {environment: Environment, config: serde_json::Value, delegated:
    Option<Vec<IpAddr>>} }
api! { CniResponse; enum {Result {0: Option<serde_json::Value>}, Error {0: CniError}} }
api! { mod cni::runtime_config;
    add(&mut Vec<IpAddr>, IpAddr) -> Result<(), String>;
    address(&str) -> Option<IpAddr>;
    bandwidth(&serde_json::Value) -> Result<cni::runtime_config::Bandwidth, String>;
    mac(&str) -> Result<cni::runtime_config::Mac, String>;
    port_mappings(&serde_json::Value) -> Result<Vec<PortMapping>, String>;
}
api! { cni::runtime_config::Bandwidth; struct {ingress_rate: u64, ingress_burst: u64, egress_rate:
    u64, egress_burst: u64} }
api! { PortMapping; struct {protocol: cni::runtime_config::Protocol, host_port: u16, container_port:
    u16, host_ip: Option<IpAddr>} }
api! { cni::runtime_config::Protocol; enum {Tcp {}, Udp {}, Sctp {}}
    number(This) -> u8;
}
api! { mod cni::wish;
    add(&mut Vec<IpAddr>, IpAddr) -> Result<(), String>;
    address(&str) -> Option<IpAddr>;
    bandwidth(&serde_json::Value) -> Result<cni::runtime_config::Bandwidth, String>;
    mac(&str) -> Result<cni::runtime_config::Mac, String>;
    port_mappings(&serde_json::Value) -> Result<Vec<PortMapping>, String>;
}
same! { cni::wish::Bandwidth, cni::runtime_config::Bandwidth }
same! { cni::wish::PortMapping, PortMapping }
same! { cni::wish::Protocol, cni::runtime_config::Protocol }
