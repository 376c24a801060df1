//! Fields, variants and signatures in `objects`.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

use super::{any, output, paths::*};

api! { mod objects::cluster;
    DAEMON_STOPPED = &str;
    LOAD_BALANCER_CLASS = &str;
    grant_load_balancers(&[IpNetwork], std::iter::Empty<&ServiceView>) ->
        Vec<objects::cluster::Grant>;
}
api! { AddressRange;
    contains(&This, IpAddr) -> bool;
    overlaps(&This, This) -> bool;
    networks(&This) -> Vec<IpNetwork>;
}
api! { Announce; enum {Layer2 {}, Bgp {}, Both {}; _} }
api! { Authority; enum {Weft {}, Kubernetes {}} }
api! { objects::cluster::Change; enum {Set {0: objects::cluster::Object}, Remove {0: ObjectKey},
    SetPod {0: PodFact}, RemovePod {id: ObjectName, node: Arc<str>}, SetNode {0: NodeFact},
    RemoveNode {0: Arc<str>}} }
api! { ClusterIp; enum {Auto {}, Headless {}, Given {0: Box<[IpAddr]>}} }
api! { ClusterState;
    service(&This, &str, &str) -> Option<&Arc<ServiceView>>;
    services(&This) -> _;
    services_in(&This, &str) -> _;
    service_at(&This, IpAddr) -> Option<&Arc<ServiceView>>;
    pod(&This, &str, &str) -> Option<&Arc<PodView>>;
    pods(&This) -> _;
    pods_with_linked(&This) -> _;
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
    namespace(&This, &str) -> Option<&Arc<objects::cluster::Namespace>>;
    namespaces(&This) -> _;
    has_namespace(&This, &str) -> bool;
    namespace_labels(&This, &str) -> Labels;
    cluster_set(&This) -> &ClusterSet;
    egress_addresses(&This) -> &[EgressAddress];
    node(&This, &str) -> Option<&Arc<objects::cluster::Node>>;
    nodes(&This) -> _;
    known_nodes(&This) -> _;
    node_addresses(&This, &str) -> &[IpAddr];
    further_addresses(&This, &str) -> _;
    zone_of(&This, &str) -> Option<&Arc<str>>;
    count(&This, ObjectKind) -> usize;
    service_cidrs(&This) -> _;
    used(&This) -> Used;
    new(ServiceConfig) -> This;
    with_pools(ServiceConfig, &BTreeMap<String, PoolConfig>) -> This;
    config(&This) -> &ServiceConfig;
    pools(&This) -> &Pools;
    load_balancer_grants(&This) -> _;
    apply(&mut This, Vec<objects::cluster::Change>) -> Delta;
    set_unready(&mut This, BTreeMap<IpAddr, String>) -> Delta;
    probe_failure(&This, &PodView) -> Option<&str>;
    set_cluster_set(&mut This, ClusterSet) -> Delta;
    set_further_addresses(&mut This, BTreeMap<Arc<str>, BTreeSet<IpAddr>>) -> Delta;
    set_egress_addresses(&mut This, Vec<EgressAddress>) -> bool;
}
api! { ContainerPort; struct {name: Arc<str>, protocol: objects::cluster::Protocol, port: u16,
    host_port: Option<u16>, host_ip: Option<IpAddr>} }
api! { Delta; struct {services: BTreeSet<ObjectName>, pods: BTreeSet<ObjectName>, namespaces:
    BTreeSet<Arc<str>>, nodes: BTreeSet<Arc<str>>, service_cidrs: BTreeSet<Arc<str>>, secrets:
    BTreeSet<ObjectName>, policies: BTreeSet<ObjectKey>}
    is_empty(&This) -> bool;
    merge(&mut This, This) -> ();
}
api! { EgressAddress; struct {name: Arc<str>, created: Option<Box<str>>, addresses: Box<[IpAddr]>,
    namespaces: LabelSelector, pods: LabelSelector, nodes: LabelSelector, destinations:
    Box<[IpNetwork]>; ..}
    KIND = &str;
    API_VERSION = &str;
    PLURAL = &str;
    is_substitute(&This) -> bool;
    address(&This, bool) -> Option<IpAddr>;
    destinations_of(&This, bool) -> Vec<IpNetwork>;
}
api! { objects::cluster::Endpoint; struct {address: IpAddr, ready: bool, serving: bool, terminating:
    bool, hostname: Option<Arc<str>>, node: Option<Arc<str>>, zone: Option<Arc<str>>, hints: Hints,
    pod: Option<ObjectName>} }
api! { EndpointPort; struct {name: Arc<str>, protocol: objects::cluster::Protocol, app_protocol:
    Option<Arc<str>>, targets: Box<[(u32, u16)]>} }
