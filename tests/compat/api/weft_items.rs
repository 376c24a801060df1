//! Fields, variants and signatures in `weft`.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

use super::{any, output, paths::*};

api! { mod weft::admin;
    bind(&std::path::Path) -> std::io::Result<tokio::net::UnixListener>;
    bind_metrics(SocketAddr) => std::io::Result<tokio::net::TcpListener>;
    serve(tokio::net::UnixListener, SharedControl, Footprint, Arc<tokio::sync::Notify>,
        tokio::sync::watch::Receiver<bool>) => std::io::Result<()>;
    serve_metrics(tokio::net::TcpListener, SharedControl, tokio::sync::watch::Receiver<bool>) =>
        std::io::Result<()>;
}
api! { mod weft::admin::api;
    HAND_OVER_PATH = &str;
    INSECURE = &str;
}
api! { ApiServerStatus; struct {server: String, synced: bool, stale_s: Option<u64>, remembered:
    bool, reason: Option<String>} }
api! { ConflictStatus; struct {text: String} }
api! { CountersReport; struct {received: u64, originated: u64, delivered: u64, answered: u64,
    queued: i64, received_bytes: u64, delivered_bytes: u64, dropped: BTreeMap<String, u64>,
    offenders: Vec<Offender>, gossip_refused: BTreeMap<String, u64>, kernel_dropped: KernelDropped,
    fallbacks: Vec<FallbackCount>, probes: ProbesReport} }
api! { ErrorBody; struct {error: String} }
api! { ExceptionStatus; struct {address: IpAddr, node: String, node_id: String, leads_there: bool,
    holder: Option<String>} }
api! { FallbackCount; struct {name: CapabilityName, at: CapabilityScope, count: u64} }
api! { HostPortStatus; struct {protocol: objects::cluster::Protocol, host_ip: Option<IpAddr>,
    host_port: u16, container_port: u16, problem: Option<String>} }
api! { KernelDropped; struct {tunnel: u64, host: u64, ports: u64} }
api! { LeaseHolding; enum {Held {}, Claiming {}, Losing {}, Reserved {}}
    name(This) -> &str;
}
api! { LeasePhase; enum {Waiting {}, Claiming {}, Returning {}, Held {}, Blocked {}, Exhausted {},
    Suspended {}, Left {}}
    may_reach_peers(This) -> bool;
    is_at_home(This) -> bool;
    name(This) -> &str;
}
api! { LeaseStatus; struct {prefix: IpNetwork, node: String, node_id: String, this_node: bool,
    node_state: MemberState, state: LeaseHolding, fixed: bool, epoch: u64, winner: Option<String>,
    free_in_s: Option<u64>} }
api! { LeasesReport; struct {ranges: Vec<IpNetwork>, reserved: Vec<IpNetwork>, leases:
    Vec<LeaseStatus>, exceptions: Vec<ExceptionStatus>, conflicts: Vec<ConflictStatus>} }
api! { MapPod; struct {namespace: Option<String>, name: String, uid: Option<String>, addresses:
    Vec<IpAddr>, labels: BTreeMap<String, String>, host_network: bool, node: Option<String>,
    node_id: String, age_s: u64} }
api! { NodeStatus; struct {name: String, node_id: String, state: MemberState, this_node: bool,
    underlay: IpAddr, underlay_mtu: u16, vtep_mac: vswitch::mac::Mac, leases: Vec<IpNetwork>,
    version: u64, since_s: u64, software: String, keys: Vec<KeyId>, path: Option<PathStatus>} }
api! { Offender; struct {address: IpAddr, reason: String, reports: u64} }
api! { PathStatus; struct {state: PathState, since_s: u64, rtt_us: Option<u64>, loss: Option<f32>,
    mtu: u16, mtu_max: u16, pod_mtu: u16, pod_mtu_back: Option<u16>} }
api! { PodStatus; struct {namespace: Option<String>, name: Option<String>, container_id: String,
    ifname: String, netns: Option<String>, mac: vswitch::mac::Mac, addresses: Vec<IpAddr>, gateways:
    Vec<IpAddr>, mtu: u16, port: Option<u16>, traffic: PortTotals, kernel_dropped: u64, host_ports:
    Vec<HostPortStatus>}
    title(&This) -> String;
}
api! { PoliciesReport; struct {enforcement: PolicyEnforcement, generation: u64, addresses: usize,
    denials_untold: u64, policies: Vec<weft::admin::api::PolicyCounts>} }
api! { weft::admin::api::PolicyCounts; struct {tier: String, name: String, denied_egress: u64,
    denied_ingress: u64, rules: Vec<PolicyRuleCounts>} }
api! { PolicyEnforcement; enum {Off {}, On {}, Audit {}, Pending {}} }
api! { PolicyRuleCounts; struct {direction: String, rule: u32, matched: u64, denied: u64} }
api! { PoolStatus; struct {prefix: IpNetwork, used: u64, free: u64} }
api! { PortRequest; struct {device: String, mac: vswitch::mac::Mac} }
api! { ProbesReport; struct {sent: u64, replies: u64, unasked: u64} }
api! { weft::admin::api::Problem; struct {topic: ProblemTopic, text: String} }
api! { ProblemTopic; enum {Underlay {}, Tunnel {}, Gossip {}, Storage {}, Lease {}, Host {},
    Masquerade {}, Sysctl {}, Pod {}, Tables {}, Conflict {}, Objects {}, Kubernetes {}, Path {},
    Data {}, Dns {}, Keys {}, Addresses {}} }
same! { weft::admin::api::RejectedSender, Offender }
api! { weft::admin::api::Status; struct {version: String, network: String, secondary: bool, name:
    String, node_id: String, underlay: Option<IpAddr>, underlay_mtu: Option<u16>, pod_mtu:
    Option<u16>, vtep_mac: vswitch::mac::Mac, leases: Vec<IpNetwork>, lease_state: LeasePhase,
    addresses: Vec<PoolStatus>, insecure: bool, keys: Vec<KeyId>, nodes_alive: usize,
    map_generation: u64, tables_generation: u64, pods: usize, objects:
    objects::source::manifests::Counts, api_server: Option<ApiServerStatus>, uptime_s: u64, ready:
    bool, problems: Vec<weft::admin::api::Problem>, capabilities: Vec<Capability>} }
api! { BgpSession; struct {router: SocketAddr, asn: u32, established: bool, since_s: u64, announced:
    usize, graceful_restart: bool, error: Option<String>; ..} }
api! { BgpStatus; struct {sessions: Vec<BgpSession>, routes: Vec<IpNetwork>, kernel_table:
    Option<u32>; ..} }
api! { Capability; struct {name: CapabilityName, at: CapabilityScope, port: Option<String>, on:
    bool, value: Option<String>, reason: Option<String>, remedy: Option<String>, since_s: u64,
    next_try_s: Option<u64>} }
api! { CapabilityName; enum {UdpGro {}, UdpGso {}, UdpGso128 {}, ReceiveBuffer {}, SendBuffer {},
    TapChecksum {}, TapTso {}, TapUso {}, GsoWrite {}, BigTcpV4 {}, BigTcpV6 {}}
    ALL = &[This];
    as_str(This) -> &str;
    describe(This) -> &str;
}
api! { CapabilityScope; enum {Tunnel {}, Host {}, Port {}}
    ALL = [This; 3];
    as_str(This) -> &str;
}
same! { weft::admin::api::capability::Place, CapabilityScope }
api! { CheckRequest; struct {nodes: Vec<String>, egress: Option<SocketAddr>; ..} }
api! { weft::admin::api::check::Finding; struct {test: weft::admin::api::check::Test, node: String,
    target: String, outcome: weft::admin::api::check::Outcome, detail: String, fix: Option<String>;
    ..} }
api! { weft::admin::api::check::Outcome; enum {Passed {}, Failed {}, Skipped {}, Note {}; _} }
api! { weft::admin::api::check::Test; enum {Node {}, Pod {}, FullSize {}, Service {}, Dns {},
    NodePort {}, Egress {}, Policy {}; _} }
api! { EgressStatus; struct {name: String, addresses: Vec<weft::admin::api::egress::HeldAddress>,
    pods: usize, notes: Vec<String>; ..} }
api! { weft::admin::api::egress::HeldAddress; struct {address: IpAddr, holder: Option<String>; ..} }
api! { EncryptionStatus; struct {mode: EncryptionMode, links: BTreeMap<String,
    weft::admin::api::encryption::LinkStatus>, dropped: BTreeMap<String, u64>; ..} }
api! { weft::admin::api::encryption::LinkState; enum {Plaintext {}, Handshake {}, Encrypted {},
    Blocked {}; _}
    name(This) -> &str;
}
api! { weft::admin::api::encryption::LinkStatus; struct {state:
    weft::admin::api::encryption::LinkState, session_age_s: Option<u64>; ..} }
api! { FastPathStatus; struct {mode: FastPathMode, active: bool, reason: Option<String>, pods:
    usize, flows: usize, packets: u64, direct_packets: u64, direct_nodes: Vec<String>, bypass: bool,
    bypass_obstacle: Option<String>, checksum_nodes: Vec<String>, userspace_nodes: Vec<String>; ..}
    }
api! { weft::admin::api::ipam::HeldAddress; struct {address: IpAddr, container_id: String, ifname:
    String, network: String, namespace: Option<String>, name: Option<String>, since_s: u64,
    outside_lease: bool, alive: bool} }
api! { IpamPool; struct {prefix: IpNetwork, used: u64, resting: u64, free: u64, low: bool} }
api! { IpamReport; struct {pools: Vec<IpamPool>, held: Vec<weft::admin::api::ipam::HeldAddress>,
    resting: Vec<QuarantinedAddress>, kept: Vec<KeptAddress>, excluded: Vec<IpNetwork>,
    reuse_delay_s: u64, shortened: u64} }
api! { KeptAddress; struct {address: IpAddr, namespace: String, name: String, ifname: String,
    since_s: u64} }
api! { QuarantinedAddress; struct {address: IpAddr, container_id: String, ifname: String, namespace:
    Option<String>, name: Option<String>, since_s: u64, free_in_s: u64} }
api! { ReleaseRequest; struct {address: IpAddr, force: bool} }
api! { Released; struct {address: IpAddr, holder: Option<String>} }
same! { weft::admin::api::ipam::RestingAddress, QuarantinedAddress }
api! { GatewayStatus; struct {node: String, endpoint: Option<SocketAddr>, via: Option<SocketAddr>,
    mtu: Option<u16>; ..} }
