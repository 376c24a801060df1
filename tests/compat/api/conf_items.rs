//! Fields, variants and signatures in `conf`.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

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
    kernel_table: Option<u32>, ttl_security: bool; ..}
    is_enabled(&This) -> bool;
}
api! { BgpRouter; struct {address: SocketAddr, asn: u32, nodes: Option<IpNetwork>, source:
    Option<IpNetwork>; ..}
    interface(&This) -> Option<&str>;
    node_name(&This) -> Option<&str>;
    is_same_peer(&This, &This) -> bool;
    is_for(&This, &str, IpAddr, Option<&Labels>) -> bool;
}
api! { Bypass; enum {Auto {}, Always {}, Never {}; _} }
api! { Community; enum {Standard {0: u16, 1: u16}, Large {0: u32, 1: u32, 2: u32}} }
api! { DnsConfig; struct {enabled: bool, domain: DomainName, addresses: Vec<IpAddr>, ttl_s: u32,
    pods: PodRecords, autopath: bool, upstreams: Vec<Upstream>, resolv_conf: PathBuf, stubs:
    Vec<Stub>, zones: Vec<DomainName>, records: Vec<StaticRecord>, cache_entries: u32,
    serve_stale_s: u32} }
api! { DnsRecursionConfig; struct {clients: Vec<IpNetwork>; ..} }
api! { DomainName;
    name(&This) -> &_;
}
api! { DomainPolicyConfig; struct {lifetime_min_s: u32; ..} }
api! { EncryptionConfig; struct {mode: EncryptionMode, external: Vec<IpNetwork>; ..} }
api! { EncryptionMode; enum {Off {}, Prefer {}, Require {}; _} }
api! { Errors;
    path(&This) -> &std::path::Path;
    problems(&This) -> &[conf::Problem];
}
api! { FastPathConfig; struct {mode: FastPathMode, bypass: Bypass; ..} }
api! { FastPathMode; enum {Off {}, Auto {}, Required {}; _}
    NAMES = [&str; 3];
    name(This) -> &str;
    of_name(&str) -> Option<This>;
}
api! { FirewallConfig; struct {accept_rules: bool; ..} }
api! { FlowLogConfig; struct {enabled: bool; ..} }
api! { conf::HostConfig; struct {interface: String, masquerade: bool} }
api! { IpamConfig; struct {reuse_delay_s: u32, exclude: Vec<IpNetwork>, sticky: bool} }
api! { LinkLocalConfig; struct {forward: bool; ..} }
api! { LinksConfig; struct {port: u16; ..} }
api! { LogConfig; struct {level: LogLevel} }
api! { LogLevel; enum {Error {}, Warn {}, Info {}, Debug {}, Trace {}}
    as_str(This) -> &str;
}
api! { MetricsConfig; struct {listen: MetricsListen} }
api! { MetricsListen; enum {Off {}, At {0: SocketAddr}} }
api! { NatMode; enum {Auto {}, Always {}, Never {}; _} }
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
api! { NodePortsConfig; struct {addresses: Vec<IpNetwork>; ..} }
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
    AdvertiseConfig, link_local: LinkLocalConfig, dns_recursion: DnsRecursionConfig, domain_policy:
    DomainPolicyConfig, node_ports: NodePortsConfig, reclaim: ReclaimConfig, fast_path:
    FastPathConfig, routing: RoutingConfig, segments: SegmentsConfig, links: LinksConfig, flow_log:
    FlowLogConfig, encryption: EncryptionConfig, sites: SitesConfig, bgp: BgpConfig, peers:
    PeersConfig, pools: BTreeMap<String, PoolConfig>; ..}
    cluster_state(&This) -> ClusterState;
}
api! { SitesConfig; struct {nat: NatMode, relay_mbit_max: u32; ..} }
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
    DAEMON_STOPPED = &str;
    LOAD_BALANCER_CLASS = &str;
    grant_load_balancers(&[IpNetwork], std::iter::Empty<&ServiceView>) ->
        Vec<objects::cluster::Grant>;
}
same! { conf::cluster::AddressRange, AddressRange }
same! { conf::cluster::Announce, Announce }
same! { conf::cluster::Authority, Authority }
same! { conf::cluster::Change, objects::cluster::Change }
same! { conf::cluster::ClusterIp, ClusterIp }
same! { conf::cluster::ClusterState, ClusterState }
same! { conf::cluster::ContainerPort, ContainerPort }
same! { conf::cluster::Delta, Delta }
same! { conf::cluster::EgressAddress, EgressAddress }
same! { conf::cluster::Endpoint, objects::cluster::Endpoint }
same! { conf::cluster::EndpointPort, EndpointPort }
same! { conf::cluster::EndpointSlice, EndpointSlice }
same! { conf::cluster::FamilyPolicy, FamilyPolicy }
same! { conf::cluster::Hints, Hints }
same! { conf::cluster::IpFamily, IpFamily }
same! { conf::cluster::LabelSelector, LabelSelector }
same! { conf::cluster::Labels, Labels }
same! { conf::cluster::LoadBalancer, LoadBalancer }
same! { conf::cluster::Namespace, objects::cluster::Namespace }
same! { conf::cluster::Node, objects::cluster::Node }
same! { conf::cluster::NodeFact, NodeFact }
same! { conf::cluster::Object, objects::cluster::Object }
same! { conf::cluster::ObjectKey, ObjectKey }
same! { conf::cluster::ObjectKind, ObjectKind }
same! { conf::cluster::ObjectName, ObjectName }
same! { conf::cluster::Operator, Operator }
same! { conf::cluster::Pod, objects::cluster::Pod }
same! { conf::cluster::PodFact, PodFact }
same! { conf::cluster::PodView, PodView }
same! { conf::cluster::PoolConfig, PoolConfig }
same! { conf::cluster::Pools, Pools }
same! { conf::cluster::Protocol, objects::cluster::Protocol }
same! { conf::cluster::Requirement, Requirement }
same! { conf::cluster::Secret, Secret }
same! { conf::cluster::Service, objects::cluster::Service }
same! { conf::cluster::ServiceCidr, ServiceCidr }
same! { conf::cluster::ServiceConfig, ServiceConfig }
same! { conf::cluster::ServiceEndpoints, ServiceEndpoints }
same! { conf::cluster::ServiceExport, ServiceExport }
same! { conf::cluster::ServicePort, objects::cluster::ServicePort }
same! { conf::cluster::ServiceProblem, ServiceProblem }
same! { conf::cluster::ServiceType, ServiceType }
same! { conf::cluster::ServiceView, ServiceView }
same! { conf::cluster::SliceEndpoint, SliceEndpoint }
same! { conf::cluster::SlicePort, SlicePort }
same! { conf::cluster::TargetPort, TargetPort }
same! { conf::cluster::TrafficDistribution, TrafficDistribution }
same! { conf::cluster::TrafficPolicy, objects::cluster::TrafficPolicy }
same! { conf::cluster::Used, Used }
api! { mod conf::cluster::gateway;
    GROUP = &str;
}
same! { conf::cluster::gateway::Address, objects::cluster::gateway::Address }
same! { conf::cluster::gateway::AlternativeName, AlternativeName }
same! { conf::cluster::gateway::AuthProtocol, AuthProtocol }
same! { conf::cluster::gateway::BackendRef, BackendRef }
same! { conf::cluster::gateway::Class, objects::cluster::gateway::Class }
same! { conf::cluster::gateway::ClientValidation, ClientValidation }
same! { conf::cluster::gateway::Cors, Cors }
same! { conf::cluster::gateway::ExternalAuth, ExternalAuth }
same! { conf::cluster::gateway::Filter, objects::cluster::gateway::Filter }
same! { conf::cluster::gateway::Gateway, objects::cluster::gateway::Gateway }
same! { conf::cluster::gateway::Grant, objects::cluster::gateway::Grant }
same! { conf::cluster::gateway::HeaderChanges, HeaderChanges }
same! { conf::cluster::gateway::Key, objects::cluster::gateway::Key }
same! { conf::cluster::gateway::Kind, objects::cluster::gateway::Kind }
same! { conf::cluster::gateway::Listener, Listener }
same! { conf::cluster::gateway::ListenerProtocol, ListenerProtocol }
same! { conf::cluster::gateway::ListenerSet, ListenerSet }
same! { conf::cluster::gateway::Match, objects::cluster::gateway::Match }
same! { conf::cluster::gateway::Mirror, Mirror }
same! { conf::cluster::gateway::Namespaces, Namespaces }
same! { conf::cluster::gateway::Object, objects::cluster::gateway::Object }
same! { conf::cluster::gateway::ParentRef, ParentRef }
same! { conf::cluster::gateway::PathChange, PathChange }
same! { conf::cluster::gateway::PathMatch, PathMatch }
same! { conf::cluster::gateway::Redirect, Redirect }
same! { conf::cluster::gateway::Reference, Reference }
same! { conf::cluster::gateway::Rewrite, Rewrite }
same! { conf::cluster::gateway::Route, objects::cluster::gateway::Route }
same! { conf::cluster::gateway::Rule, objects::cluster::gateway::Rule }
same! { conf::cluster::gateway::Spec, Spec }
same! { conf::cluster::gateway::TextMatch, TextMatch }
same! { conf::cluster::gateway::Timeouts, Timeouts }
same! { conf::cluster::gateway::TlsPolicy, TlsPolicy }
api! { mod conf::cluster::linked;
    CLUSTER = &str;
    HOSTS = &str;
    SERVICE_NAME = &str;
    SLICE_MANAGER = (&str, &str);
    cluster_of(&str) -> Option<(&str, &str)>;
    derived_id(&ObjectName) -> ObjectName;
    derived_name(&str) -> Arc<str>;
    namespace(&str, &str) -> Arc<str>;
}
same! { conf::cluster::linked::ClusterSet, ClusterSet }
same! { conf::cluster::linked::LinkedRange, objects::cluster::linked::LinkedRange }
same! { conf::cluster::linked::ServiceExport, ServiceExport }
api! { mod conf::cluster::names;
    address(&str) -> Result<IpAddr, String>;
    canonical_address(&str) -> std::borrow::Cow<str>;
    dns1035_label(&str) -> Result<(), String>;
    dns1123_label(&str) -> Result<(), String>;
    dns1123_subdomain(&str) -> Result<(), String>;
    dns_name(&str) -> Result<(), String>;
    domain_pattern(&str) -> Result<String, String>;
    label_value(&str) -> Result<(), String>;
    port_name(&str) -> Result<(), String>;
    qualified_name(&str) -> Result<(), String>;
    reachable_address(&str) -> Result<IpAddr, String>;
    service_name(&str) -> Result<(), String>;
}
api! { mod conf::cluster::parse;
    FILE_LEN_MAX = usize;
    documents(&str) -> Vec<Document>;
    export_of_api(&ApiObject) -> Option<ServiceExport>;
    gateway_of_api(objects::cluster::gateway::Kind, &ApiObject) ->
        Option<objects::cluster::gateway::Object>;
    parse(&str) -> objects::cluster::parse::Manifests;
    parse_api(ObjectKind, &ApiObject) -> Result<Accepted, Box<objects::cluster::parse::Refused>>;
    parse_for_proxy(&str) -> (objects::cluster::parse::Manifests, ProxyObjects);
    parse_with_ingresses(&str) -> (objects::cluster::parse::Manifests, Vec<HttpObject>);
}
same! { conf::cluster::parse::Accepted, Accepted }
same! { conf::cluster::parse::ApiObject, ApiObject }
same! { conf::cluster::parse::Document, Document }
same! { conf::cluster::parse::FieldProblem, FieldProblem }
same! { conf::cluster::parse::Ignored, Ignored }
same! { conf::cluster::parse::Manifests, objects::cluster::parse::Manifests }
same! { conf::cluster::parse::Origin, objects::cluster::parse::Origin }
same! { conf::cluster::parse::ProxyObjects, ProxyObjects }
same! { conf::cluster::parse::Refused, objects::cluster::parse::Refused }
same! { conf::cluster::parse::Title, Title }
same! { conf::cluster::parse::Workload, Workload }
api! { mod conf::cluster::parse::config_map;
    config_map_of_api(&ApiObject) -> Option<ConfigMap>;
}
same! { conf::cluster::parse::config_map::ConfigMap, ConfigMap }
api! { mod conf::cluster::parse::ingress;
    class_of_api(&ApiObject) -> Option<IngressClass>;
    ingress_of_api(&ApiObject) -> Option<objects::cluster::parse::ingress::Ingress>;
    load_balancer_addresses(&ApiObject) -> Box<[Box<str>]>;
}
same! { conf::cluster::parse::ingress::HttpObject, HttpObject }
same! { conf::cluster::parse::ingress::Ingress, objects::cluster::parse::ingress::Ingress }
same! { conf::cluster::parse::ingress::IngressBackend, IngressBackend }
same! { conf::cluster::parse::ingress::IngressClass, IngressClass }
same! { conf::cluster::parse::ingress::IngressPath, IngressPath }
same! { conf::cluster::parse::ingress::IngressRule, IngressRule }
same! { conf::cluster::parse::ingress::IngressTls, IngressTls }
same! { conf::cluster::parse::ingress::PathType, PathType }
api! { mod conf::cluster::parse::probe;
    probes(&str) -> Vec<ProbeRule>;
}
same! { conf::cluster::parse::probe::Probe, objects::cluster::parse::probe::Probe }
same! { conf::cluster::parse::probe::ProbeRule, ProbeRule }
same! { conf::cluster::policy::ClusterPolicy, ClusterPolicy }
same! { conf::cluster::policy::IpBlock, IpBlock }
same! { conf::cluster::policy::NamespaceSelection, NamespaceSelection }
same! { conf::cluster::policy::NetworkPolicy, NetworkPolicy }
same! { conf::cluster::policy::PodSelection, PodSelection }
same! { conf::cluster::policy::PolicyAction, PolicyAction }
same! { conf::cluster::policy::PolicyPeer, PolicyPeer }
same! { conf::cluster::policy::PolicyPort, PolicyPort }
same! { conf::cluster::policy::PolicyRule, PolicyRule }
same! { conf::cluster::policy::PolicyTier, PolicyTier }
same! { conf::cluster::policy::PortRange, objects::cluster::policy::PortRange }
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
    field(&This, &str) -> Option<&Field>;
    path(&This, &str) -> String;
    find(&str) -> Option<&This>;
}
api! { mod conf::source;
    load(&std::path::Path, ServiceConfig) -> Result<(objects::source::Directory, ClusterState),
        String>;
    load_into(&std::path::Path, ClusterState) -> Result<(objects::source::Directory, ClusterState,
        Vec<Workload>), String>;
    load_with_workloads(&std::path::Path, ServiceConfig) -> Result<(objects::source::Directory,
        ClusterState, Vec<Workload>), String>;
    read(&std::path::Path) -> Result<Vec<objects::source::scan::Found>, String>;
}
same! { conf::source::Directory, objects::source::Directory }
same! { conf::source::Listing, Listing }
same! { conf::source::Objects, objects::source::Objects }
same! { conf::source::SharedDirectory, SharedDirectory }
same! { conf::source::Update, Update }
same! { conf::source::Watcher, Watcher }
same! { conf::source::kubernetes::Access, Access }
same! { conf::source::kubernetes::Api, Api }
same! { conf::source::kubernetes::Health, Health }
same! { conf::source::kubernetes::SharedObjects, SharedObjects }
same! { conf::source::kubernetes::Source, objects::source::kubernetes::Source }
same! { conf::source::kubernetes::Timing, objects::source::kubernetes::Timing }
same! { conf::source::kubernetes::client::Access, Access }
same! { conf::source::kubernetes::client::Api, Api }
same! { conf::source::kubernetes::client::Lines, Lines }
api! { mod conf::source::kubernetes::mirror;
    run(Api, (String, &str), tokio::sync::mpsc::Sender<u8>,
        fn(Vec<objects::source::kubernetes::mirror::Event>) -> u8) => ();
    run_optional(Api, Vec<String>, tokio::sync::mpsc::Sender<u8>,
        fn(Vec<objects::source::kubernetes::mirror::Event>) -> u8) => ();
}
same! { conf::source::kubernetes::mirror::Event, objects::source::kubernetes::mirror::Event }
same! { conf::source::kubernetes::objects::Health, Health }
same! { conf::source::kubernetes::objects::SharedObjects, SharedObjects }
api! { mod conf::source::kubernetes::reflector;
    CHUNK_LEN = u32;
}
same! { conf::source::kubernetes::reflector::Failure,
    objects::source::kubernetes::reflector::Failure }
