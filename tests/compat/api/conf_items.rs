//! Fields, variants and signatures in `conf`.
//!
//! Generated from release 0.1.1 by `generate.py`. Do not edit.

use super::{any, output, paths::*};

api! { mod conf;
    DEFAULT_PATH = &str;
    FILE_LEN_MAX = u64;
    load(&std::path::Path) -> Result<NodeConfig, Errors>;
    load_for_this_machine(&std::path::Path) -> Result<conf::Settings, Errors>;
    load_settings(&std::path::Path) -> Result<conf::Settings, Errors>;
    parse(&std::path::Path, &str) -> Result<NodeConfig, Errors>;
    parse_settings(&std::path::Path, &str) -> Result<conf::Settings, Errors>;
}
api! { AdvertiseConfig; struct {address: Option<IpAddr>; ..} }
api! { Balancing; enum {Maglev {}, Random {}, LeastConnections {}} }
api! { BgpConfig; struct {asn: Option<u32>, routers: Vec<BgpRouter>, password_file: Option<PathBuf>,
    communities: Vec<Community>, announce_pods: bool, hold_time_s: u16, restart_time_s: u16,
    kernel_table: Option<u32>; ..}
    is_enabled(&This) -> bool;
}
api! { BgpRouter; struct {address: SocketAddr, asn: u32, nodes: Option<IpNetwork>; ..} }
api! { Community; enum {Standard {0: u16, 1: u16}, Large {0: u32, 1: u32, 2: u32}} }
api! { DnsConfig; struct {enabled: bool, domain: DomainName, addresses: Vec<IpAddr>, ttl_s: u32,
    pods: PodRecords, autopath: bool, upstreams: Vec<Upstream>, resolv_conf: PathBuf, stubs:
    Vec<Stub>, zones: Vec<DomainName>, records: Vec<StaticRecord>, cache_entries: u32,
    serve_stale_s: u32} }
api! { DnsRecursionConfig; struct {clients: Vec<IpNetwork>; ..} }
api! { DomainName;
    name(&This) -> &_;
}
api! { EncryptionConfig; struct {mode: EncryptionMode; ..} }
api! { EncryptionMode; enum {Off {}, Prefer {}, Require {}; _} }
api! { Errors;
    path(&This) -> &std::path::Path;
    problems(&This) -> &[conf::Problem];
}
api! { FastPathConfig; struct {mode: FastPathMode; ..} }
api! { FastPathMode; enum {Off {}, Auto {}, Required {}; _}
    NAMES = [&str; 3];
    name(This) -> &str;
    of_name(&str) -> Option<This>;
}
api! { FirewallConfig; struct {accept_rules: bool; ..} }
api! { conf::HostConfig; struct {interface: String, masquerade: bool} }
api! { IpamConfig; struct {reuse_delay_s: u32, exclude: Vec<IpNetwork>, sticky: bool} }
api! { LinkLocalConfig; struct {forward: bool; ..} }
api! { LogConfig; struct {level: LogLevel} }
api! { LogLevel; enum {Error {}, Warn {}, Info {}, Debug {}, Trace {}}
    as_str(This) -> &str;
}
api! { MetricsConfig; struct {listen: MetricsListen} }
api! { MetricsListen; enum {Off {}, At {0: SocketAddr}} }
api! { NodeConfig; struct {network: String, seeds: Vec<Seed>, name: Option<NodeName>, secondary:
    bool, underlay: UnderlayConfig, overlay: overlay::config::Config, lease: LeaseConfig, ipam:
    IpamConfig, switch: vswitch::config::Config, host: conf::HostConfig, objects: ObjectsConfig,
    services: ServicesConfig, policy: PolicyConfig, dns: DnsConfig, paths: PathsConfig, metrics:
    MetricsConfig, log: LogConfig}
    new(String, Vec<Seed>) -> This;
    seed_endpoints(&This) -> _;
    allocation(&This) -> ServiceConfig;
    node_name(&This) -> Result<NodeName, String>;
}
api! { NodeName;
    as_str(&This) -> &str;
}
api! { ObjectSource; enum {Manifests {}, Kubernetes {}} }
api! { ObjectsConfig; struct {source: ObjectSource, dir: PathBuf, kubeconfig: Option<PathBuf>,
    api_servers: Vec<ApiServer>, kubelet_kubeconfig: Option<PathBuf>, pod_cidrs: PodCidrs} }