api! { ImportStatus; struct {name: String, derived: Option<String>, headless: bool, addresses:
    Vec<IpAddr>, ports: Vec<String>, endpoints: BTreeMap<String, usize>, note: Option<String>; ..} }
api! { LinkPhase; enum {Invited {}, Connecting {}, Refused {}, Up {}, Down {}; _} }
api! { weft::admin::api::links::LinkStatus; struct {id: String, cluster: Option<String>, state:
    LinkPhase, ranges: Vec<weft::admin::api::links::LinkedRange>, gateways: Vec<GatewayStatus>,
    exports: usize, problem: Option<String>; ..} }
api! { weft::admin::api::links::LinkedRange; struct {remote: IpNetwork, local: IpNetwork; ..} }
api! { LinksStatus; struct {cluster: Option<String>, links:
    Vec<weft::admin::api::links::LinkStatus>, imports: usize, dropped: BTreeMap<String, u64>; ..} }
api! { CaptureLine; enum {Packet {time_us: u64, len: usize, data: String, hop: Box<Hop>}, Missed
    {missed: u64}; _} }
api! { CaptureQuery; struct {pod: Option<String>, address: Option<IpNetwork>, port: Option<u16>,
    dropped: bool, snaplen: Option<u32>; ..} }
api! { Hop; struct {from: String, to: Option<String>, dropped: Option<String>, before:
    Option<[SocketAddr; 2]>, after: Option<[SocketAddr; 2]>, has_policy: bool; ..} }
api! { weft::admin::api::observe::Trace; struct {protocol: String, ends: [SocketAddr; 2], request:
    Vec<(String, Hop)>, reply: Vec<(String, Hop)>, policies: BTreeMap<String, String>, silent_nodes:
    Vec<String>, result: String, success: bool; ..} }
api! { DirectionStatus; struct {rules: Vec<RuleStatus>, denied: u64} }
api! { PolicyStatus; struct {kind: String, namespace: String, name: String, tier: String, priority:
    Option<u16>, pods: Vec<String>, ingress: Option<DirectionStatus>, egress:
    Option<DirectionStatus>}
    title(&This) -> String;
    unused(&This) -> Vec<String>;
}
api! { RuleStatus; struct {name: Option<String>, action: String, matched: u64, denied: u64} }
api! { AddedPort; enum {Routed {0: Box<PodStatus>}, Member {0: SegmentStatus}; _} }
api! { LearnedMac; struct {mac: vswitch::mac::Mac, vlan: u16, at: String, idle_s: u64; ..} }
api! { PortSpec; struct {device: String, mac: Option<vswitch::mac::Mac>, create_for: Option<u32>,
    name: Option<String>, namespace: Option<String>, labels: BTreeMap<String, String>, addresses:
    Vec<IpAddr>, prefixes: Vec<IpNetwork>, segment: Option<String>; ..} }
api! { SegmentStatus; struct {name: String, vni: u32, members: Vec<String>, nodes: Vec<String>,
    macs: Vec<LearnedMac>, forwarded: u64, dropped: BTreeMap<String, u64>; ..} }
api! { EndpointStatus; struct {service: String, protocol: Option<objects::cluster::Protocol>,
    address: IpAddr, port: Option<u16>, pod: Option<String>, node: Option<String>, zone:
    Option<String>, ready: bool, serving: bool, terminating: bool, flows: u32} }
api! { FlowStatus; struct {protocol: String, client: SocketAddr, client_pod: Option<String>,
    service: Option<String>, frontend: SocketAddr, endpoint: SocketAddr, endpoint_pod:
    Option<String>, seen_as: SocketAddr, state: String, age_ms: u64, idle_ms: u64, expires_ms: u64,
    packets_sent: u64, bytes_sent: u64, packets_received: u64, bytes_received: u64} }
api! { FlowsQuery; struct {max: Option<usize>, service: Option<String>, client: Option<String>} }
api! { FlowsReport; struct {flows: Vec<FlowStatus>, more: bool, used: usize, capacity: usize} }
api! { ServicePortStatus; struct {name: String, protocol: objects::cluster::Protocol, port: u16,
    node_port: Option<u16>} }
api! { ServiceStatus; struct {namespace: String, name: String, kind: ServiceType, headless: bool,
    cluster_ips: Vec<IpAddr>, external_ips: Vec<IpAddr>, external_name: Option<String>, ports:
    Vec<ServicePortStatus>, ready: usize, endpoints: usize, refused: Option<String>, problems:
    Vec<String>} }
api! { SitePath; enum {Local {endpoint: SocketAddr}, Direct {endpoint: SocketAddr}, Relayed {relay:
    String}, None {}; _}
    kind(&This) -> &str;
}
api! { SitesStatus; struct {alias: Option<IpAddr>, public: Option<IpAddr>, is_relay: bool, paths:
    BTreeMap<String, SitePath>, relayed_bytes: u64, dropped: BTreeMap<String, u64>; ..} }
same! { weft::admin::capability::Capability, Capability }
same! { weft::admin::capability::CapabilityName, CapabilityName }
same! { weft::admin::capability::CapabilityScope, CapabilityScope }
same! { weft::admin::capability::Place, CapabilityScope }
api! { Admin;
    new(PathBuf) -> This;
    socket(&This) -> &std::path::Path;
    status(&This) -> anyhow::Result<weft::admin::api::Status>;
    fast_path(&This) -> anyhow::Result<FastPathStatus>;
    egress_addresses(&This) -> anyhow::Result<Vec<EgressStatus>>;
    sites(&This) -> anyhow::Result<SitesStatus>;
    links(&This) -> anyhow::Result<LinksStatus>;
    imports(&This) -> anyhow::Result<Vec<ImportStatus>>;
    flow_log(&This, &flowlog::Query, bool) -> anyhow::Result<flowlog::Report>;
    check(&This, &CheckRequest) -> anyhow::Result<Vec<weft::admin::api::check::Finding>>;
    nodes(&This) -> anyhow::Result<Vec<NodeStatus>>;
    leases(&This) -> anyhow::Result<LeasesReport>;
    watch(&This, fn() -> (), fn(EventRecord) -> std::ops::ControlFlow<()>) -> anyhow::Result<()>;
    pods(&This) -> anyhow::Result<Vec<PodStatus>>;
    map_pods(&This) -> anyhow::Result<Vec<MapPod>>;
    ipam(&This) -> anyhow::Result<IpamReport>;
    release_address(&This, &ReleaseRequest) -> anyhow::Result<Released>;
    counters(&This) -> anyhow::Result<CountersReport>;
    dns(&This) -> anyhow::Result<Option<DnsStatus>>;
    dns_log(&This, Option<&str>, fn() -> (), fn(LogLine) -> std::ops::ControlFlow<()>) ->
        anyhow::Result<()>;
    dns_query(&This, &str, &str, Option<&str>) -> anyhow::Result<DnsAnswer>;
    explain(&This, &weft::explain::Query) -> anyhow::Result<Explained>;
    services(&This) -> anyhow::Result<Vec<ServiceStatus>>;
    endpoints(&This) -> anyhow::Result<Vec<EndpointStatus>>;
    flows(&This, &FlowsQuery) -> anyhow::Result<FlowsReport>;
    objects(&This) -> anyhow::Result<Listing>;
    policy_list(&This) -> anyhow::Result<Vec<PolicyStatus>>;
    policy_matrix(&This, &weft::policy::matrix::Probe) -> anyhow::Result<Matrix>;
    policies(&This) -> anyhow::Result<PoliciesReport>;
    add_port(&This, &PortRequest) -> anyhow::Result<PodStatus>;
    add_port_with(&This, &PortSpec) -> anyhow::Result<AddedPort>;
    encryption(&This) -> anyhow::Result<EncryptionStatus>;
    bgp(&This) -> anyhow::Result<BgpStatus>;
    segments(&This) -> anyhow::Result<Vec<SegmentStatus>>;
    capture(&This, &CaptureQuery, fn(CaptureLine) -> std::ops::ControlFlow<()>) ->
        anyhow::Result<()>;
    trace(&This, &weft::explain::Query) -> anyhow::Result<weft::admin::api::observe::Trace>;
    remove_port(&This, &str) -> anyhow::Result<()>;
}
same! { weft::admin::ipam::HeldAddress, weft::admin::api::ipam::HeldAddress }
same! { weft::admin::ipam::IpamPool, IpamPool }
same! { weft::admin::ipam::IpamReport, IpamReport }
same! { weft::admin::ipam::KeptAddress, KeptAddress }
same! { weft::admin::ipam::QuarantinedAddress, QuarantinedAddress }
same! { weft::admin::ipam::ReleaseRequest, ReleaseRequest }
same! { weft::admin::ipam::Released, Released }
same! { weft::admin::ipam::RestingAddress, QuarantinedAddress }
api! { mod weft::admin::metrics;
    encode(weft::admin::metrics::Report) -> Result<String, std::fmt::Error>;
}
api! { weft::admin::metrics::Report; struct {status: weft::admin::api::Status, nodes:
    Vec<NodeStatus>, pods: Vec<PodStatus>, counters: CountersReport, pod_numbers: PodNumbers, dns:
    Option<DnsStatus>, policies: PoliciesReport, ipam: IpamReport} }
same! { weft::admin::services::EndpointStatus, EndpointStatus }
same! { weft::admin::services::FlowStatus, FlowStatus }
same! { weft::admin::services::FlowsQuery, FlowsQuery }
same! { weft::admin::services::FlowsReport, FlowsReport }
same! { weft::admin::services::ServicePortStatus, ServicePortStatus }
same! { weft::admin::services::ServiceStatus, ServiceStatus }
api! { mod weft::announce;
    rank(IpAddr, &BTreeSet<NodeId>) -> Vec<NodeId>;
    run(NodeId, tokio::sync::watch::Receiver<Arc<weft::announce::Plan>>,
        tokio::sync::watch::Sender<weft::announce::Report>) => ();
}
api! { weft::announce::Plan; struct {interface: Option<String>, wanted: Wanted} }
api! { weft::announce::Report; struct {holders: BTreeMap<IpAddr, Option<NodeId>>, problem:
    Option<String>} }
api! { Wanted; struct {nodes: BTreeMap<NodeId, IpAddr>, addresses: BTreeMap<IpAddr,
    BTreeSet<NodeId>>} }