api! { EndpointSlice; struct {id: ObjectName, service: Option<Arc<str>>, family: IpFamily,
    endpoints: Box<[SliceEndpoint]>, ports: Box<[SlicePort]>, proxied: bool} }
api! { FamilyPolicy; enum {SingleStack {}, PreferDualStack {}, RequireDualStack {}} }
api! { objects::cluster::Grant<'static>; struct {service: &objects::cluster::Service, addresses:
    Vec<IpAddr>, problems: Vec<ServiceProblem>} }
api! { Hints; struct {zones: Box<[Arc<str>]>, nodes: Box<[Arc<str>]>} }
api! { IpFamily; enum {V4 {}, V6 {}}
    of(IpAddr) -> This;
    other(This) -> This;
    as_str(This) -> &str;
}
api! { KnownNode<'static>; struct {name: &Arc<str>, labels: Labels, addresses: &[IpAddr]} }
api! { LabelSelector; struct {labels: Labels, expressions: Box<[Requirement]>}
    selects(&This, &Labels) -> bool;
    names_clusters(&This) -> bool;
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
api! { objects::cluster::Namespace; struct {name: Arc<str>, labels: Labels} }
api! { objects::cluster::Node; struct {name: Arc<str>, labels: Labels, addresses: Box<[IpAddr]>,
    pod_cidrs: Box<[IpNetwork]>, leaving: bool, has_network: bool}
    labelled_address(&This) -> Option<IpAddr>;
    zone(&This) -> Option<&Arc<str>>;
}
api! { NodeFact; struct {name: Arc<str>, addresses: Box<[IpAddr]>} }
api! { objects::cluster::Object; enum {Namespace {0: Arc<objects::cluster::Namespace>}, Node {0:
    Arc<objects::cluster::Node>}, ServiceCidr {0: Arc<ServiceCidr>}, Pod {0:
    Arc<objects::cluster::Pod>}, Service {0: Arc<objects::cluster::Service>}, EndpointSlice {0:
    Arc<EndpointSlice>}, Secret {0: Arc<Secret>}, NetworkPolicy {0: Arc<NetworkPolicy>},
    ClusterPolicy {0: Arc<ClusterPolicy>}}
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
api! { objects::cluster::Pod; struct {id: ObjectName, labels: Labels, node: Option<Arc<str>>,
    hostname: Option<Arc<str>>, subdomain: Option<Arc<str>>, host_network: bool, ports:
    Box<[ContainerPort]>, addresses: Box<[IpAddr]>, ready: Option<bool>, finished: bool,
    terminating: bool} }
api! { PodFact; struct {id: ObjectName, node: Arc<str>, addresses: Box<[IpAddr]>, labels: Labels,
    host_network: bool, since_ms: u64} }
api! { PodView; struct {id: ObjectName, labels: Labels, node: Option<Arc<str>>, zone:
    Option<Arc<str>>, addresses: Box<[IpAddr]>, host_network: bool, manifest:
    Option<Arc<objects::cluster::Pod>>, attached: bool}
    is_ready(&This) -> bool;
    is_terminating(&This) -> bool;
    is_finished(&This) -> bool;
    hostname(&This) -> Option<&Arc<str>>;
    subdomain(&This) -> Option<&Arc<str>>;
    ports(&This) -> &[ContainerPort];
}
api! { PoolConfig; struct {addresses: Vec<AddressRange>, namespaces: Vec<String>, classes:
    Vec<String>, auto_assign: bool, avoid_buggy_ips: bool, announce: Announce, interfaces:
    Vec<String>; ..} }
api! { Pools;
    DEFAULT = &str;
    new(&[IpNetwork], &BTreeMap<String, PoolConfig>) -> This;
    is_empty(&This) -> bool;
    iter(&This) -> _;
    of(&This, IpAddr) -> Option<(&str, &PoolConfig)>;
    serve(&This, &objects::cluster::Service) -> bool;
    digest(&This) -> u64;
}
api! { objects::cluster::Protocol; enum {Tcp {}, Udp {}, Sctp {}}
    as_str(This) -> &str;
    number(This) -> u8;
}
api! { Requirement; struct {key: Arc<str>, operator: Operator}
    is_met(&This, &Labels) -> bool;
}
api! { Secret; struct {id: ObjectName, kind: Arc<str>, data: BTreeMap<Arc<str>, Box<[u8]>>} }
api! { objects::cluster::Service; struct {id: ObjectName, labels: Labels, kind: ServiceType,
    selector: Labels, ports: Box<[objects::cluster::ServicePort]>, cluster_ip: ClusterIp, families:
    Box<[IpFamily]>, family_policy: FamilyPolicy, external_name: Option<Arc<str>>, external_ips:
    Box<[IpAddr]>, external_policy: objects::cluster::TrafficPolicy, internal_policy:
    objects::cluster::TrafficPolicy, affinity_s: Option<u32>, publish_not_ready: bool, distribution:
    Option<TrafficDistribution>, load_balancer: LoadBalancer, health_check_node_port: Option<u16>,
    proxied: bool}
    requests(&This, IpAddr) -> bool;
    imported_name(&This) -> Option<&Arc<str>>;
    is_headless(&This) -> bool;
    is_external(&This) -> bool;
    wants_load_balancer(&This) -> bool;
    wants_node_ports(&This) -> bool;
    wants_health_check(&This) -> bool;
}
api! { ServiceCidr; struct {name: Arc<str>, ranges: Box<[IpNetwork]>} }
api! { ServiceConfig; struct {authority: Authority, ranges: Vec<IpNetwork>, reserved: Vec<IpAddr>,
    node_ports: std::ops::RangeInclusive<u16>, load_balancer_pool: Vec<IpNetwork>} }
api! { ServiceEndpoints; struct {endpoints: Box<[objects::cluster::Endpoint]>, ports:
    Box<[EndpointPort]>}
    port(&This, &str, objects::cluster::Protocol) -> Option<&EndpointPort>;
    of_port(&This, &EndpointPort) -> _;
}
api! { ServiceExport; struct {id: ObjectName, created: Option<Box<str>>, labels: Labels,
    annotations: BTreeMap<String, String>; ..}
    KIND = &str;
    GROUP = &str;
    API_VERSIONS = [&str; 2];
}
api! { objects::cluster::ServicePort; struct {name: Arc<str>, protocol: objects::cluster::Protocol,
    port: u16, target: TargetPort, node_port: Option<u16>, app_protocol: Option<Arc<str>>} }
api! { ServiceProblem; struct {field: String, reason: String} }
api! { ServiceType; enum {ClusterIp {}, NodePort {}, LoadBalancer {}, ExternalName {}}
    as_str(This) -> &str;
}
api! { ServiceView; struct {service: Arc<objects::cluster::Service>, refused:
    Option<ServiceProblem>, problems: Box<[ServiceProblem]>, families: Box<[IpFamily]>, cluster_ips:
    Box<[IpAddr]>, node_ports: Box<[Option<u16>]>, health_check_node_port: Option<u16>,
    load_balancer_ips: Box<[IpAddr]>, endpoints: Arc<ServiceEndpoints>} }
api! { SliceEndpoint; struct {address: IpAddr, ready: bool, serving: bool, terminating: bool,
    hostname: Option<Arc<str>>, node: Option<Arc<str>>, zone: Option<Arc<str>>, hints: Hints, pod:
    Option<ObjectName>} }
api! { SlicePort; struct {name: Arc<str>, protocol: objects::cluster::Protocol, port: Option<u16>,
    app_protocol: Option<Arc<str>>} }
api! { TargetPort; enum {Number {0: u16}, Name {0: Arc<str>}} }
api! { TrafficDistribution; enum {PreferSameZone {}, PreferSameNode {}} }
api! { objects::cluster::TrafficPolicy; enum {Cluster {}, Local {}} }
api! { Used; struct {cluster_ips: usize, load_balancer_ips: usize, node_ports: usize} }
api! { mod objects::cluster::gateway;
    GROUP = &str;
}
api! { objects::cluster::gateway::Address; enum {Ip {0: IpAddr}, Any {}, Unsupported {}} }
api! { AlternativeName; enum {Hostname {0: Arc<str>}, Uri {0: Arc<str>}} }
api! { AuthProtocol; enum {Http {}, Grpc {}} }
api! { BackendRef; struct {target: Reference, port: Option<u16>, weight: u32, filters:
    Vec<objects::cluster::gateway::Filter>} }
api! { objects::cluster::gateway::Class; struct {controller: Arc<str>, has_parameters: bool} }
api! { ClientValidation; struct {authorities: Vec<Reference>, is_optional: bool} }
api! { Cors; struct {origins: Vec<Arc<str>>, methods: String, headers: String, exposed_headers:
    String, allows_credentials: bool, max_age_s: u32} }
api! { ExternalAuth; struct {backend: BackendRef, protocol: AuthProtocol, path_prefix: Arc<str>,
    request_headers: Vec<Arc<str>>, response_headers: Vec<Arc<str>>, body_max: u32} }
api! { objects::cluster::gateway::Filter; enum {RequestHeaders {0: Arc<HeaderChanges>},
    ResponseHeaders {0: Arc<HeaderChanges>}, Redirect {0: Arc<Redirect>}, Rewrite {0: Arc<Rewrite>},
    Mirror {0: Arc<Mirror>}, Cors {0: Arc<Cors>}, ExternalAuth {0: Arc<ExternalAuth>}, Extension {0:
    Arc<Reference>}} }
api! { objects::cluster::gateway::Gateway; struct {class: Arc<str>, listeners: Vec<Listener>,
    addresses: Vec<objects::cluster::gateway::Address>, allowed_listeners: Namespaces, labels:
    Labels, annotations: Labels, has_parameters: bool, client_certificate: Option<Reference>,
    default_validation: Option<ClientValidation>, port_validations: Vec<(u16,
    Option<ClientValidation>)>}
    validation(&This, &Listener) -> Option<&ClientValidation>;
}
api! { objects::cluster::gateway::Grant; struct {from: Vec<Reference>, to: Vec<Reference>}
    allows(&This, &objects::cluster::gateway::Key, &Reference) -> bool;
}
api! { HeaderChanges; struct {set: Vec<(Arc<str>, Arc<str>)>, add: Vec<(Arc<str>, Arc<str>)>,
    remove: Vec<Arc<str>>} }
api! { objects::cluster::gateway::Key; struct {kind: objects::cluster::gateway::Kind, id:
    ObjectName} }
api! { objects::cluster::gateway::Kind; enum {GatewayClass {}, Gateway {}, ListenerSet {},
    BackendTlsPolicy {}, ReferenceGrant {}, HttpRoute {}, GrpcRoute {}, TlsRoute {}, TcpRoute {},
    UdpRoute {}}
    ALL = [This; 10];
    named(&str) -> Option<This>;
    as_str(This) -> &str;
    plural(This) -> &str;
    versions(This) -> &[&str];
    is_route(This) -> bool;
    is_http(This) -> bool;
}
api! { Listener; struct {name: Arc<str>, hostname: Arc<str>, port: u16, protocol:
    Option<ListenerProtocol>, certificates: Vec<Reference>, route_namespaces: Namespaces,
    route_kinds: Vec<Arc<str>>} }
api! { ListenerProtocol; enum {Http {}, Https {}, TlsPassthrough {}, TlsTerminate {}, Tcp {}, Udp
    {}}
    is_http(This) -> bool;
    is_tls(This) -> bool;
    terminates_tls(This) -> bool;
}
api! { ListenerSet; struct {parent: Reference, listeners: Vec<Listener>} }
api! { objects::cluster::gateway::Match; struct {path: PathMatch, method: Option<Arc<str>>, headers:
    Vec<(Arc<str>, TextMatch)>, query: Vec<(Arc<str>, TextMatch)>} }
api! { Mirror; struct {backend: BackendRef, numerator: u32, denominator: u32} }
api! { Namespaces; enum {None {}, Same {}, All {}, Selector {0: LabelSelector}} }
api! { objects::cluster::gateway::Object; struct {key: objects::cluster::gateway::Key, created:
    Option<Box<str>>, generation: i64, spec: Spec, errors: Vec<String>, warnings: Vec<String>}
    age(&This) -> _;
}
api! { ParentRef; struct {target: Reference, has_namespace: bool, section: Option<Arc<str>>, port:
    Option<u16>} }
api! { PathChange; enum {Whole {0: Arc<str>}, Prefix {0: Arc<str>}} }
api! { PathMatch; enum {Whole {0: TextMatch}, Prefix {0: Arc<str>}, Grpc {service:
    Option<TextMatch>, method: Option<TextMatch>}} }
api! { Redirect; struct {is_https: Option<bool>, target: Rewrite, port: Option<u16>, status: _} }
api! { Reference; struct {group: Arc<str>, kind: Arc<str>, id: ObjectName}
    is(&This, &str, &str) -> bool;
    service(&This) -> Option<ObjectName>;
}
api! { Rewrite; struct {hostname: Option<Arc<str>>, path: Option<PathChange>} }
api! { objects::cluster::gateway::Route; struct {parents: Vec<ParentRef>, hostnames: Vec<Arc<str>>,
    rules: Vec<objects::cluster::gateway::Rule>} }
api! { objects::cluster::gateway::Rule; struct {name: Option<Arc<str>>, matches:
    Vec<objects::cluster::gateway::Match>, filters: Vec<objects::cluster::gateway::Filter>,
    backends: Vec<BackendRef>, timeouts: Timeouts, is_valid: bool}
    may_protect(&This) -> bool;
}
api! { Spec; enum {Class {0: objects::cluster::gateway::Class}, Gateway {0:
    Box<objects::cluster::gateway::Gateway>}, ListenerSet {0: ListenerSet}, Route {0:
    objects::cluster::gateway::Route}, Grant {0: objects::cluster::gateway::Grant}, TlsPolicy {0:
    TlsPolicy}} }
api! { TextMatch; struct {text: Arc<str>, is_regex: bool} }
api! { Timeouts; struct {request: Option<Duration>, backend_request: Option<Duration>} }
api! { TlsPolicy; struct {targets: Vec<(ObjectName, Option<Arc<str>>)>, hostname: Arc<str>,
    authorities: Vec<Reference>, alternative_names: Vec<AlternativeName>} }
api! { mod objects::cluster::linked;
    CLUSTER = &str;
    HOSTS = &str;
    SERVICE_NAME = &str;
    SLICE_MANAGER = (&str, &str);
    cluster_of(&str) -> Option<(&str, &str)>;
    derived_id(&ObjectName) -> ObjectName;
    derived_name(&str) -> Arc<str>;
    namespace(&str, &str) -> Arc<str>;
}
api! { ClusterSet; struct {name: Option<Arc<str>>, ranges:
    Vec<objects::cluster::linked::LinkedRange>}
    denied_by(&This, &PodSelection) -> Vec<IpNetwork>;
    aliases_in(&This, IpNetwork) -> _;
}
api! { objects::cluster::linked::LinkedRange; struct {cluster: Arc<str>, remote: IpNetwork, local:
    IpNetwork} }
same! { objects::cluster::linked::ServiceExport, ServiceExport }
api! { mod objects::cluster::names;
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
api! { mod objects::cluster::parse;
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
api! { Accepted; struct {object: objects::cluster::Object, line: usize, notes: Vec<FieldProblem>,
    is_kept: bool; ..}
    line_of(&This, &str) -> usize;
}
api! { ApiObject;
    name(&This) -> &str;
    namespace(&This) -> &str;
    version(&This) -> &str;
    uid(&This) -> &str;
    annotation(&This, &str) -> &str;
    condition(&This, &str) -> &str;
    text(&This, &str) -> &str;
    json(&This, &str) -> serde_json::Value;
    number(&This, &str) -> Option<i64>;
}
api! { Document;
    line(&This) -> usize;
}
api! { FieldProblem; struct {line: usize, field: String, reason: String} }
api! { Ignored; struct {title: Title, line: usize, reason: String, pod:
    Option<Arc<objects::cluster::Pod>>}
    is_gateway_policy(&This) -> bool;
    is_used(&This) -> bool;
}
api! { objects::cluster::parse::Manifests; struct {accepted: Vec<Accepted>, refused:
    Vec<objects::cluster::parse::Refused>, ignored: Vec<Ignored>} }
api! { objects::cluster::parse::Origin; enum {File {}, Api {}} }
api! { ProxyObjects; struct {http: Vec<HttpObject>, config_maps: Vec<ConfigMap>, gateway:
    Vec<objects::cluster::gateway::Object>; ..} }
api! { objects::cluster::parse::Refused; struct {title: Title, problems: Vec<FieldProblem>, closed:
    Option<Accepted>} }
api! { Title; struct {kind: String, namespace: String, name: String} }
api! { Workload;
    kind(&This) -> &str;
    pod(&This) -> objects::cluster::Pod;
    replicas(&This) -> _;
}
api! { mod objects::cluster::parse::config_map;
    config_map_of_api(&ApiObject) -> Option<ConfigMap>;
}
api! { ConfigMap; struct {id: ObjectName, data: BTreeMap<Box<str>, Box<str>>; ..} }
api! { mod objects::cluster::parse::ingress;
    class_of_api(&ApiObject) -> Option<IngressClass>;
    ingress_of_api(&ApiObject) -> Option<objects::cluster::parse::ingress::Ingress>;
    load_balancer_addresses(&ApiObject) -> Box<[Box<str>]>;
}
api! { HttpObject; enum {Ingress {0: Arc<objects::cluster::parse::ingress::Ingress>}, Class {0:
    IngressClass}} }
api! { objects::cluster::parse::ingress::Ingress; struct {id: ObjectName, uid: Box<str>, created:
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
api! { mod objects::cluster::parse::probe;
    probes(&str) -> Vec<ProbeRule>;
}
api! { objects::cluster::parse::probe::Probe; struct {port: u16, path: Option<String>, headers:
    Vec<(String, String)>, initial_delay: Duration, period: Duration, timeout: Duration, successes:
    u16, failures: u16; ..} }
api! { ProbeRule; struct {source: Title, probe: Result<objects::cluster::parse::probe::Probe,
    String>; ..}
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
api! { PolicyPeer; enum {Pods {0: PodSelection}, Block {0: IpBlock}, Nodes {0: LabelSelector}}
    domain_names(&This) -> Option<&[Arc<str>]>;
}
api! { PolicyPort; enum {Numbers {protocol: objects::cluster::Protocol, ports:
    objects::cluster::policy::PortRange}, Named {protocol: Option<objects::cluster::Protocol>, name:
    Arc<str>}} }
api! { PolicyRule; struct {name: Option<Arc<str>>, action: PolicyAction, peers:
    Option<Box<[PolicyPeer]>>, ports: Box<[PolicyPort]>} }
api! { PolicyTier; enum {Admin {}, Baseline {}} }
api! { objects::cluster::policy::PortRange; struct {first: u16, last: u16}
    ALL = This;
    range(This) -> std::ops::RangeInclusive<u16>;
}
api! { mod objects::membership;
    INTERNAL = &str;
    NETWORK = &str;
    address_labels(&str, std::iter::Empty<IpAddr>) -> Vec<(String, String)>;
    is_membership_label(&str) -> bool;
}
api! { Membership; struct {network: String, is_internal: bool, aliases: Vec<String>, addresses:
    Vec<IpAddr>, fixed: Vec<IpAddr>, subnets: Vec<IpNetwork>}
    labels(&This, &str) -> BTreeMap<String, String>;
    addresses_among(&This, &[IpAddr]) -> _;
    all(&Labels) -> Vec<This>;
}
api! { mod objects::source;
    load(&std::path::Path, ServiceConfig) -> Result<(objects::source::Directory, ClusterState),
        String>;
    load_into(&std::path::Path, ClusterState) -> Result<(objects::source::Directory, ClusterState,
        Vec<Workload>), String>;
    load_with_workloads(&std::path::Path, ServiceConfig) -> Result<(objects::source::Directory,
        ClusterState, Vec<Workload>), String>;
    read(&std::path::Path) -> Result<Vec<objects::source::scan::Found>, String>;
}
api! { objects::source::Directory;
    new() -> This;
    set_file(&mut This, &str, objects::cluster::parse::Manifests) -> Vec<objects::cluster::Change>;
    set_unreadable(&mut This, &str, String) -> ();
    remove_file(&mut This, &str) -> Vec<objects::cluster::Change>;
    set_problem(&mut This, Option<String>) -> ();
    read_error(&This) -> Option<String>;
    problem(&This) -> Option<&str>;
    refresh(&This, &mut [objects::cluster::Change]) -> ();
    service_exports(&This) -> BTreeMap<ObjectName, ServiceExport>;
    egress_addresses(&This) -> Vec<EgressAddress>;
    probes(&This) -> _;
    digest(&This) -> u64;
    workload_pods(&This) -> _;
    refused(&This, &ClusterState) -> Vec<RefusedObject>;
    listing(&This, &ClusterState) -> Listing;
    counts(&This, &ClusterState) -> objects::source::manifests::Counts;
}
api! { Listing; struct {accepted: Vec<AcceptedObject>, refused: Vec<RefusedObject>, ignored:
    Vec<IgnoredObject>, problems: Vec<String>} }
api! { objects::source::Objects; enum {Manifests {0: SharedDirectory}, Kubernetes {0:
    SharedObjects}}
    counts(&This, &ClusterState) -> objects::source::manifests::Counts;
    egress_addresses(&This) -> Option<Vec<EgressAddress>>;
    refused(&This, &ClusterState) -> Vec<RefusedObject>;
    listing(&This, &ClusterState) -> Listing;
}
api! { SharedDirectory;
    is_delivered_whole(&This) -> bool;
    lock(&This) -> std::sync::MutexGuard<objects::source::Directory>;
    apply(&This, Scan, fn(&str, &str) -> objects::cluster::parse::Manifests) -> Option<Update>;
    set_files(&This, Vec<objects::source::scan::Found>, fn(&str, &str) ->
        objects::cluster::parse::Manifests) -> Update;
}
api! { Update; struct {changes: Vec<objects::cluster::Change>, files: usize} }
api! { Watcher;
    start(PathBuf, fn(Update) -> ()) -> std::io::Result<(This, Update)>;
    directory(&This) -> SharedDirectory;
}
api! { Access; struct {kubeconfig: Option<PathBuf>, servers: Vec<String>, kubelet: Option<PathBuf>,
    renew_pause: Duration} }
api! { Api;
    new(Access) => Result<This, String>;
    server(&This) -> String;
    get(&This, &str) => Result<Vec<u8>, objects::source::kubernetes::reflector::Failure>;
    send(&This, _, &str, &str, Vec<u8>) => Result<Vec<u8>,
        objects::source::kubernetes::reflector::Failure>;
    watch(&This, &str) => Result<Lines, objects::source::kubernetes::reflector::Failure>;
}
api! { Health; struct {server: String, complete: bool, stale_since: Option<Instant>, reason:
    Option<String>} }
api! { SharedObjects;
    new(Api, objects::source::kubernetes::Timing, u64) -> This;
    restore(&This, Vec<objects::cluster::Object>) -> Vec<objects::cluster::Change>;
    forget_remembered_pod(&This, &ObjectName) -> Option<objects::cluster::Change>;
    in_force(&This) -> Vec<objects::cluster::Object>;
    api(&This) -> &Api;
    egress_denial(&This) -> Option<String>;
    returned(&This, Instant) -> ();
    is_known(&This, ObjectKind) -> bool;
    uid(&This, ObjectKind, &ObjectName) -> Option<String>;
    pod(&This, &ObjectName) -> Option<(objects::cluster::Object, Option<String>)>;
    health(&This) -> Health;
    refused(&This, &ClusterState) -> Vec<RefusedObject>;
    listing(&This, &ClusterState) -> Listing;
    counts(&This, &ClusterState) -> objects::source::manifests::Counts;
}
api! { objects::source::kubernetes::Source;
    start(Api, objects::source::kubernetes::Timing, u64) -> This;
    resume(SharedObjects) -> This;
    objects(&This) -> SharedObjects;
    next(&mut This) => Update;
}
api! { objects::source::kubernetes::Timing; struct {retry_min: Duration, retry_max: Duration,
    list_pause: Duration, absent_pause: Duration, watch_min: Duration} }
same! { objects::source::kubernetes::client::Access, Access }
same! { objects::source::kubernetes::client::Api, Api }
api! { Lines;
    ready(&mut This) -> Option<&[u8]>;
    more(&mut This) => Result<bool, objects::source::kubernetes::reflector::Failure>;
}
api! { mod objects::source::kubernetes::mirror;
    run(Api, (String, &str), tokio::sync::mpsc::Sender<u8>,
        fn(Vec<objects::source::kubernetes::mirror::Event>) -> u8) => ();
    run_optional(Api, Vec<String>, tokio::sync::mpsc::Sender<u8>,
        fn(Vec<objects::source::kubernetes::mirror::Event>) -> u8) => ();
}
api! { objects::source::kubernetes::mirror::Event; enum {Set {0: ObjectName, 1: ApiObject}, Deleted
    {0: ObjectName}, Synced {}, Failed {0: objects::source::kubernetes::reflector::Failure}} }
same! { objects::source::kubernetes::objects::Health, Health }
same! { objects::source::kubernetes::objects::SharedObjects, SharedObjects }
api! { mod objects::source::kubernetes::reflector;
    CHUNK_LEN = u32;
}
api! { objects::source::kubernetes::reflector::Failure; enum {Unreachable {0: String}, Expired {},
    NotServed {}, Refused {status: u16, message: String, retry_after: Option<Duration>}} }
api! { Page; struct {items: Vec<Judged>, version: String, next: Option<String>} }
api! { Reflector;
    new(Resource, objects::source::kubernetes::Timing, u64, Instant) -> This;
    restore(&mut This, objects::cluster::Object) -> ();
    forget_remembered(&mut This, &ObjectName) -> Option<objects::cluster::Change>;
    step(&mut This, Instant) -> Step;
    listed(&mut This, Page) -> Vec<objects::cluster::Change>;
    watching(&mut This, Instant) -> ();
    seen(&mut This, Seen) -> Option<objects::cluster::Change>;
    ended(&mut This, Instant) -> ();
    failed(&mut This, objects::source::kubernetes::reflector::Failure, Instant) ->
        Vec<objects::cluster::Change>;
    heard_of(&mut This, Instant) -> ();
    is_unreachable(&This) -> bool;
    resource(&This) -> &Resource;
    store(&This) -> &objects::source::kubernetes::store::Store;
    is_complete(&This) -> bool;
    is_served(&This) -> bool;
    trouble(&This) -> Option<&Trouble>;
}
api! { Seen; enum {Set {0: Judged, 1: String}, Deleted {0: ObjectName, 1: String}, Bookmark {0:
    String}} }
api! { Step; enum {Wait {0: Instant}, List {limit: Option<u32>, from: Option<String>}, Watch
    {version: String, timeout_s: u64}} }
same! { objects::source::kubernetes::reflector::Timing, objects::source::kubernetes::Timing }
api! { Trouble; struct {since: Instant, failure: objects::source::kubernetes::reflector::Failure} }
api! { mod objects::source::kubernetes::resource;
    WATCHED = &[Resource];
}
api! { Resource; struct {kind: ObjectKind, plural: &str, optional: bool}
    group(&This) -> &str;
    path(&This) -> String;
}
api! { mod objects::source::kubernetes::snapshot;
    AGE_MAX_S = u64;
    FORMAT = u32;
    LEN_MAX = usize;
}
api! { objects::source::kubernetes::snapshot::Snapshot; struct {network: String, taken_unix_s: u64,
    objects: Vec<objects::cluster::Object>}
    encode(&This) -> Result<Vec<u8>, String>;
    decode(&[u8]) -> Result<This, String>;
    age_s(&This, u64) -> u64;
    check(&This, &str, u64) -> Result<(), String>;
}
api! { mod objects::source::kubernetes::store;
    name_of(&ApiObject) -> Option<ObjectName>;
    number(&str) -> Option<u64>;
}
api! { Fate; enum {InForce {object: objects::cluster::Object, notes: Box<[FieldProblem]>}, Refused
    {problems: Box<[FieldProblem]>, kept: Option<objects::cluster::Object>}}
    in_force(&This) -> Option<&objects::cluster::Object>;
}
api! { Judged;
    new(ObjectKind, &ApiObject) -> Option<This>;
}
api! { objects::source::kubernetes::store::Store;
    new(ObjectKind) -> This;
    restore(&mut This, objects::cluster::Object) -> ();
    forget_remembered(&mut This, &ObjectName) -> Option<objects::cluster::Change>;
    begin_list(&mut This) -> ();
    set_listed(&mut This, Judged) -> Option<objects::cluster::Change>;
    end_list(&mut This) -> Vec<objects::cluster::Change>;
    set_seen(&mut This, Judged) -> Option<objects::cluster::Change>;
    set_deleted(&mut This, &ObjectName, Option<u64>) -> Option<objects::cluster::Change>;
    kind(&This) -> ObjectKind;
    iter(&This) -> _;
    uid(&This, &ObjectName) -> Option<String>;
    counts(&This) -> (usize, usize);
}
api! { mod objects::source::kubernetes::wire;
    event(ObjectKind, &[u8]) -> Result<Option<Seen>,
        objects::source::kubernetes::reflector::Failure>;
    failure(u16, Option<Duration>, &[u8]) -> objects::source::kubernetes::reflector::Failure;
    page(ObjectKind, &[u8]) -> Result<Page, objects::source::kubernetes::reflector::Failure>;
    request(&Resource, &Step) -> Option<String>;
}
api! { mod objects::source::manifests;
    APPLIED = &str;
}
api! { AcceptedObject; struct {file: String, line: usize, kind: String, namespace: String, name:
    String, notes: Vec<String>} }
api! { objects::source::manifests::Counts; struct {files: usize, accepted: usize, refused: usize,
    ignored: usize} }
same! { objects::source::manifests::Directory, objects::source::Directory }
api! { IgnoredObject; struct {file: String, line: usize, kind: String, namespace: String, name:
    String, reason: String} }
same! { objects::source::manifests::Listing, Listing }
api! { RefusedObject; struct {file: String, line: usize, kind: String, namespace: String, name:
    String, field: String, reason: String} }
api! { objects::source::scan::Found; enum {Text {file: String, text: String}, Unreadable {file:
    String, reason: String}, Gone {file: String}} }
api! { Scanner;
    new(PathBuf) -> This;
    root(&This) -> &std::path::Path;
    scan(&mut This) -> Result<Vec<objects::source::scan::Found>, String>;
}
api! { Scan; enum {Found {0: Vec<objects::source::scan::Found>}, Failed {0: String}, Missing {0:
    String}} }
api! { ScanLoop;
    new(PathBuf) -> This;
    scan(&mut This) -> Scan;
    spawn(This, fn(Scan) -> ()) -> std::io::Result<ScanThread>;
}
same! { objects::source::watch::SharedDirectory, SharedDirectory }
same! { objects::source::watch::Update, Update }
same! { objects::source::watch::Watcher, Watcher }
api! { mod objects::suggest;
    nearest(&str, Vec<&str>) -> Option<&str>;
}
api! { mod objects::text;
    decode(&[u8]) -> Result<String, InvalidText>;
    escape_line(&str) -> std::borrow::Cow<str>;
    escape_lines(&str) -> std::borrow::Cow<str>;
}
api! { InvalidText; struct {line: usize, encoding: &str; ..} }