api! { PathsConfig; struct {state: PathBuf, run: PathBuf}
    of_secondary(&str) -> This;
    socket(&This) -> PathBuf;
}
api! { PeersConfig; struct {vxlan: Vec<StaticPeer>; ..} }
api! { PodCidrs; enum {Auto {}, Node {}, Claim {}} }
api! { PodRecords; enum {Disabled {}, Insecure {}, Verified {}} }
api! { PolicyConfig; struct {established: Established, audit: bool, audit_namespaces: Vec<String>} }
api! { conf::PortRange; struct {first: u16, last: u16} }
api! { conf::Problem; struct {line: Option<usize>, what: String, why: String, fix: String}
    at(usize, String, String, String) -> This;
    of_file(String, String, String) -> This;
}
api! { ReclaimConfig; struct {after_s: u32; ..} }
api! { RoutingConfig; struct {direct: bool, no_masquerade: Vec<IpNetwork>; ..} }
api! { Seed; struct {host: String, port: Option<u16>}
    ip(&This) -> Option<IpAddr>;
}
api! { SegmentsConfig; struct {port: u16; ..} }
api! { ServicesConfig; struct {ranges: Vec<IpNetwork>, node_ports: conf::PortRange,
    load_balancer_pool: Vec<IpNetwork>, balancing: Balancing} }
api! { conf::Settings; struct {node: NodeConfig, firewall: FirewallConfig, advertise:
    AdvertiseConfig, link_local: LinkLocalConfig, dns_recursion: DnsRecursionConfig, reclaim:
    ReclaimConfig, fast_path: FastPathConfig, routing: RoutingConfig, segments: SegmentsConfig,
    encryption: EncryptionConfig, bgp: BgpConfig, peers: PeersConfig; ..} }
api! { StaticPeer; struct {subnet: IpNetwork, address: IpAddr, port: Option<u16>, mac:
    vswitch::mac::Mac; ..} }
api! { StaticRecord;
    record(&This) -> &_;
}
api! { Stub; struct {zone: DomainName, servers: Vec<Upstream>} }
api! { UnderlayConfig; struct {address: UnderlaySelector, mtu: Option<u16>} }
api! { Upstream;
    address(This) -> SocketAddr;
}
api! { mod conf::cluster;
    LOAD_BALANCER_CLASS = &str;
    grant_load_balancers(&[IpNetwork], std::iter::Empty<&ServiceView>) -> Vec<Grant>;
}
api! { Authority; enum {Weft {}, Kubernetes {}} }
api! { conf::cluster::Change; enum {Set {0: Object}, Remove {0: ObjectKey}, SetPod {0: PodFact},
    RemovePod {id: ObjectName, node: Arc<str>}, SetNode {0: NodeFact}, RemoveNode {0: Arc<str>}} }
api! { ClusterIp; enum {Auto {}, Headless {}, Given {0: Box<[IpAddr]>}} }
api! { ClusterState;
    new(ServiceConfig) -> This;
    config(&This) -> &ServiceConfig;
    apply(&mut This, Vec<conf::cluster::Change>) -> Delta;
    set_unready(&mut This, BTreeMap<IpAddr, String>) -> Delta;
    probe_failure(&This, &PodView) -> Option<&str>;
    service(&This, &str, &str) -> Option<&Arc<ServiceView>>;
    services(&This) -> _;
    services_in(&This, &str) -> _;
    service_at(&This, IpAddr) -> Option<&Arc<ServiceView>>;
    pod(&This, &str, &str) -> Option<&Arc<PodView>>;
    pods(&This) -> _;
    pods_in(&This, &str) -> _;
    pods_at(&This, IpAddr) -> _;
    pods_selected(&This, &str, &Labels) -> _;
    slice(&This, &str, &str) -> Option<&Arc<EndpointSlice>>;
    secret(&This, &str, &str) -> Option<&Arc<Secret>>;
    network_policy(&This, &str, &str) -> Option<&Arc<NetworkPolicy>>;
    network_policies(&This) -> _;
    cluster_policy(&This, ObjectKind, &str) -> Option<&Arc<ClusterPolicy>>;
    cluster_policies(&This) -> _;
    closed_policies(&This) -> usize;
    namespace(&This, &str) -> Option<&Arc<conf::cluster::Namespace>>;
    namespaces(&This) -> _;
    has_namespace(&This, &str) -> bool;
    namespace_labels(&This, &str) -> Labels;
    node(&This, &str) -> Option<&Arc<conf::cluster::Node>>;
    nodes(&This) -> _;
    known_nodes(&This) -> _;
    node_addresses(&This, &str) -> &[IpAddr];
    zone_of(&This, &str) -> Option<&Arc<str>>;
    count(&This, ObjectKind) -> usize;
    service_cidrs(&This) -> _;
    used(&This) -> Used;
}
api! { ContainerPort; struct {name: Arc<str>, protocol: conf::cluster::Protocol, port: u16,
    host_port: Option<u16>, host_ip: Option<IpAddr>} }