api! { mod weft::api;
    HAND_OVER_PATH = &str;
    INSECURE = &str;
}
same! { weft::api::ApiServerStatus, ApiServerStatus }
same! { weft::api::ConflictStatus, ConflictStatus }
same! { weft::api::CountersReport, CountersReport }
same! { weft::api::ErrorBody, ErrorBody }
same! { weft::api::ExceptionStatus, ExceptionStatus }
same! { weft::api::FallbackCount, FallbackCount }
same! { weft::api::HostPortStatus, HostPortStatus }
same! { weft::api::KernelDropped, KernelDropped }
same! { weft::api::LeaseHolding, LeaseHolding }
same! { weft::api::LeasePhase, LeasePhase }
same! { weft::api::LeaseStatus, LeaseStatus }
same! { weft::api::LeasesReport, LeasesReport }
same! { weft::api::MapPod, MapPod }
same! { weft::api::NodeStatus, NodeStatus }
same! { weft::api::Offender, Offender }
same! { weft::api::PathStatus, PathStatus }
same! { weft::api::PodStatus, PodStatus }
same! { weft::api::PoliciesReport, PoliciesReport }
same! { weft::api::PolicyCounts, weft::admin::api::PolicyCounts }
same! { weft::api::PolicyEnforcement, PolicyEnforcement }
same! { weft::api::PolicyRuleCounts, PolicyRuleCounts }
same! { weft::api::PoolStatus, PoolStatus }
same! { weft::api::PortRequest, PortRequest }
same! { weft::api::ProbesReport, ProbesReport }
same! { weft::api::Problem, weft::admin::api::Problem }
same! { weft::api::ProblemTopic, ProblemTopic }
same! { weft::api::RejectedSender, Offender }
same! { weft::api::Status, weft::admin::api::Status }
same! { weft::api::bgp::BgpSession, BgpSession }
same! { weft::api::bgp::BgpStatus, BgpStatus }
same! { weft::api::capability::Capability, Capability }
same! { weft::api::capability::CapabilityName, CapabilityName }
same! { weft::api::capability::CapabilityScope, CapabilityScope }
same! { weft::api::capability::Place, CapabilityScope }
same! { weft::api::check::CheckRequest, CheckRequest }
same! { weft::api::check::Finding, weft::admin::api::check::Finding }
same! { weft::api::check::Outcome, weft::admin::api::check::Outcome }
same! { weft::api::check::Test, weft::admin::api::check::Test }
same! { weft::api::egress::EgressStatus, EgressStatus }
same! { weft::api::egress::HeldAddress, weft::admin::api::egress::HeldAddress }
same! { weft::api::encryption::EncryptionStatus, EncryptionStatus }
same! { weft::api::encryption::LinkState, weft::admin::api::encryption::LinkState }
same! { weft::api::encryption::LinkStatus, weft::admin::api::encryption::LinkStatus }
same! { weft::api::fast_path::FastPathStatus, FastPathStatus }
same! { weft::api::ipam::HeldAddress, weft::admin::api::ipam::HeldAddress }
same! { weft::api::ipam::IpamPool, IpamPool }
same! { weft::api::ipam::IpamReport, IpamReport }
same! { weft::api::ipam::KeptAddress, KeptAddress }
same! { weft::api::ipam::QuarantinedAddress, QuarantinedAddress }
same! { weft::api::ipam::ReleaseRequest, ReleaseRequest }
same! { weft::api::ipam::Released, Released }
same! { weft::api::ipam::RestingAddress, QuarantinedAddress }
same! { weft::api::links::GatewayStatus, GatewayStatus }
same! { weft::api::links::ImportStatus, ImportStatus }
same! { weft::api::links::LinkPhase, LinkPhase }
same! { weft::api::links::LinkStatus, weft::admin::api::links::LinkStatus }
same! { weft::api::links::LinkedRange, weft::admin::api::links::LinkedRange }
same! { weft::api::links::LinksStatus, LinksStatus }
same! { weft::api::observe::CaptureLine, CaptureLine }
same! { weft::api::observe::CaptureQuery, CaptureQuery }
same! { weft::api::observe::Hop, Hop }
same! { weft::api::observe::Trace, weft::admin::api::observe::Trace }
same! { weft::api::policy::DirectionStatus, DirectionStatus }
same! { weft::api::policy::PolicyStatus, PolicyStatus }
same! { weft::api::policy::RuleStatus, RuleStatus }
same! { weft::api::ports::AddedPort, AddedPort }
same! { weft::api::ports::LearnedMac, LearnedMac }
same! { weft::api::ports::PortSpec, PortSpec }
same! { weft::api::ports::SegmentStatus, SegmentStatus }
same! { weft::api::services::EndpointStatus, EndpointStatus }
same! { weft::api::services::FlowStatus, FlowStatus }
same! { weft::api::services::FlowsQuery, FlowsQuery }
same! { weft::api::services::FlowsReport, FlowsReport }
same! { weft::api::services::ServicePortStatus, ServicePortStatus }
same! { weft::api::services::ServiceStatus, ServiceStatus }
same! { weft::api::sites::SitePath, SitePath }
same! { weft::api::sites::SitesStatus, SitesStatus }
api! { mod weft::bench;
    DEFAULT_PORT = u16;
    DURATION_MAX = Duration;
    LANES_MAX = u16;
    PAYLOAD_LEN_MAX = u16;
    ROUND_TRIP_PAYLOAD_LEN_MIN = u16;
    run(SocketAddr, &bench::Plan) -> anyhow::Result<bench::Outcome>;
}
same! { weft::bench::Direction, bench::Direction }
same! { weft::bench::Outcome, bench::Outcome }
same! { weft::bench::Plan, bench::Plan }
same! { weft::bench::Protocol, bench::Protocol }
same! { weft::bench::Server, Server }
same! { weft::bench::Test, bench::Test }
api! { Local; struct {config: BgpConfig, id: Ipv4Addr, next_hops: Vec<IpAddr>, has_restarted: bool}
    }
api! { Session;
    new(Local, u32, Instant) -> anyhow::Result<This>;
    take_output(&mut This) -> _;
    receive(&mut This, &[u8], Instant) -> anyhow::Result<()>;
    poll(&mut This, &BTreeSet<IpNetwork>, Instant) -> anyhow::Result<()>;
}
api! { mod weft::calls;
    fuzz(&[u8]) -> ();
}
api! { mod weft::cli;
    main() -> std::process::ExitCode;
}
api! { mod weft::compile;
    check_container_labels(&str) -> ();
    compile(Inputs) -> (Tables, usize);
}
api! { Inputs; struct {generation: u64, node: vswitch::tables::Node, ranges: Vec<IpNetwork>,
    awaited: Awaited, host_mtu: Option<u16>, pods: Vec<weft::compile::Pod>, peers:
    Vec<vswitch::tables::Peer>, services: Arc<ServiceTable>, policies: Arc<PolicyTable>,
    established: Established} }
api! { weft::compile::Pod; struct {port: PortIx, mac: vswitch::mac::Mac, mtu: u16, addresses:
    Vec<IpAddr>, is_pod: bool} }
api! { mod weft::compile::endpoints;
    port_name(&objects::cluster::Service, &objects::cluster::ServicePort) -> String;
    service_ports(&ServiceView, &NodeContext) -> Vec<vswitch::service::ServicePort>;
}
api! { NodeContext; struct {node: Arc<str>, zone: Option<Arc<str>>, balancing: Balancing} }
same! { weft::compile::endpoints::Place, NodeContext }
api! { Exposed; enum {NodePort {0: vswitch::service::Family, 1: vswitch::service::Protocol, 2: u16},
    Port {0: IpAddr, 1: vswitch::service::Protocol, 2: u16}, Address {0: IpAddr}} }
api! { weft::compile::exposure::Exposure;
    iter(&This) -> _;
    holds(&This, Exposed) -> bool;
    take_changed(&mut This) -> BTreeSet<Exposed>;
}
api! { Facts;
    new(&str, Instant) -> This;
    set_own(&mut This, std::iter::Empty<&LocalPod>, Instant) -> Vec<objects::cluster::Change>;
    set_nodes(&mut This, &SubnetMap) -> Vec<objects::cluster::Change>;
    set_pods(&mut This, Arc<PodMap>) -> Vec<objects::cluster::Change>;
}
api! { weft::compile::host_ports::HostPort; struct {address: Option<IpAddr>, protocol:
    vswitch::service::Protocol, port: u16, target: (IpAddr, u16)}
    of_pod(Option<IpAddr>, vswitch::service::Protocol, (u16, u16), &[IpAddr]) -> Result<Vec<This>,
        HostPortError>;
}
api! { HostPortError; enum {Taken {protocol: vswitch::service::Protocol, port: u16, place: String,
    holder: String}, Reserved {protocol: vswitch::service::Protocol, port: u16, purpose: &str},
    Address {0: IpAddr}, Guarded {address: IpAddr, range: IpNetwork}, Foreign {0: IpAddr}, Family
    {address: IpAddr, target: IpAddr}, NoFamily {0: IpAddr}, Secondary {0: String}, Protocol {0:
    u8}, Zero {}; _} }
api! { Owner; struct {id: String, name: String} }
api! { mod weft::compile::policies;
    protocol_of(objects::cluster::Protocol) -> vswitch::service::Protocol;
}
api! { Miss; struct {policy: String, rule: u32, peer: bool, port: bool} }
api! { Mode; struct {enforcement: Enforcement, audited: BTreeSet<Arc<str>>} }
api! { weft::compile::policies::PolicyCounts; struct {pods: usize, policies: usize, selectors:
    usize, rule_sets: usize} }