same! { conf::source::kubernetes::reflector::Page, Page }
same! { conf::source::kubernetes::reflector::Reflector, Reflector }
same! { conf::source::kubernetes::reflector::Seen, Seen }
same! { conf::source::kubernetes::reflector::Step, Step }
same! { conf::source::kubernetes::reflector::Timing, objects::source::kubernetes::Timing }
same! { conf::source::kubernetes::reflector::Trouble, Trouble }
api! { mod conf::source::kubernetes::resource;
    WATCHED = &[Resource];
}
same! { conf::source::kubernetes::resource::Resource, Resource }
api! { mod conf::source::kubernetes::snapshot;
    AGE_MAX_S = u64;
    FORMAT = u32;
    LEN_MAX = usize;
}
same! { conf::source::kubernetes::snapshot::Snapshot,
    objects::source::kubernetes::snapshot::Snapshot }
api! { mod conf::source::kubernetes::store;
    name_of(&ApiObject) -> Option<ObjectName>;
    number(&str) -> Option<u64>;
}
same! { conf::source::kubernetes::store::Fate, Fate }
same! { conf::source::kubernetes::store::Judged, Judged }
same! { conf::source::kubernetes::store::Store, objects::source::kubernetes::store::Store }
api! { mod conf::source::kubernetes::wire;
    event(ObjectKind, &[u8]) -> Result<Option<Seen>,
        objects::source::kubernetes::reflector::Failure>;
    failure(u16, Option<Duration>, &[u8]) -> objects::source::kubernetes::reflector::Failure;
    page(ObjectKind, &[u8]) -> Result<Page, objects::source::kubernetes::reflector::Failure>;
    request(&Resource, &Step) -> Option<String>;
}
api! { mod conf::source::manifests;
    APPLIED = &str;
}
same! { conf::source::manifests::AcceptedObject, AcceptedObject }
same! { conf::source::manifests::Counts, objects::source::manifests::Counts }
same! { conf::source::manifests::Directory, objects::source::Directory }
same! { conf::source::manifests::IgnoredObject, IgnoredObject }
same! { conf::source::manifests::Listing, Listing }
same! { conf::source::manifests::RefusedObject, RefusedObject }
same! { conf::source::scan::Found, objects::source::scan::Found }
same! { conf::source::scan::Scanner, Scanner }
same! { conf::source::scan_loop::Scan, Scan }
same! { conf::source::scan_loop::ScanLoop, ScanLoop }
same! { conf::source::scan_loop::ScanThread, ScanThread }
same! { conf::source::watch::SharedDirectory, SharedDirectory }
same! { conf::source::watch::Update, Update }
same! { conf::source::watch::Watcher, Watcher }
api! { mod conf::text;
    decode(&[u8]) -> Result<String, InvalidText>;
    escape_line(&str) -> std::borrow::Cow<str>;
    escape_lines(&str) -> std::borrow::Cow<str>;
}
same! { conf::text::InvalidText, InvalidText }