api! { Delta; struct {services: BTreeSet<ObjectName>, pods: BTreeSet<ObjectName>, namespaces:
    BTreeSet<Arc<str>>, nodes: BTreeSet<Arc<str>>, service_cidrs: BTreeSet<Arc<str>>, secrets:
    BTreeSet<ObjectName>, policies: BTreeSet<ObjectKey>}
    is_empty(&This) -> bool;
    merge(&mut This, This) -> ();
}
api! { conf::cluster::Endpoint; struct {address: IpAddr, ready: bool, serving: bool, terminating:
    bool, hostname: Option<Arc<str>>, node: Option<Arc<str>>, zone: Option<Arc<str>>, hints: Hints,
    pod: Option<ObjectName>} }
api! { EndpointPort; struct {name: Arc<str>, protocol: conf::cluster::Protocol, app_protocol:
    Option<Arc<str>>, targets: Box<[(u32, u16)]>} }
api! { EndpointSlice; struct {id: ObjectName, service: Option<Arc<str>>, family: IpFamily,
    endpoints: Box<[SliceEndpoint]>, ports: Box<[SlicePort]>, proxied: bool} }
api! { FamilyPolicy; enum {SingleStack {}, PreferDualStack {}, RequireDualStack {}} }
api! { Grant<'static>; struct {service: &conf::cluster::Service, addresses: Vec<IpAddr>, problems:
    Vec<ServiceProblem>} }