api! { PolicyTables;
    list(&This, &ClusterState) -> Vec<PolicyStatus>;
    misses(&This, &ObjectName, vswitch::policy::Direction, IpAddr, Traffic) -> Vec<Miss>;
    new(Scope, Mode) -> This;
    of(&ClusterState, Scope) -> This;
    apply_all(&mut This, &ClusterState) -> Arc<PolicyTable>;
    take_up_all(&mut This, &ClusterState) -> Arc<PolicyTable>;
    table(&This) -> &PolicyTable;
    counts(&This) -> weft::compile::policies::PolicyCounts;
    update(&mut This, &ClusterState, &Delta) -> Arc<PolicyTable>;
}
api! { Scope; enum {All {}, Pods {0: BTreeSet<ObjectName>}} }
api! { mod weft::compile::ranges;
    of_services(&NodeConfig, &ClusterState) -> (Vec<IpNetwork>, Option<String>);
    underlay_problem(&[IpNetwork], IpAddr) -> Option<String>;
}
api! { ServiceTables;
    new(NodeContext, &[IpNetwork], &[IpNetwork], Vec<IpAddr>) -> This;
    with_reserved(This, Vec<Reserved>) -> This;
    ranges(&This) -> &[IpNetwork];
    set_ranges(&mut This, &ClusterState, Vec<IpNetwork>, &[IpNetwork]) -> Option<Arc<ServiceTable>>;
    names(&This) -> &[IpAddr];
    set_names(&mut This, &ClusterState, Vec<IpAddr>) -> Arc<ServiceTable>;
    exposure(&mut This) -> &mut weft::compile::exposure::Exposure;
    node_addresses(&This) -> &[IpAddr];
    problems(&This) -> _;
    update(&mut This, &ClusterState, &BTreeSet<ObjectName>, Vec<IpAddr>) -> Arc<ServiceTable>;
    check_host_ports(&This, &Owner, &[weft::compile::host_ports::HostPort]) -> Result<(),
        HostPortError>;
    set_host_ports(&mut This, &ClusterState, &Owner, Vec<weft::compile::host_ports::HostPort>) ->
        Result<Arc<ServiceTable>, HostPortError>;
    restore_host_ports(&mut This, &ClusterState, &Owner, Vec<weft::compile::host_ports::HostPort>)
        -> Arc<ServiceTable>;
    take_up_host_ports(&mut This, &ClusterState, &Owner, Vec<weft::compile::host_ports::HostPort>)
        -> Arc<ServiceTable>;
    unserved_host_ports(&This, &str) -> Vec<(weft::compile::host_ports::HostPort, String)>;
    host_ports_of(&This, &str) -> &[weft::compile::host_ports::HostPort];
}
api! { AttachError; enum {Ipam {0: ipam::Error}, TooManyPorts {0: u16}, NoLease {0: String},
    RangeExhausted {0: String}, NoUnderlay {}, MtuTooSmall {0: String}, Device {0: DeviceError},
    Link {0: LinkError}, Told {0: overlay::pods::PodError}, HostPort {0: HostPortError}, Addresses
    {0: overlay::error::Error}, Engine {0: EngineError}, UnknownDevice {0: String}, IsPod {0:
    Attachment}, NotUnicast {0: vswitch::mac::Mac}, OwnMac {0: vswitch::mac::Mac}, OtherMac {device:
    String, mac: vswitch::mac::Mac}; _} }
api! { Control;
    release_address(&mut This, IpAddr, bool) -> Result<Released, ReleaseError>;
    attach_device(&mut This, &str, vswitch::mac::Mac) -> Result<PodStatus, AttachError>;
    detach_device(&mut This, &str) -> Result<(), AttachError>;
    cni(&mut This, &CniRequest) -> CniResponse;
    repair(&mut This) -> ();
    collect_reports(&mut This) -> ();
    new(Arc<NodeConfig>, weft::control::Identity, Ipam) -> anyhow::Result<This>;
    with_settings(conf::Settings, weft::control::Identity, Ipam) -> anyhow::Result<This>;
    take_paths(&mut This) -> Option<(PathMonitor, tokio::sync::mpsc::Receiver<(NodeId,
        overlay::path::probe::Finding)>)>;
    saved_flows(&This) -> SavedFlows;
    resume_flows(&This) -> ();
    tidy_flows(&This) -> ();
    health(&mut This) -> Result<(), String>;
    stop(This) -> anyhow::Result<Ipam>;
    recover_allocations(&mut This) -> Result<(), AttachError>;
    take_stock(&mut This) -> Result<(), AttachError>;
    reattach(&mut This) -> ();
    set_map(&mut This, Arc<SubnetMap>) -> ();
    set_lease(&mut This, HeldLease) -> ();
    set_no_lease(&mut This, LeasePhase, Option<String>) -> ();
    set_lease_config(&mut This, Arc<NodeConfig>) -> ();
    set_underlay(&mut This, Underlay) -> anyhow::Result<()>;
    apply_path_event(&mut This, NodeId, overlay::path::probe::Finding) -> ();
    take_up_finding(&mut This, NodeId, overlay::path::probe::Finding) -> ();
    holdings(&mut This) -> Holdings;
    set_services(&mut This, Arc<ServiceTable>) -> ();
    set_directory(&mut This, SharedDirectory, Update) -> ();
    update_objects(&mut This, Update) -> ();
    set_kubernetes(&mut This, SharedObjects) -> ();
    update_kubernetes(&mut This, Update) -> ();
    restore_kubernetes(&mut This, objects::source::kubernetes::snapshot::Snapshot) -> ();
    set_pods(&mut This, Arc<PodMap>) -> ();
    set_pod_map(&mut This, Arc<PodMap>) -> ();
    advertise_pods(&mut This) -> ();
    tell_pods(&mut This) -> ();
    set_pods_learned(&mut This, Ages) -> ();
    set_gossip_refused(&mut This, BTreeMap<String, u64>, Vec<Stranger>) -> ();
    set_announced(&mut This, weft::announce::Report) -> ();
    raise(&mut This, Topic, String) -> ();
    clear(&mut This, &Topic) -> ();
    set_problem(&mut This, Topic, Option<String>) -> ();
    identity(&This) -> &weft::control::Identity;
    fast_path_status(&This) -> FastPathStatus;
    events(&This) -> &EventLog;
    cluster(&This) -> SharedCluster;
    dns(&This) -> Option<&Arc<dns::resolver::Resolver>>;
    dns_addresses(&This) -> tokio::sync::watch::Receiver<Vec<IpAddr>>;
    plans(&This) -> tokio::sync::watch::Receiver<Arc<weft::announce::Plan>>;
    health_checks(&This) -> tokio::sync::watch::Receiver<HealthChecks>;
    advertised_pods(&This) -> tokio::sync::watch::Receiver<Vec<LocalPod>>;
    told_pods(&This) -> tokio::sync::watch::Receiver<Vec<LocalPod>>;
    pod_count(&This) -> usize;
    map_pods(&This) -> MapPods;
    pod_numbers(&This) -> PodNumbers;
    objects(&This) -> Listing;
    policy_list(&This) -> Vec<PolicyStatus>;
    write_back(&This) -> WriteBack;
    explain(&This, &weft::explain::Query) -> Result<Explained, String>;
    status(&This) -> weft::admin::api::Status;
    is_ready(&This) -> bool;
    nodes(&This) -> Vec<NodeStatus>;
    pods(&This) -> Vec<PodStatus>;
    counters(&This) -> CountersReport;
    leases_report(&This) -> LeasesReport;
    ipam(&This) -> IpamReport;
    policies(&This) -> PoliciesReport;
    dns_status(&This) -> Option<DnsStatus>;
    service_views(&This) -> ServiceViews;
    report(&This) -> weft::admin::metrics::Report;
}
api! { HeldLease; struct {v4: Option<ipnetwork::Ipv4Network>, v6: Option<ipnetwork::Ipv6Network>}
    new(&[IpNetwork]) -> This;
}
api! { weft::control::Identity; struct {id: NodeId, name: String, boot_id: String} }
api! { MapPods;
    list(&This) -> Vec<MapPod>;
}
api! { PodNumbers; struct {known: usize, kept_out: usize, learned: Ages} }
api! { ReleaseError; enum {Free {0: IpAddr}, InUse {address: IpAddr, holder: String}, Port {address:
    IpAddr, device: String}, Detach {0: AttachError}; _} }
same! { weft::control::Report, weft::admin::metrics::Report }
api! { SavedFlows;
    run(This) => ();
    finish(&This) -> ();
}
api! { ServiceViews;
    services(&This) -> Vec<ServiceStatus>;
    endpoints(&This) -> Vec<EndpointStatus>;
    flows(&This, &FlowsQuery) -> Result<FlowsReport, String>;
}
api! { SharedCluster;
    new(ClusterState) -> This;
    read(&This) -> std::sync::RwLockReadGuard<ClusterState>;
    is_synced(&This) -> bool;
}
api! { SharedControl;
    new(Control) -> This;
    lock(&This) -> std::sync::MutexGuard<Control>;
    with(&This, fn(&mut Control) -> u8) => anyhow::Result<u8>;
    into_inner(This) -> Option<Control>;
}
api! { Topic; enum {Node {0: ProblemTopic}, Sysctl {0: &str}, Priority {}, Pod {0: Attachment},
    Lending {}, CutOff {0: IpAddr}, Told {0: Attachment}, Services {0: &str}, PodCidrs {}, Snapshot
    {}, Deletions {}, Path {0: IpAddr}, Data {0: IpAddr}} }
api! { WriteBack; struct {ready: bool, is_known: bool, is_candidate: bool, own: Vec<Notice>,
    ingress: Vec<Write>, of_all: Vec<Notice>} }
api! { mod weft::control::compile;
    check_container_labels(&str) -> ();
    compile(Inputs) -> (Tables, usize);
}
same! { weft::control::compile::Inputs, Inputs }
same! { weft::control::compile::Pod, weft::compile::Pod }
api! { mod weft::control::compile::endpoints;
    port_name(&objects::cluster::Service, &objects::cluster::ServicePort) -> String;
    service_ports(&ServiceView, &NodeContext) -> Vec<vswitch::service::ServicePort>;
}
same! { weft::control::compile::endpoints::NodeContext, NodeContext }
same! { weft::control::compile::endpoints::Place, NodeContext }
same! { weft::control::compile::exposure::Exposed, Exposed }
same! { weft::control::compile::exposure::Exposure, weft::compile::exposure::Exposure }
same! { weft::control::compile::facts::Facts, Facts }
same! { weft::control::compile::host_ports::HostPort, weft::compile::host_ports::HostPort }
same! { weft::control::compile::host_ports::HostPortError, HostPortError }
same! { weft::control::compile::host_ports::Owner, Owner }
api! { mod weft::control::compile::policies;
    protocol_of(objects::cluster::Protocol) -> vswitch::service::Protocol;
}
same! { weft::control::compile::policies::Miss, Miss }
same! { weft::control::compile::policies::Mode, Mode }
same! { weft::control::compile::policies::PolicyCounts, weft::compile::policies::PolicyCounts }
same! { weft::control::compile::policies::PolicyTables, PolicyTables }
same! { weft::control::compile::policies::Scope, Scope }
api! { mod weft::control::compile::ranges;
    of_services(&NodeConfig, &ClusterState) -> (Vec<IpNetwork>, Option<String>);
    underlay_problem(&[IpNetwork], IpAddr) -> Option<String>;
}
same! { weft::control::compile::services::ServiceTables, ServiceTables }
api! { DeviceError; enum {Netns {0: NetnsError}, Tap {netns: PathBuf, cause: TapError}, HostTap {0:
    TapError}, OwnNetns {0: PathBuf}, Foreign {0: Attachment}, Shape {0: std::io::Error}, Veth {0:
    VethError}, InUse {device: String, why: String}, FastPath {0: String}, Link {0: LinkError}; _} }