api! { Hints; struct {zones: Box<[Arc<str>]>, nodes: Box<[Arc<str>]>} }
api! { IpFamily; enum {V4 {}, V6 {}}
    of(IpAddr) -> This;
    other(This) -> This;
    as_str(This) -> &str;
}
api! { KnownNode<'static>; struct {name: &Arc<str>, labels: Labels, addresses: &[IpAddr]} }
api! { LabelSelector; struct {labels: Labels, expressions: Box<[Requirement]>}
    selects(&This, &Labels) -> bool;
}
api! { Labels;
    CONTAINER = &str;
    over(&This, &This) -> This;
    get(&This, &str) -> Option<&Arc<str>>;
    iter(&This) -> _;
    pairs(&This) -> &[(Arc<str>, Arc<str>)];
    len(&This) -> usize;
    is_empty(&This) -> bool;
    contains_all(&This, &This) -> bool;
}
api! { LoadBalancer; struct {class: Option<Arc<str>>, requested: Option<IpAddr>, source_ranges:
    Box<[IpNetwork]>, node_ports: bool, ingress: Box<[IpAddr]>} }
api! { conf::cluster::Namespace; struct {name: Arc<str>, labels: Labels} }
api! { conf::cluster::Node; struct {name: Arc<str>, labels: Labels, addresses: Box<[IpAddr]>,
    pod_cidrs: Box<[IpNetwork]>, leaving: bool, has_network: bool}
    zone(&This) -> Option<&Arc<str>>;
}
api! { NodeFact; struct {name: Arc<str>, addresses: Box<[IpAddr]>} }
api! { Object; enum {Namespace {0: Arc<conf::cluster::Namespace>}, Node {0:
    Arc<conf::cluster::Node>}, ServiceCidr {0: Arc<ServiceCidr>}, Pod {0: Arc<conf::cluster::Pod>},
    Service {0: Arc<conf::cluster::Service>}, EndpointSlice {0: Arc<EndpointSlice>}, Secret {0:
    Arc<Secret>}, NetworkPolicy {0: Arc<NetworkPolicy>}, ClusterPolicy {0: Arc<ClusterPolicy>}}
    key(&This) -> ObjectKey;
    is_closed(&This) -> bool;
    shuts(&This) -> Option<String>;
}
api! { ObjectKey; struct {kind: ObjectKind, id: ObjectName} }
api! { ObjectKind; enum {Namespace {}, Node {}, ServiceCidr {}, Pod {}, Service {}, EndpointSlice
    {}, Secret {}, NetworkPolicy {}, ClusterNetworkPolicy {}, AdminNetworkPolicy {},
    BaselineAdminNetworkPolicy {}}
    ALL = [This; 11];
    as_str(This) -> &str;
    api_version(This) -> &str;
    is_policy(This) -> bool;
    is_namespaced(This) -> bool;
}
api! { ObjectName; struct {namespace: Arc<str>, name: Arc<str>}
    new(Arc<str>, Arc<str>) -> This;
}
api! { Operator; enum {In {0: Box<[Arc<str>]>}, NotIn {0: Box<[Arc<str>]>}, Exists {}, DoesNotExist
    {}} }
api! { conf::cluster::Pod; struct {id: ObjectName, labels: Labels, node: Option<Arc<str>>, hostname:
    Option<Arc<str>>, subdomain: Option<Arc<str>>, host_network: bool, ports: Box<[ContainerPort]>,
    addresses: Box<[IpAddr]>, ready: Option<bool>, finished: bool, terminating: bool} }
api! { PodFact; struct {id: ObjectName, node: Arc<str>, addresses: Box<[IpAddr]>, labels: Labels,
    host_network: bool, since_ms: u64} }
api! { PodView; struct {id: ObjectName, labels: Labels, node: Option<Arc<str>>, zone:
    Option<Arc<str>>, addresses: Box<[IpAddr]>, host_network: bool, manifest:
    Option<Arc<conf::cluster::Pod>>, attached: bool}
    is_ready(&This) -> bool;
    is_terminating(&This) -> bool;
    is_finished(&This) -> bool;
    hostname(&This) -> Option<&Arc<str>>;
    subdomain(&This) -> Option<&Arc<str>>;
    ports(&This) -> &[ContainerPort];
}
api! { conf::cluster::Protocol; enum {Tcp {}, Udp {}, Sctp {}}
    as_str(This) -> &str;
    number(This) -> u8;
}
api! { Requirement; struct {key: Arc<str>, operator: Operator}
    is_met(&This, &Labels) -> bool;
}
api! { Secret; struct {id: ObjectName, kind: Arc<str>, data: BTreeMap<Arc<str>, Box<[u8]>>} }
api! { conf::cluster::Service; struct {id: ObjectName, labels: Labels, kind: ServiceType, selector:
    Labels, ports: Box<[conf::cluster::ServicePort]>, cluster_ip: ClusterIp, families:
    Box<[IpFamily]>, family_policy: FamilyPolicy, external_name: Option<Arc<str>>, external_ips:
    Box<[IpAddr]>, external_policy: conf::cluster::TrafficPolicy, internal_policy:
    conf::cluster::TrafficPolicy, affinity_s: Option<u32>, publish_not_ready: bool, distribution:
    Option<TrafficDistribution>, load_balancer: LoadBalancer, health_check_node_port: Option<u16>,
    proxied: bool}
    is_headless(&This) -> bool;
    is_external(&This) -> bool;
    wants_load_balancer(&This) -> bool;
    wants_node_ports(&This) -> bool;
    wants_health_check(&This) -> bool;
}
api! { ServiceCidr; struct {name: Arc<str>, ranges: Box<[IpNetwork]>} }
api! { ServiceConfig; struct {authority: Authority, ranges: Vec<IpNetwork>, reserved: Vec<IpAddr>,
    node_ports: std::ops::RangeInclusive<u16>, load_balancer_pool: Vec<IpNetwork>} }
api! { ServiceEndpoints; struct {endpoints: Box<[conf::cluster::Endpoint]>, ports:
    Box<[EndpointPort]>}
    port(&This, &str, conf::cluster::Protocol) -> Option<&EndpointPort>;
    of_port(&This, &EndpointPort) -> _;
}
api! { conf::cluster::ServicePort; struct {name: Arc<str>, protocol: conf::cluster::Protocol, port:
    u16, target: TargetPort, node_port: Option<u16>, app_protocol: Option<Arc<str>>} }
api! { ServiceProblem; struct {field: String, reason: String} }
api! { ServiceType; enum {ClusterIp {}, NodePort {}, LoadBalancer {}, ExternalName {}}
    as_str(This) -> &str;
}
api! { ServiceView; struct {service: Arc<conf::cluster::Service>, refused: Option<ServiceProblem>,
    problems: Box<[ServiceProblem]>, families: Box<[IpFamily]>, cluster_ips: Box<[IpAddr]>,
    node_ports: Box<[Option<u16>]>, health_check_node_port: Option<u16>, load_balancer_ips:
    Box<[IpAddr]>, endpoints: Arc<ServiceEndpoints>} }
api! { SliceEndpoint; struct {address: IpAddr, ready: bool, serving: bool, terminating: bool,
    hostname: Option<Arc<str>>, node: Option<Arc<str>>, zone: Option<Arc<str>>, hints: Hints, pod:
    Option<ObjectName>} }
api! { SlicePort; struct {name: Arc<str>, protocol: conf::cluster::Protocol, port: Option<u16>,
    app_protocol: Option<Arc<str>>} }
api! { TargetPort; enum {Number {0: u16}, Name {0: Arc<str>}} }
api! { TrafficDistribution; enum {PreferSameZone {}, PreferSameNode {}} }
api! { conf::cluster::TrafficPolicy; enum {Cluster {}, Local {}} }
api! { Used; struct {cluster_ips: usize, load_balancer_ips: usize, node_ports: usize} }
api! { mod conf::cluster::names;
    address(&str) -> Result<IpAddr, String>;
    canonical_address(&str) -> std::borrow::Cow<str>;
    dns1035_label(&str) -> Result<(), String>;
    dns1123_label(&str) -> Result<(), String>;
    dns1123_subdomain(&str) -> Result<(), String>;
    dns_name(&str) -> Result<(), String>;
    label_value(&str) -> Result<(), String>;
    qualified_name(&str) -> Result<(), String>;
    reachable_address(&str) -> Result<IpAddr, String>;
    service_name(&str) -> Result<(), String>;
}
api! { mod conf::cluster::parse;
    FILE_LEN_MAX = usize;
    documents(&str) -> Vec<Document>;
    parse(&str) -> conf::cluster::parse::Manifests;
    parse_api(ObjectKind, &ApiObject) -> Result<Accepted, Box<conf::cluster::parse::Refused>>;
    parse_with_ingresses(&str) -> (conf::cluster::parse::Manifests, Vec<HttpObject>);
}
api! { Accepted; struct {object: Object, line: usize, notes: Vec<FieldProblem>, is_kept: bool; ..}
    line_of(&This, &str) -> usize;
}
api! { ApiObject;
    name(&This) -> &str;
    namespace(&This) -> &str;
    version(&This) -> &str;
    uid(&This) -> &str;
    annotation(&This, &str) -> &str;
    text(&This, &str) -> &str;
    number(&This, &str) -> Option<i64>;
}
api! { Document;
    line(&This) -> usize;
}
api! { FieldProblem; struct {line: usize, field: String, reason: String} }
api! { Ignored; struct {title: Title, line: usize, reason: String, pod:
    Option<Arc<conf::cluster::Pod>>} }
api! { conf::cluster::parse::Manifests; struct {accepted: Vec<Accepted>, refused:
    Vec<conf::cluster::parse::Refused>, ignored: Vec<Ignored>} }
api! { conf::cluster::parse::Origin; enum {File {}, Api {}} }
api! { conf::cluster::parse::Refused; struct {title: Title, problems: Vec<FieldProblem>, closed:
    Option<Accepted>} }
api! { Title; struct {kind: String, namespace: String, name: String} }
api! { Workload;
    kind(&This) -> &str;
    pod(&This) -> conf::cluster::Pod;
    replicas(&This) -> _;
}
api! { mod conf::cluster::parse::ingress;
    class_of_api(&ApiObject) -> Option<IngressClass>;
    ingress_of_api(&ApiObject) -> Option<conf::cluster::parse::ingress::Ingress>;
}
api! { HttpObject; enum {Ingress {0: Arc<conf::cluster::parse::ingress::Ingress>}, Class {0:
    IngressClass}} }
api! { conf::cluster::parse::ingress::Ingress; struct {id: ObjectName, uid: Box<str>, created:
    Option<Box<str>>, annotations: Box<[(Box<str>, Box<str>)]>, class: Option<Arc<str>>,
    default_backend: Option<IngressBackend>, rules: Box<[IngressRule]>, tls: Box<[IngressTls]>,
    addresses: Box<[Box<str>]>, problems: Box<[FieldProblem]>, notes: Box<[FieldProblem]>; ..} }
api! { IngressBackend; enum {Number {0: Arc<str>, 1: u16}, Name {0: Arc<str>, 1: Arc<str>}, Unusable
    {}} }
api! { IngressClass; struct {name: Arc<str>, controller: String, is_default: bool; ..} }
api! { IngressPath; struct {path: Box<str>, kind: PathType, backend: IngressBackend; ..} }
api! { IngressRule; struct {host: Arc<str>, paths: Box<[IngressPath]>; ..} }
api! { IngressTls; struct {hosts: Box<[Arc<str>]>, secret: Option<Arc<str>>; ..} }
api! { PathType; enum {Exact {}, Prefix {}, ImplementationSpecific {}} }
api! { mod conf::cluster::parse::probe;
    probes(&str) -> Vec<ProbeRule>;
}
api! { conf::cluster::parse::probe::Probe; struct {port: u16, path: Option<String>, headers:
    Vec<(String, String)>, initial_delay: Duration, period: Duration, timeout: Duration, successes:
    u16, failures: u16; ..} }
api! { ProbeRule; struct {source: Title, probe: Result<conf::cluster::parse::probe::Probe, String>;
    ..}
    selects(&This, &ObjectName, &Labels) -> bool;
}
api! { ClusterPolicy; struct {kind: ObjectKind, name: Arc<str>, tier: PolicyTier, priority: u16,
    subject: PodSelection, ingress: Box<[PolicyRule]>, egress: Box<[PolicyRule]>, is_closed: bool} }
api! { IpBlock; struct {cidr: IpNetwork, except: Box<[IpNetwork]>} }
api! { NamespaceSelection; enum {Own {0: Arc<str>}, Selected {0: LabelSelector}} }
api! { NetworkPolicy; struct {id: ObjectName, pods: LabelSelector, ingress:
    Option<Box<[PolicyRule]>>, egress: Option<Box<[PolicyRule]>>, is_closed: bool} }
api! { PodSelection; struct {namespaces: NamespaceSelection, pods: LabelSelector} }
api! { PolicyAction; enum {Accept {}, Deny {}, Pass {}} }
api! { PolicyPeer; enum {Pods {0: PodSelection}, Block {0: IpBlock}, Nodes {0: LabelSelector}} }
api! { PolicyPort; enum {Numbers {protocol: conf::cluster::Protocol, ports:
    conf::cluster::policy::PortRange}, Named {protocol: Option<conf::cluster::Protocol>, name:
    Arc<str>}} }
api! { PolicyRule; struct {name: Option<Arc<str>>, action: PolicyAction, peers:
    Option<Box<[PolicyPeer]>>, ports: Box<[PolicyPort]>} }
api! { PolicyTier; enum {Admin {}, Baseline {}} }
api! { conf::cluster::policy::PortRange; struct {first: u16, last: u16}
    ALL = This;
    range(This) -> std::ops::RangeInclusive<u16>;
}
api! { mod conf::reference;
    full_example() -> String;
    markdown() -> String;
}
api! { mod conf::schema;
    SECTIONS = &[Section];
    TWO_LINES = &str;
}
api! { conf::schema::Default; enum {Required {0: &str}, Fixed {}, Found {0: &str}} }
api! { Field; struct {name: &str, kind: conf::schema::Kind, default: conf::schema::Default, doc:
    &str} }
api! { conf::schema::Kind; enum {Text {form: &str, check: conf::schema::Check}, Whole {min: u64,
    max: u64, unit: &str}, Switch {}, Choice {0: &[&str]}, List {form: &str, check:
    conf::schema::Check, count_min: usize, count_max: usize}} }
api! { Section; struct {name: &str, doc: &str, fields: &[Field]}
    find(&str) -> Option<&This>;
    field(&This, &str) -> Option<&Field>;
    path(&This, &str) -> String;
}
api! { mod conf::source;
    load(&std::path::Path, ServiceConfig) -> Result<(conf::source::Directory, ClusterState),
        String>;
    load_with_workloads(&std::path::Path, ServiceConfig) -> Result<(conf::source::Directory,
        ClusterState, Vec<Workload>), String>;
    read(&std::path::Path) -> Result<Vec<conf::source::scan::Found>, String>;
}
api! { conf::source::Directory;
    new() -> This;
    set_file(&mut This, &str, conf::cluster::parse::Manifests) -> Vec<conf::cluster::Change>;
    set_unreadable(&mut This, &str, String) -> ();
    remove_file(&mut This, &str) -> Vec<conf::cluster::Change>;
    set_problem(&mut This, Option<String>) -> ();
    read_error(&This) -> Option<String>;
    problem(&This) -> Option<&str>;
    refresh(&This, &mut [conf::cluster::Change]) -> ();
    probes(&This) -> _;
    digest(&This) -> u64;
    workload_pods(&This) -> _;
    refused(&This, &ClusterState) -> Vec<RefusedObject>;
    listing(&This, &ClusterState) -> Listing;
    counts(&This, &ClusterState) -> conf::source::manifests::Counts;
}
api! { Listing; struct {accepted: Vec<AcceptedObject>, refused: Vec<RefusedObject>, ignored:
    Vec<IgnoredObject>, problems: Vec<String>} }
api! { Objects; enum {Manifests {0: SharedDirectory}, Kubernetes {0: SharedObjects}}
    counts(&This, &ClusterState) -> conf::source::manifests::Counts;
    refused(&This, &ClusterState) -> Vec<RefusedObject>;
    listing(&This, &ClusterState) -> Listing;
}
api! { SharedDirectory;
    is_delivered_whole(&This) -> bool;
    lock(&This) -> std::sync::MutexGuard<conf::source::Directory>;
    apply(&This, Scan, fn(&str, &str) -> conf::cluster::parse::Manifests) -> Option<Update>;
    set_files(&This, Vec<conf::source::scan::Found>, fn(&str, &str) ->
        conf::cluster::parse::Manifests) -> Update;
}
api! { Update; struct {changes: Vec<conf::cluster::Change>, files: usize} }
api! { Watcher;
    start(PathBuf, fn(Update) -> ()) -> std::io::Result<(This, Update)>;
    directory(&This) -> SharedDirectory;
}
api! { Access; struct {kubeconfig: Option<PathBuf>, servers: Vec<String>, kubelet: Option<PathBuf>,
    renew_pause: Duration} }
api! { Api;
    new(Access) => Result<This, String>;
    server(&This) -> String;
    get(&This, &str) => Result<Vec<u8>, conf::source::kubernetes::reflector::Failure>;
    send(&This, _, &str, &str, Vec<u8>) => Result<Vec<u8>,
        conf::source::kubernetes::reflector::Failure>;
    watch(&This, &str) => Result<Lines, conf::source::kubernetes::reflector::Failure>;
}
api! { Health; struct {server: String, complete: bool, stale_since: Option<Instant>, reason:
    Option<String>} }
api! { SharedObjects;
    new(Api, conf::source::kubernetes::Timing, u64) -> This;
    restore(&This, Vec<Object>) -> Vec<conf::cluster::Change>;
    forget_remembered_pod(&This, &ObjectName) -> Option<conf::cluster::Change>;
    in_force(&This) -> Vec<Object>;
    api(&This) -> &Api;
    returned(&This, Instant) -> ();
    is_known(&This, ObjectKind) -> bool;
    uid(&This, ObjectKind, &ObjectName) -> Option<String>;
    health(&This) -> Health;
    refused(&This, &ClusterState) -> Vec<RefusedObject>;
    listing(&This, &ClusterState) -> Listing;
    counts(&This, &ClusterState) -> conf::source::manifests::Counts;
}
api! { conf::source::kubernetes::Source;
    start(Api, conf::source::kubernetes::Timing, u64) -> This;
    resume(SharedObjects) -> This;
    objects(&This) -> SharedObjects;
    next(&mut This) => Update;
}
api! { conf::source::kubernetes::Timing; struct {retry_min: Duration, retry_max: Duration,
    list_pause: Duration, absent_pause: Duration, watch_min: Duration} }
same! { conf::source::kubernetes::client::Access, Access }
same! { conf::source::kubernetes::client::Api, Api }
api! { Lines;
    ready(&mut This) -> Option<&[u8]>;
    more(&mut This) => Result<bool, conf::source::kubernetes::reflector::Failure>;
}
api! { mod conf::source::kubernetes::mirror;
    run(Api, (String, &str), _, fn(Vec<conf::source::kubernetes::mirror::Event>) -> u8) => ();
}
api! { conf::source::kubernetes::mirror::Event; enum {Set {0: ObjectName, 1: ApiObject}, Deleted {0:
    ObjectName}, Synced {}, Failed {0: conf::source::kubernetes::reflector::Failure}} }
same! { conf::source::kubernetes::objects::Health, Health }
same! { conf::source::kubernetes::objects::SharedObjects, SharedObjects }
api! { mod conf::source::kubernetes::reflector;
    CHUNK_LEN = u32;
}
api! { conf::source::kubernetes::reflector::Failure; enum {Unreachable {0: String}, Expired {},
    NotServed {}, Refused {status: u16, message: String, retry_after: Option<Duration>}} }
api! { Page; struct {items: Vec<Judged>, version: String, next: Option<String>} }
api! { Reflector;
    new(Resource, conf::source::kubernetes::Timing, u64, Instant) -> This;
    restore(&mut This, Object) -> ();
    forget_remembered(&mut This, &ObjectName) -> Option<conf::cluster::Change>;
    step(&mut This, Instant) -> Step;
    listed(&mut This, Page) -> Vec<conf::cluster::Change>;
    watching(&mut This, Instant) -> ();
    seen(&mut This, Seen) -> Option<conf::cluster::Change>;
    ended(&mut This, Instant) -> ();
    failed(&mut This, conf::source::kubernetes::reflector::Failure, Instant) ->
        Vec<conf::cluster::Change>;
    heard_of(&mut This, Instant) -> ();
    is_unreachable(&This) -> bool;
    resource(&This) -> &Resource;
    store(&This) -> &conf::source::kubernetes::store::Store;
    is_complete(&This) -> bool;
    is_served(&This) -> bool;
    trouble(&This) -> Option<&Trouble>;
}
api! { Seen; enum {Set {0: Judged, 1: String}, Deleted {0: ObjectName, 1: String}, Bookmark {0:
    String}} }
api! { Step; enum {Wait {0: Instant}, List {limit: Option<u32>, from: Option<String>}, Watch
    {version: String, timeout_s: u64}} }
same! { conf::source::kubernetes::reflector::Timing, conf::source::kubernetes::Timing }
api! { Trouble; struct {since: Instant, failure: conf::source::kubernetes::reflector::Failure} }
api! { mod conf::source::kubernetes::resource;
    WATCHED = &[Resource];
}
api! { Resource; struct {kind: ObjectKind, plural: &str, optional: bool}
    group(&This) -> &str;
    path(&This) -> String;
}
api! { mod conf::source::kubernetes::snapshot;
    AGE_MAX_S = u64;
    FORMAT = u32;
    LEN_MAX = usize;
}
api! { Snapshot; struct {network: String, taken_unix_s: u64, objects: Vec<Object>}
    encode(&This) -> Result<Vec<u8>, String>;
    decode(&[u8]) -> Result<This, String>;
    age_s(&This, u64) -> u64;
    check(&This, &str, u64) -> Result<(), String>;
}
api! { mod conf::source::kubernetes::store;
    name_of(&ApiObject) -> Option<ObjectName>;
    number(&str) -> Option<u64>;
}
api! { Fate; enum {InForce {object: Object, notes: Box<[FieldProblem]>}, Refused {problems:
    Box<[FieldProblem]>, kept: Option<Object>}}
    in_force(&This) -> Option<&Object>;
}
api! { Judged;
    new(ObjectKind, &ApiObject) -> Option<This>;
}
api! { conf::source::kubernetes::store::Store;
    new(ObjectKind) -> This;
    restore(&mut This, Object) -> ();
    forget_remembered(&mut This, &ObjectName) -> Option<conf::cluster::Change>;
    begin_list(&mut This) -> ();
    set_listed(&mut This, Judged) -> Option<conf::cluster::Change>;
    end_list(&mut This) -> Vec<conf::cluster::Change>;
    set_seen(&mut This, Judged) -> Option<conf::cluster::Change>;
    set_deleted(&mut This, &ObjectName, Option<u64>) -> Option<conf::cluster::Change>;
    kind(&This) -> ObjectKind;
    iter(&This) -> _;
    uid(&This, &ObjectName) -> Option<String>;
    counts(&This) -> (usize, usize);
}
api! { mod conf::source::kubernetes::wire;
    event(ObjectKind, &[u8]) -> Result<Option<Seen>, conf::source::kubernetes::reflector::Failure>;
    failure(u16, Option<Duration>, &[u8]) -> conf::source::kubernetes::reflector::Failure;
    page(ObjectKind, &[u8]) -> Result<Page, conf::source::kubernetes::reflector::Failure>;
    request(&Resource, &Step) -> Option<String>;
}
api! { mod conf::source::manifests;
    APPLIED = &str;
}
api! { AcceptedObject; struct {file: String, line: usize, kind: String, namespace: String, name:
    String, notes: Vec<String>} }
api! { conf::source::manifests::Counts; struct {files: usize, accepted: usize, refused: usize,
    ignored: usize} }
same! { conf::source::manifests::Directory, conf::source::Directory }
api! { IgnoredObject; struct {file: String, line: usize, kind: String, namespace: String, name:
    String, reason: String} }
same! { conf::source::manifests::Listing, Listing }
api! { RefusedObject; struct {file: String, line: usize, kind: String, namespace: String, name:
    String, field: String, reason: String} }
api! { conf::source::scan::Found; enum {Text {file: String, text: String}, Unreadable {file: String,
    reason: String}, Gone {file: String}} }
api! { Scanner;
    new(PathBuf) -> This;
    root(&This) -> &std::path::Path;
    scan(&mut This) -> Result<Vec<conf::source::scan::Found>, String>;
}
api! { Scan; enum {Found {0: Vec<conf::source::scan::Found>}, Failed {0: String}, Missing {0:
    String}} }
api! { ScanLoop;
    new(PathBuf) -> This;
    scan(&mut This) -> Scan;
    spawn(This, fn(Scan) -> ()) -> std::io::Result<ScanThread>;
}
same! { conf::source::watch::SharedDirectory, SharedDirectory }
same! { conf::source::watch::Update, Update }
same! { conf::source::watch::Watcher, Watcher }
api! { mod conf::text;
    decode(&[u8]) -> Result<String, InvalidText>;
    escape_line(&str) -> std::borrow::Cow<str>;
    escape_lines(&str) -> std::borrow::Cow<str>;
}
api! { InvalidText; struct {line: usize, encoding: &str; ..} }