api! { mod weft::control::endpoints;
    port_name(&objects::cluster::Service, &objects::cluster::ServicePort) -> String;
    service_ports(&ServiceView, &NodeContext) -> Vec<vswitch::service::ServicePort>;
}
same! { weft::control::endpoints::NodeContext, NodeContext }
same! { weft::control::endpoints::Place, NodeContext }
same! { weft::control::exposure::Exposed, Exposed }
same! { weft::control::exposure::Exposure, weft::compile::exposure::Exposure }
same! { weft::control::facts::Facts, Facts }
same! { weft::control::host_ports::HostPort, weft::compile::host_ports::HostPort }
same! { weft::control::host_ports::HostPortError, HostPortError }
same! { weft::control::host_ports::Owner, Owner }
same! { weft::control::ipam_report::ReleaseError, ReleaseError }
api! { mod weft::control::policies;
    protocol_of(objects::cluster::Protocol) -> vswitch::service::Protocol;
}
same! { weft::control::policies::Miss, Miss }
same! { weft::control::policies::Mode, Mode }
same! { weft::control::policies::PolicyCounts, weft::compile::policies::PolicyCounts }
same! { weft::control::policies::PolicyTables, PolicyTables }
same! { weft::control::policies::Scope, Scope }
api! { mod weft::control::ranges;
    of_services(&NodeConfig, &ClusterState) -> (Vec<IpNetwork>, Option<String>);
    underlay_problem(&[IpNetwork], IpAddr) -> Option<String>;
}
same! { weft::control::services::ServiceTables, ServiceTables }
api! { mod weft::daemon;
    FORMER_CONFIG = &str;
    HAND_OVER_PATH = &str;
    main(Vec<std::ffi::OsString>) -> std::process::ExitCode;
}
api! { weft::daemon::cluster::Cluster;
    open(&Arc<NodeConfig>, &SharedControl) => anyhow::Result<This>;
    start(&mut This, &SharedControl) => anyhow::Result<()>;
    config(&This) -> Option<Arc<NodeConfig>>;
    set_config(&mut This, &Arc<NodeConfig>) -> Option<Arc<NodeConfig>>;
    api(&This) -> &Api;
    next(&mut This) => Update;
    finish(This) -> anyhow::Result<(), String>;
    look(&mut This, &SharedControl, Instant) -> weft::daemon::cluster::Place;
}
api! { weft::daemon::cluster::Place; enum {Same {}, New {0: Arc<NodeConfig>}, Changed {}} }
api! { mod weft::daemon::writer;
    run(Api, SharedControl, String) => ();
}
api! { mod weft::dns;
    PORT = u16;
    answer_alone(&NodeConfig, &ClusterState, (&str, &str), Option<&str>) -> Result<DnsAnswer,
        String>;
    client(&dns::resolver::Resolver, &str) -> Result<IpAddr, String>;
    question(&str, &str) -> Result<Request, String>;
    resolver(&DnsConfig, &[IpNetwork], u64) -> dns::resolver::Resolver;
    search_domains(&NodeConfig, &str) -> Vec<String>;
}
same! { weft::dns::Dns, dns::Dns }
same! { weft::dns::ReservedSockets, ReservedSockets }
api! { mod weft::dns::answer;
    server_name(&_) -> _;
    soa(&_, u32) -> _;
}
same! { weft::dns::answer::Answer, dns::answer::Answer }
same! { weft::dns::cache::Cache, Cache }
same! { weft::dns::cache::Hit, dns::cache::Hit }
same! { weft::dns::cache::Key, dns::cache::Key }
same! { weft::dns::cluster::ClusterZones, ClusterZones }
same! { weft::dns::cluster::Found, dns::cluster::Found }
same! { weft::dns::cluster::PodNames, PodNames }
api! { mod weft::dns::directory;
    dashed(IpAddr) -> String;
    protocol_label(objects::cluster::Protocol) -> &str;
    undashed(&str) -> Option<IpAddr>;
}
same! { weft::dns::directory::Directory, dns::directory::Directory }
same! { weft::dns::directory::Endpoint, dns::directory::Endpoint }
same! { weft::dns::directory::Pod, dns::directory::Pod }
same! { weft::dns::directory::Port, dns::directory::Port }
same! { weft::dns::directory::Target, dns::directory::Target }
same! { weft::dns::lookup::Resolver, dns::lookup::Resolver }
api! { mod weft::dns::message;
    UDP_MAX = u16;
    parse(&[u8]) -> Result<Request, Unanswerable>;
    respond_tcp(&Request, &dns::answer::Answer) -> Vec<u8>;
    respond_udp(&Request, &dns::answer::Answer) -> Vec<u8>;
}
same! { weft::dns::message::ClientEdns, ClientEdns }
same! { weft::dns::message::Request, Request }
same! { weft::dns::message::Unanswerable, Unanswerable }
api! { mod weft::dns::names;
    directory(&ClusterState) -> dns::directory::Directory;
    update(&mut dns::directory::Directory, &ClusterState, &Delta) -> ();
}
api! { mod weft::dns::place;
    SERVICE = (&str, &str);
    addresses(&DnsConfig, &ClusterState) -> Vec<IpAddr>;
    chosen(&[IpAddr], &[IpAddr]) -> Vec<IpAddr>;
    is_in(&BTreeSet<ObjectName>) -> bool;
    keeps(&ObjectName) -> bool;
    of_service(&ClusterState) -> Vec<IpAddr>;
}
same! { weft::dns::records::StaticZones, StaticZones }
same! { weft::dns::recursion::Clients, Clients }
same! { weft::dns::report::DnsAnswer, DnsAnswer }
same! { weft::dns::report::DnsRecord, DnsRecord }
same! { weft::dns::report::DnsStatus, DnsStatus }
same! { weft::dns::report::ResponseCount, ResponseCount }
same! { weft::dns::report::UpstreamStatus, UpstreamStatus }
same! { weft::dns::resolver::Resolver, dns::resolver::Resolver }
same! { weft::dns::resolver::Settings, dns::resolver::Settings }
api! { mod weft::dns::stats;
    LATENCY_BOUNDS_US = [u64; 8];
    code_name(_) -> String;
    count(&_) -> ();
}
same! { weft::dns::stats::CountedZone, CountedZone }
same! { weft::dns::stats::LogLine, LogLine }
same! { weft::dns::stats::Part, Part }
same! { weft::dns::stats::QueryLine, QueryLine }
same! { weft::dns::stats::Stats, dns::stats::Stats }
same! { weft::dns::stats::Totals, dns::stats::Totals }
same! { weft::dns::upstream::ResolvConf, ResolvConf }
same! { weft::dns::upstream::ServerStatus, ServerStatus }
same! { weft::dns::upstream::Upstreams, Upstreams }
api! { mod weft::events;
    WAITING_MAX = usize;
}
api! { weft::events::Code; enum {DaemonStarted {}, DaemonStopping {}, DaemonHandsOver {},
    UnderlayChosen {}, UnderlayChanged {}, ConfigRead {}, ConfigRefused {}, NodeUp {},
    NodeUnreachable {}, NodeLeft {}, Synced {}, SeedUnreachable {}, AddressTranslated {}, Stranger
    {}, ClusterJoined {}, Slept {}, MemoryRecovered {}, PathUp {}, PathDown {}, PathNarrow {},
    PathWide {}, LeaseClaimed {}, LeaseHeld {}, LeaseTakenUp {}, LeaseLost {}, LeaseYielded {},
    LeaseUnproven {}, LeaseReleased {}, LeaseBlocked {}, LeaseExhausted {}, ConflictIdentity {},
    ConflictAddress {}, ConflictLease {}, ConflictException {}, ExceptionsLeftOut {},
    ConflictResolved {}, PodAttached {}, PodDetached {}, PodGone {}, PodInterfaceLost {}, CniFailed
    {}, PolicyDenied {}, PolicyAudited {}, PolicyDenialsUntold {}, TunnelRefused {}, ProblemUnderlay
    {}, ProblemTunnel {}, ProblemGossip {}, ProblemStorage {}, ProblemLease {}, ProblemAddresses {},
    ProblemHost {}, ProblemMasquerade {}, ProblemSysctl {}, ProblemPod {}, ProblemCutOff {},
    ProblemTables {}, ProblemObjects {}, ProblemKubernetes {}, ProblemDns {}, ProblemKeys {},
    ProblemOther {}, ProblemSolved {}, EventsLost {}}
    ALL = &[This];
    as_str(This) -> &str;
    level(This) -> Level;
    meaning(This) -> &str;
    remedy(This) -> &str;
}
api! { EventLog;
    new(&str) -> This;
    emit(&This, weft::events::Code, String, &[(&str, &_)]) -> ();
    emit_extra(&This, ExtraCode, String, &[(&str, &_)]) -> ();
    watch(&This) -> weft::events::Watch;
}
api! { EventRecord; struct {seq: u64, time: jiff::Timestamp, node: String, code: String, level:
    Level, text: String, about: BTreeMap<String, String>} }
api! { ExtraCode; enum {HostRepaired {}, ObjectConflict {}; _}
    ALL = &[This];
    as_str(This) -> &str;
    level(This) -> Level;
    meaning(This) -> &str;
    remedy(This) -> &str;
}
api! { Level; enum {Info {}, Warn {}, Error {}}
    name(This) -> &str;
}
api! { weft::events::Watch;
    next(&mut This) => Option<Arc<EventRecord>>;
}
api! { mod weft::explain;
    explain(&Known, &weft::explain::Query) -> Result<Explained, String>;
}
api! { weft::explain::Answer; struct {verdict: weft::explain::Verdict, service: Option<String>,
    endpoints: Vec<String>, masquerade: bool, reason: String, egress: Option<SideAnswer>, ingress:
    Option<SideAnswer>} }
api! { Candidate; struct {endpoint: String, pod: Option<String>, node: Option<String>, state:
    String, chosen: bool, why: String} }
api! { Details; struct {from: String, to: String, node: Option<String>, rule: Option<String>,
    source: Option<String>, notes: Vec<String>, candidates: Vec<Candidate>} }
api! { Explained; struct {answer: weft::explain::Answer, details: Details} }
api! { Known<'static>; struct {config: &NodeConfig, state: &ClusterState, world: &Topology, own:
    Option<(&str, &Tables)>} }
api! { weft::explain::Query; struct {from: String, to: String, port: String, protocol:
    Option<String>, node: Option<String>} }
api! { weft::explain::Verdict; enum {Forward {}, Reject {}, Drop {}} }
api! { mod weft::explain::world;
    pod_at(&ClusterState, IpAddr) -> Option<&Arc<PodView>>;
}
api! { Topology;
    of_map(&SubnetMap, &ClusterState) -> This;
    declared(&ClusterState) -> This;
    names(&This) -> _;
    has(&This, &str) -> bool;
    add(&mut This, &str) -> ();
    node_at(&This, IpAddr) -> Option<&Arc<str>>;
    address_of(&This, &str, bool) -> Option<IpAddr>;
    tables(&This, &str, &ClusterState, &NodeConfig, &BTreeSet<(IpAddr, u16)>) -> Tables;
}
same! { weft::explain::world::World, Topology }
api! { DryRun;
    new(&Arc<FlowTable>) -> anyhow::Result<This>;
    publish(&mut This, Arc<Tables>, PortIx, Instant) -> anyhow::Result<()>;
    serve_requests(&mut This, Instant) -> anyhow::Result<usize>;
    receive_from_pod(&This, &[u8]) -> anyhow::Result<Vec<u8>>;
    receive_from_underlay(&This, &[u8]) -> anyhow::Result<Vec<u8>>;
    receive_from_host(&This, &[u8]) -> anyhow::Result<Vec<u8>>;
}
api! { mod weft::flannel;
    apply_net_conf(&mut conf::Settings, &[u8]) -> anyhow::Result<()>;
}
api! { mod weft::health_check;
    NODE_HEALTH_PORT = u16;
    NODE_STATUS_PORT = u16;
    run(tokio::sync::watch::Receiver<HealthChecks>, tokio::sync::watch::Sender<Option<String>>) =>
        ();
}
api! { HealthCheck; struct {service: ObjectName, local_endpoints: usize} }
api! { HealthChecks; struct {ports: BTreeMap<u16, HealthCheck>, is_healthy: bool, node:
    Option<NodeHealth>} }
api! { NodeHealth; struct {is_eligible: bool} }
api! { mod weft::host;
    remove(&NodeConfig) -> Vec<String>;
}
api! { weft::host::Host;
    open(&str) -> Result<This, HostError>;
    tap(&This) -> &Tap;
    opened(&This) -> Instant;
    take_kernel_drops(&mut This) -> u64;
    port(&This, usize) -> vswitch::engine::Port;
    configure(&This, &[IpAddr], &[IpNetwork], bool, u16) -> Result<(), HostError>;
    route_only(&This, &[IpAddr], &[IpAddr]) -> Vec<LinkError>;
    change_routes(&This, &[IpAddr], &[IpAddr], &[IpAddr]) -> Vec<LinkError>;
}
api! { HostError; enum {Tap {0: TapError}, Link {0: LinkError}; _} }
api! { mod weft::host::big_tcp;
    probe() -> Probed;
    probe_in(cni::netns::Netns) -> Probed;
}
api! { weft::host::big_tcp::Family; enum {V4 {}, V6 {}} }
api! { NotTaken; enum {Refused {over: weft::host::big_tcp::Family, kilobytes: usize}, Dropped {over:
    weft::host::big_tcp::Family, kilobytes: usize, release: &str}, CutShort {over:
    weft::host::big_tcp::Family, taken: u32, whole: usize}, Untried {over:
    weft::host::big_tcp::Family, why: String}; _} }
api! { Probed; struct {tcp4: Result<(), NotTaken>, tcp6: Result<(), NotTaken>}
    allowed(&This) -> LongFrames;
}
api! { mod weft::host::long_frames;
    probe() -> Probed;
    probe_in(cni::netns::Netns) -> Probed;
}
same! { weft::host::long_frames::Family, weft::host::big_tcp::Family }
same! { weft::host::long_frames::NotTaken, NotTaken }
same! { weft::host::long_frames::Probed, Probed }
api! { mod weft::host::nft;
    TABLE = &str;
    apply(&Ruleset) -> Result<(), weft::host::nft::Error>;
    change(&str) -> Result<(), weft::host::nft::Error>;
    look(&str) -> Result<(), weft::host::nft::Error>;
    remove(&str) -> Result<(), weft::host::nft::Error>;
    stands() -> bool;
    table_of(&NodeConfig) -> String;
}
api! { weft::host::nft::Error; enum {Missing {}, Run {cause: std::io::Error}, Refused {table:
    String, why: String}; _} }
api! { HostRules<'static>; struct {interface: &str, masqueraded: &[IpNetwork], ranges: &[IpNetwork],
    dns: &[IpAddr], gateways: &[IpAddr], ways: &SteeringRules} }
api! { Ruleset<'static>; struct {table: &str, untracked: &[u16], host: Option<HostRules>} }
api! { mod weft::host::steering;
    ranges() -> [IpNetwork; 2];
}
api! { SteeringRules;
    set_nodes(&mut This, &[IpAddr]) -> String;
    update(&mut This, Vec<(Exposed, bool)>) -> String;
    query(&This, &[Exposed]) -> String;
    is_empty(&This) -> bool;
}
same! { weft::host::steering::Ways, SteeringRules }
api! { mod weft::host::sysctl;
    accept_own_addresses(&str) -> Result<(), SettingError>;
    enable_forwarding(bool) -> Result<(), SettingError>;
    loosen_reverse_path_filter(&str) -> Result<(), SettingError>;
}
api! { mod weft::host::ways;
    ranges() -> [IpNetwork; 2];
}
same! { weft::host::ways::SteeringRules, SteeringRules }
same! { weft::host::ways::Ways, SteeringRules }
api! { mod weft::ingress;
    check_parsers(&[u8]) -> ();
    forwarded_path(&str, &str) -> Option<String>;
}
same! { weft::kubernetes::cluster::Cluster, weft::daemon::cluster::Cluster }
same! { weft::kubernetes::cluster::Place, weft::daemon::cluster::Place }
api! { mod weft::kubernetes::election;
    CANDIDATES = usize;
    RENEW_PAUSE = Duration;
    micros(jiff::Timestamp) -> String;
}
api! { Election;
    new(&str, &str) -> This;
    turn(&mut This, Option<&serde_json::Value>, Instant, jiff::Timestamp) ->
        weft::kubernetes::election::Turn;
    won(&mut This, Instant) -> ();
    acts(&This, Instant) -> bool;
}
api! { weft::kubernetes::election::Turn; enum {Leave {}, Create {0: serde_json::Value}, Update {0:
    serde_json::Value}} }
api! { mod weft::kubernetes::memory;
    FILE = &str;
    load(&std::path::Path, &str, u64) ->
        Result<Option<objects::source::kubernetes::snapshot::Snapshot>, String>;
}
api! { weft::kubernetes::memory::Memory;
    new(&std::path::Path, &str) -> This;
    note_change(&mut This) -> ();
    keep(&mut This, &SharedObjects, Instant, u64) -> Option<Result<(), String>>;
    finish(This, &SharedObjects, u64) -> Result<(), String>;
}
same! { weft::kubernetes::memory::SnapshotWriter, weft::kubernetes::memory::Memory }
api! { mod weft::kubernetes::placement;
    ALLOCATION_WAIT = Duration;
    FILE = &str;
    decide(&NodeConfig, &str, &ClusterState, Duration) -> weft::kubernetes::placement::Decision;
}
api! { weft::kubernetes::placement::Decision; enum {Placed {0: Placement}, Waiting {0: String}} }
api! { Placement; struct {pod_cidrs: Vec<IpNetwork>, address: Option<IpAddr>, seeds: Vec<IpAddr>}
    follow(&This, &This, bool) -> This;
    apply(&This, &NodeConfig) -> NodeConfig;
    load(&std::path::Path) -> std::io::Result<Option<This>>;
    save(&This, &std::path::Path) -> std::io::Result<()>;
}
api! { mod weft::kubernetes::writer;
    run(Api, SharedControl, String) => ();
}
api! { mod weft::kubernetes::writes;
    LEASE = &str;
    MERGE = &str;
    NAMESPACE = &str;
    OBJECT = &str;
    STRATEGIC = &str;
    event(&Notice, &str, jiff::Timestamp) -> Write;
    ingress(&ClusterState) -> (Vec<Write>, Vec<(&ObjectName, String)>);
    lease_path(Option<&str>) -> String;
    network_available(&str, jiff::Timestamp, bool) -> Write;
}
api! { Notice; struct {kind: String, namespace: String, name: String, uid: String, reason: &str,
    note: String} }
api! { Write; struct {method: &str, path: String, media_type: &str, body: serde_json::Value} }
api! { mod weft::lab;
    NODES_MAX = u8;
    UNDERLAY = &str;
    WORLD = &str;
    address_of(&[IpAddr], weft::lab::Family) -> Option<IpAddr>;
    hosts(&std::path::Path) -> PathBuf;
    impairments(&std::path::Path) -> anyhow::Result<Impairments>;
    key_file(&std::path::Path, &str) -> PathBuf;
    namespace_in(&std::path::Path, &LabState, &str) -> anyhow::Result<weft::lab::Namespace>;
    resolv_conf(&std::path::Path) -> PathBuf;
    socket(&std::path::Path, &str) -> PathBuf;
}
same! { weft::lab::Admin, Admin }
api! { weft::lab::Cluster; struct {nodes: Vec<String>, lease: Option<String>, objects:
    Option<String>; ..}
    of(&[&str]) -> This;
}
api! { weft::lab::Family; enum {V4 {}, V6 {}}
    ALL = [This; 2];
}
api! { Impairment; struct {loss: f64, duplicate: f64, reorder: f64, delay_us: u64, jitter_us: u64,
    rate_bps: Option<u64>, cut: bool, seed: u64; ..} }
api! { Impairments; struct {rules: Vec<LinkRule>, groups: Vec<Vec<String>>; ..}
    set(&mut This, Option<&str>, Option<&str>, Impairment) -> ();
}
api! { Interrupt;
    set(&This) -> ();
    is_set(&This) -> bool;
    check(&This) -> Result<(), Interrupted>;
    wait_for(&This, Duration, fn() -> anyhow::Result<Wait<u8>>) -> anyhow::Result<u8>;
}
api! { Interrupted; struct {} }
api! { Lab;
    kill(&mut This, &str) -> anyhow::Result<()>;
    stop(&mut This, &str) -> anyhow::Result<()>;
    start(&mut This, &str) -> anyhow::Result<()>;
    launch(&mut This, &str) -> anyhow::Result<()>;
    restart_with(&mut This, &str, &str) -> anyhow::Result<()>;
    wait_until_ready(&This, &str) -> anyhow::Result<()>;
    wait_for_map(&This, &[&str], Duration) -> anyhow::Result<Duration>;
    add_pod(&mut This, &str) -> anyhow::Result<String>;
    add_pod_as(&mut This, &str, &str, BTreeMap<String, String>) -> anyhow::Result<String>;
    join_segment(&This, &str, &str, &[IpNetwork]) -> anyhow::Result<()>;
    remove_pod(&mut This, &str) -> anyhow::Result<()>;
    check_pod(&This, &str) -> anyhow::Result<()>;
    add_site(&mut This, &str, Nat, &[&str]) -> anyhow::Result<()>;
    down(This) -> anyhow::Result<()>;
    add_cluster(&mut This, &str, weft::lab::Cluster) -> anyhow::Result<()>;
    add_nodes(&mut This, u8) -> anyhow::Result<Vec<String>>;
    add_node(&mut This) -> anyhow::Result<String>;
    add_idle_node(&mut This) -> anyhow::Result<String>;
    remove_node(&mut This, &str) -> anyhow::Result<()>;
    cut(&mut This, &str) -> anyhow::Result<()>;
    heal(&mut This, &str) -> anyhow::Result<()>;
    divide(&This, &[&str]) -> anyhow::Result<()>;
    unite(&This) -> anyhow::Result<()>;
    set_mtu(&mut This, &str, u16) -> anyhow::Result<()>;
    up(&Labs, LabConfig) -> anyhow::Result<This>;
    create(&Labs, LabConfig, Interrupt, Option<ProcessId>) -> anyhow::Result<This>;
    open(&Labs, &str) -> anyhow::Result<This>;
    remove(&Labs, &str) -> anyhow::Result<()>;
    finish_up(&mut This) -> anyhow::Result<()>;
    state(&This) -> &LabState;
    dir(&This) -> &std::path::Path;
    manifests(&This) -> PathBuf;
    nodes(&This) -> &[NodeState];
    namespace(&This, &str) -> anyhow::Result<weft::lab::Namespace>;
    admin(&This, &str) -> anyhow::Result<Admin>;
    command(&This, &str, &str) -> anyhow::Result<std::process::Command>;
    key_file(&This, &str) -> PathBuf;
    config_file(&This, &str) -> PathBuf;
    log_path(&This, &str) -> PathBuf;
    impair(&mut This, fn(&mut Impairments) -> ()) -> anyhow::Result<()>;
}
api! { LabConfig; struct {name: String, nodes: u8, pods_per_node: u8, ipv6: bool, underlay_mtu: u16,
    underlay: weft::lab::Family, lease: Option<String>, objects: Option<String>, extra: String,
    extra_of_node: BTreeMap<String, String>, log: String, keep: bool, program: Option<PathBuf>}
    new(String) -> This;
}
api! { LabFile;
    load(&std::path::Path) -> anyhow::Result<This>;
    parse(&std::path::Path, &str) -> anyhow::Result<This>;
    config(&This, &str) -> LabConfig;
    build(&This, &mut Lab) -> anyhow::Result<()>;
}
api! { LabState; struct {config: LabConfig, owner: Option<ProcessId>, holder: Option<ProcessId>,
    next_number: u8, nodes: Vec<NodeState>}
    is_abandoned(&This) -> bool;
    node(&This, &str) -> anyhow::Result<&NodeState>;
    pod(&This, &str) -> anyhow::Result<(&NodeState, &PodState)>;
    pods(&This) -> _;
}
api! { Labs;
    of_user() -> This;
    under(PathBuf) -> This;
    dir(&This, &str) -> PathBuf;
    read(&This, &str) -> anyhow::Result<LabState>;
    names(&This) -> anyhow::Result<Vec<String>>;
}
api! { LinkRule; struct {from: Option<String>, to: Option<String>, impairment: Impairment; ..} }
api! { weft::lab::Namespace;
    create(PathBuf) -> Result<This, NetnsError>;
    at(PathBuf) -> This;
    path(&This) -> &std::path::Path;
    run(&This, fn() -> u8) -> std::io::Result<u8>;
    start_inside(&This, &mut std::process::Command, bool) -> Result<(), NetnsError>;
    show_resolv_conf(&mut std::process::Command, &std::path::Path) -> std::io::Result<()>;
    inode(&This) -> Result<u64, NetnsError>;
    remove(&This) -> std::io::Result<()>;
}
api! { Nat; enum {Masquerade {}, Symmetric {}, Double {}, Static {}; _} }
api! { NodeState; struct {name: String, number: u8, underlay: IpAddr, mtu: u16, cut: bool, daemon:
    Option<ProcessId>, next_pod: u16, pods: Vec<PodState>} }
api! { weft::lab::Plan; struct {}
    node(weft::lab::Family, u8) -> IpNetwork;
    router(weft::lab::Family) -> IpNetwork;
    world_router(weft::lab::Family) -> IpNetwork;
    anywhere(weft::lab::Family) -> IpNetwork;
    world(weft::lab::Family) -> IpNetwork;
}
api! { PodState; struct {name: String, namespace: String, labels: BTreeMap<String, String>,
    container_id: String, addresses: Vec<IpAddr>, mac: Option<vswitch::mac::Mac>} }
api! { ProcessId; struct {pid: i32, start_time: u64}
    of(u32) -> std::io::Result<This>;
    own() -> std::io::Result<This>;
    is_alive(This) -> bool;
    signal(This, _) -> std::io::Result<()>;
    wait_for_end(This, Duration) -> anyhow::Result<()>;
}
api! { Wait<u8>; enum {Done {0: u8}, NotYet {0: String}} }
api! { mod weft::lab::probe;
    protocols() -> Vec<vswitch::service::Protocol>;
    reach(&[Reach], Duration) -> std::io::Result<Vec<bool>>;
    tcp_seen_as(&weft::lab::Namespace, SocketAddr) -> std::io::Result<SeenAs>;
    udp_seen_as(&weft::lab::Namespace, SocketAddr, usize) -> std::io::Result<SeenAs>;
}
api! { Amount; enum {Bytes {0: u64}, For {0: Duration}} }
api! { EchoServer;
    start(&weft::lab::Namespace, IpAddr) -> std::io::Result<This>;
    port(&This) -> u16;
}
api! { Ping; struct {target: IpAddr, source: Option<IpAddr>, count: u16, interval: Duration,
    patience: Duration, payload_len: usize, dont_fragment: bool, hop_limit: Option<u8>}
    new(IpAddr) -> This;
    run(&This, &weft::lab::Namespace) -> std::io::Result<PingReport>;
}
api! { PingReport; struct {sent: u16, received: u16, rtt_us_min: u64, rtt_us_mean: u64, rtt_us_max:
    u64, gap_max: u16, error: Option<String>}
    lost(&This) -> u16;
    is_ok(&This) -> bool;
}
api! { Reach<'static>; struct {from: &weft::lab::Namespace, to: SocketAddr, protocol:
    vswitch::service::Protocol} }
api! { ReachServer;
    start(&weft::lab::Namespace, &[IpAddr], &[u16], &[vswitch::service::Protocol]) ->
        std::io::Result<This>;
}
api! { SeenAs; struct {own: SocketAddr, seen: SocketAddr}
    is_rewritten(&This) -> bool;
}
api! { weft::lab::probe::Transfer; struct {amount: Amount, verify: bool}
    run(&This, &weft::lab::Namespace, &weft::lab::Namespace, IpAddr) ->
        std::io::Result<TransferReport>;
}
api! { TransferReport; struct {bytes: u64, elapsed: Duration}
    bits_per_s(&This) -> f64;
}
api! { mod weft::lab::sandbox;
    check_tun() -> anyhow::Result<()>;
    enter_own() -> anyhow::Result<()>;
    hold() -> anyhow::Result<()>;
    is_privileged() -> bool;
    join(ProcessId) -> anyhow::Result<()>;
    mount_hosts(&std::path::Path) -> anyhow::Result<()>;
    start_holder(&std::path::Path, &[&str]) -> anyhow::Result<ProcessId>;
}
api! { mod weft::networks;
    check(&NodeConfig) => anyhow::Result<()>;
}
api! { Collision; struct {network: String, other: String, what: String} }
api! { Footprint; struct {network: String, secondary: bool, netns: u64, vni: u32, udp_ports: [u16;
    2], metrics: Option<SocketAddr>, state: PathBuf}
    of(&NodeConfig) -> anyhow::Result<This>;
    check_beside(&This, &This) -> anyhow::Result<(), Collision>;
}
api! { mod weft::policy;
    add_addresses(&mut ClusterState, &[IpNetwork]) -> Vec<ObjectName>;
    addresses_of(&PodView, &PodView) -> Vec<(IpAddr, IpAddr)>;
    is_own_node(&ClusterState, IpAddr, IpAddr) -> bool;
    read_manifests(&std::path::Path, &NodeConfig, Pods) -> Result<weft::policy::Manifests, String>;
}
api! { Evaluator;
    check(&This, &Expectations) -> weft::policy::expect::Report;
    explain(&This, IpAddr, IpAddr, Traffic) -> PolicyAnswer;
    explain_at(&This, IpAddr, IpAddr, Traffic, bool) -> PolicyAnswer;
    reaches(&This, &PodView, &PodView, &weft::policy::matrix::Probe) -> Option<bool>;
    matrix(&This, &weft::policy::matrix::Probe) -> Result<Matrix, String>;
    new(ClusterState, Scope) -> This;
    with_mode(ClusterState, Scope, Mode) -> This;
    state(&This) -> &ClusterState;
    tables(&This) -> &PolicyTables;
    judge(&This, IpAddr, IpAddr, Traffic) -> Judgement;
    pods(&This) -> _;
}
api! { weft::policy::Manifests; struct {state: ClusterState, listing: Listing, stand_ins:
    Vec<ObjectName>} }
api! { Pods; enum {Declared {}, OfWorkloads {}} }
api! { mod weft::policy::diff;
    compare(&Evaluator, &Evaluator) -> Result<weft::policy::diff::Difference, String>;
}
api! { weft::policy::diff::Difference; struct {pairs: Vec<PairDifference>, only_old: Vec<String>,
    only_new: Vec<String>} }
api! { PairDifference; struct {from: String, to: String, allowed: Vec<String>, denied: Vec<String>}
    }
api! { mod weft::policy::expect;
    parse(&str) -> Result<Expectations, String>;
}
api! { weft::policy::expect::Check; struct {name: Option<String>, from: OneOrMore<String>, to:
    OneOrMore<String>, port: Option<OneOrMore<weft::policy::expect::Port>>, protocol: CheckProtocol,
    reachable: bool} }
api! { CheckProtocol; enum {Tcp {}, Udp {}, Sctp {}, Icmp {}} }
api! { Expectations; struct {manifests: Option<PathBuf>, checks: Vec<weft::policy::expect::Check>} }
api! { weft::policy::expect::Failure; struct {check: usize, name: Option<String>, from: String, to:
    String, what: String, expected: bool, reason: String} }
api! { OneOrMore<u8>; enum {One {0: u8}, More {0: Vec<u8>}} }
api! { weft::policy::expect::Port; enum {Number {0: u16}, Name {0: String}} }
api! { weft::policy::expect::Report; struct {passed: usize, failed: usize, failures:
    Vec<weft::policy::expect::Failure>} }
api! { PolicyAnswer; struct {egress: SideAnswer, ingress: SideAnswer}
    passes(&This) -> bool;
}
api! { RuleAnswer; struct {tier: String, policy: String, direction: String, rule: u32} }
api! { SideAnswer; struct {verdict: weft::policy::explain::Verdict, isolating: Vec<String>, passed:
    Option<RuleAnswer>, rule: Option<RuleAnswer>, reason: String, misses: Vec<Miss>}
    of(&PolicyTable, vswitch::policy::Direction, &DirectionVerdict, IpAddr) -> This;
}
api! { weft::policy::explain::Verdict; enum {Allow {}, Deny {}, Audit {}}
    passes(This) -> bool;
    as_str(This) -> &str;
}
same! { weft::policy::list::DirectionStatus, DirectionStatus }
same! { weft::policy::list::PolicyStatus, PolicyStatus }
same! { weft::policy::list::RuleStatus, RuleStatus }
api! { mod weft::policy::matrix;
    PODS_MAX = usize;
}
api! { Matrix; struct {0: BTreeMap<String, BTreeMap<String, bool>>} }
api! { weft::policy::matrix::Probe; struct {protocol: Option<vswitch::service::Protocol>, port:
    weft::policy::matrix::ProbePort}
    traffic(&This, &PodView) -> Vec<Traffic>;
}
api! { weft::policy::matrix::ProbePort; enum {Number {0: u16}, Name {0: String}}
    parse(&str) -> This;
}
api! { weft::reload::Origin; struct {file: PathBuf, node_name: Option<NodeName>}
    load(&This) -> Result<NodeConfig, Errors>;
}
api! { Reload; struct {config: NodeConfig, is_new: bool, waiting: Vec<String>}
    new(&NodeConfig, NodeConfig) -> This;
    describe(&This) -> String;
}
same! { weft::sim::Arrival, Arrival }
api! { Captured; struct {at: Duration, from: SocketAddr, to: SocketAddr, bytes: Vec<u8>}
    to_packet(&This) -> Vec<u8>;
}
api! { weft::sim::Cluster;
    check(&This) -> ();
    violations(&This) -> Vec<String>;
    builder() -> ClusterBuilder;
    add_node(&mut This) -> weft::sim::Node;
    add_node_with(&mut This, NodeOptions) -> weft::sim::Node;
    start(&mut This, weft::sim::Node) -> ();
    kill(&mut This, weft::sim::Node) -> ();
    leave(&mut This, weft::sim::Node) -> ();
    memory(&mut This, weft::sim::Node) -> &mut overlay::gossip::Memory;
    add_pod(&mut This, weft::sim::Node) -> weft::sim::Pod;
    try_add_pod(&mut This, weft::sim::Node) -> Result<weft::sim::Pod, weft::sim::PodError>;
    remove_pod(&mut This, weft::sim::Pod) -> ();
    nodes(&This) -> Vec<weft::sim::Node>;
    running(&This) -> Vec<weft::sim::Node>;
    is_running(&This, weft::sim::Node) -> bool;
    pods(&This) -> Vec<weft::sim::Pod>;
    pods_on(&This, weft::sim::Node) -> Vec<weft::sim::Pod>;
    node_of(&This, weft::sim::Pod) -> weft::sim::Node;
    addresses(&This, weft::sim::Place) -> Vec<IpAddr>;
    address(&This, weft::sim::Place, weft::sim::Family) -> Option<IpAddr>;
    mac(&This, weft::sim::Pod) -> vswitch::mac::Mac;
    underlay_address(&This, weft::sim::Node) -> IpAddr;
    vxlan_address(&This, weft::sim::Node) -> SocketAddr;
    gossip_address(&This, weft::sim::Node) -> SocketAddr;
    vtep_mac(&This, weft::sim::Node) -> vswitch::mac::Mac;
    node_id(&This, weft::sim::Node) -> NodeId;
    host(&mut This, weft::sim::Place) -> &mut vswitch::sim::Host;
    map(&This, weft::sim::Node) -> Option<&SubnetMap>;
    gossip(&This, weft::sim::Node) -> Option<&Gossip>;
    tables(&mut This, weft::sim::Node) -> Option<&Tables>;
    leases(&This, weft::sim::Node) -> Vec<IpNetwork>;
    state(&This, weft::sim::Node, weft::sim::Node) -> Option<MemberState>;
    totals(&This, weft::sim::Node) -> Option<vswitch::counters::Totals>;
    dropped(&This, weft::sim::Node, Reason) -> u64;
    port_totals(&mut This, weft::sim::Place) -> PortTotals;
    take_offences(&mut This, weft::sim::Node) -> Vec<Offence>;
    underlay_totals(&This) -> UnderlayTotals;
    set_faults(&mut This, vswitch::sim::Faults) -> ();
    set_link(&mut This, weft::sim::Node, weft::sim::Node, vswitch::sim::Faults) -> ();
    set_link_mtu(&mut This, weft::sim::Node, weft::sim::Node, u16) -> ();
    cut(&mut This, weft::sim::Node, weft::sim::Node) -> ();
    cut_one_way(&mut This, weft::sim::Node, weft::sim::Node) -> ();
    partition(&mut This, &[weft::sim::Node], &[weft::sim::Node]) -> ();
    mend(&mut This, weft::sim::Node, weft::sim::Node) -> ();
    heal(&mut This) -> ();
    inject_frame(&mut This, weft::sim::Place, &[u8]) -> ();
    inject_super_frame(&mut This, weft::sim::Place, &[u8], Option<Gso>, Checksum) -> ();
    inject_datagram(&mut This, SocketAddr, SocketAddr, &[u8]) -> ();
    start_capture(&mut This, usize) -> ();
    take_capture(&mut This) -> Vec<Captured>;
    trace(&This) -> &weft::sim::Trace;
    elapsed(&This) -> Duration;
    run_for(&mut This, Duration) -> ();
    run_until(&mut This, Duration, fn(&This) -> bool) -> bool;
    agrees(&This) -> bool;
    settle(&mut This, Duration) -> ();
    picture(&This) -> String;
    set_manifests(&mut This, &str) -> Result<(), ManifestError>;
    add_named_pod(&mut This, weft::sim::Node, &str, &[(&str, &str)]) -> weft::sim::Pod;
    resolve(&mut This, weft::sim::Pod, &str) -> Vec<IpAddr>;
    connect(&mut This, weft::sim::Pod, SocketAddr, u16) -> Option<weft::sim::Pod>;
    ping(&mut This, weft::sim::Place, IpAddr, Duration) -> Option<Duration>;
    udp(&mut This, weft::sim::Place, weft::sim::Place, weft::sim::Family, &[u8]) -> Option<Heard>;
    tcp(&mut This, weft::sim::Place, weft::sim::Place, weft::sim::Family, &[u8], Duration) ->
        weft::sim::Transfer;
}
api! { ClusterBuilder;
    nodes(This, usize) -> This;
    pods_per_node(This, usize) -> This;
    ipv6(This, bool) -> This;
    ipv6_underlay(This, bool) -> This;
    seed(This, u64) -> This;
    lease(This, LeaseConfig) -> This;
    timing(This, overlay::gossip::Timing) -> This;
    switch(This, vswitch::config::Config) -> This;
    faults(This, vswitch::sim::Faults) -> This;
    node_options(This, NodeOptions) -> This;
    build(This) -> weft::sim::Cluster;
    build_unsettled(This) -> weft::sim::Cluster;
}
api! { weft::sim::Family; enum {V4 {}, V6 {}}
    ALL = [This; 2];
    of(IpAddr) -> This;
}
same! { weft::sim::Faults, vswitch::sim::Faults }
api! { Heard; struct {from: SocketAddr, payload: Vec<u8>} }
same! { weft::sim::Host, vswitch::sim::Host }
same! { weft::sim::IcmpError, IcmpError }
api! { NodeOptions; struct {underlay_mtu: u16, offload: bool} }
same! { weft::sim::Offence, Offence }
api! { weft::sim::Place; enum {Pod {0: weft::sim::Pod}, Machine {0: weft::sim::Node}} }
api! { weft::sim::PodError; enum {NotRunning {}, NoLease {}, Exhausted {0: IpNetwork}, TooManyPorts
    {0: u16}; _} }
same! { weft::sim::RejectedDatagram, Offence }
same! { weft::sim::TcpHandle, TcpHandle }
api! { weft::sim::Trace;
    events(&This) -> _;
    digest(&This) -> u64;
}
api! { TraceEvent; enum {Started {0: weft::sim::Node}, Killed {0: weft::sim::Node}, Leaving {0:
    weft::sim::Node}, Left {0: weft::sim::Node}, Lease {0: weft::sim::Node, 1: Vec<IpNetwork>},
    PodAdded {0: weft::sim::Pod, 1: weft::sim::Node, 2: Vec<IpAddr>}, PodRemoved {0:
    weft::sim::Pod}, Cut {0: weft::sim::Node, 1: weft::sim::Node}, Healed {}, Gossip {0:
    weft::sim::Node, 1: overlay::gossip::Event}; _} }
api! { weft::sim::Transfer; struct {received: Vec<u8>, took: Duration} }
same! { weft::sim::UdpHandle, UdpHandle }
api! { UnderlayTotals; struct {sent: u64, duplicated: u64, delivered: u64, unclaimed: u64, lost:
    u64, cut: u64, too_long: u64, on_the_way: u64} }
api! { mod weft::sim::pcap;
    write(&[Captured], Vec<u8>) -> std::io::Result<()>;
}
api! { mod weft::uninstall;
    ALLOCATIONS = &str;
    FORMER_CONFIG = &str;
    uninstall(&NodeConfig, bool) -> Vec<String>;
}
