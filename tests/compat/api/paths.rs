//! Every public path of a module, type, function or constant.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

pub(super) use ipnetwork::IpNetwork;
pub(super) use std::collections::BTreeMap;
pub(super) use std::collections::BTreeSet;
pub(super) use std::net::IpAddr;
pub(super) use std::net::Ipv4Addr;
pub(super) use std::net::Ipv6Addr;
pub(super) use std::net::SocketAddr;
pub(super) use std::path::PathBuf;
pub(super) use std::sync::Arc;
pub(super) use std::time::Duration;
pub(super) use std::time::Instant;
pub(super) use bench::{DEFAULT_PORT as _, DURATION_MAX as _, Direction as _, LANES_MAX as _, Outcome
    as _, PAYLOAD_LEN_MAX as _, Plan as _, Protocol as _, ROUND_TRIP_PAYLOAD_LEN_MIN as _, Server,
    Test as _, run as _};
pub(super) use cni::{args as _, config as _, error as _, handler as _, journal as _, link as _,
    netns as _, plugin as _, result as _, rpc as _, runtime_config as _, wish as _};
pub(super) use cni::args::{Command as _, Environment, is_ifname as _, is_name as _};
pub(super) use cni::config::{CAPABILITIES as _, DEFAULT_NAME as _, DEFAULT_SOCKET as _, DeviceKind,
    NetConf, PLUGIN as _, PORT_MAPPINGS as _, Strictness, version_of as _};
pub(super) use cni::error::{CniError, Code as _};
pub(super) use cni::handler::{Assigned, Attach, Check as _, Collect, Detach, PodIdentity, Verb,
    add_result as _, add_result_via as _, broken_promises as _, interpret as _, ipam_result as _,
    missing_addresses as _, promised_mtu as _, promised_ranges as _};
pub(super) use cni::journal::{Deletion, Journal, JournalError};
pub(super) use cni::link::{Address as _, Difference as _, ExistingInterface, HostInterface, Link as
    _, LinkError, Netlink, Pair, PodInterface, Precedence, Route as _, RouteScope, SingleRoutes,
    Sysctl, addresses_beside as _, check_host as _, check_pod as _, configure_host as _,
    configure_pod as _, configure_pod_with as _, effective_sysctl as _, enable_mtu_probing as _,
    is_host_off as _, keep_host_off as _, set_ipv6 as _, set_single_routes as _,
    set_single_routes_as as _, set_sysctl as _, unconfigure_host as _};
pub(super) use cni::netns::{Identity as _, Netns as _, NetnsError, identity as _, is_netns as _,
    make_mounts_private as _, mount_tmpfs as _, run_in as _, unpin as _};
pub(super) use cni::plugin::{Outcome as _, PODS_MARKER as _, main as _, run as _};
pub(super) use cni::result::{CniResult, Dns as _, Interface, Ip as _, Route as _, Version};
pub(super) use cni::rpc::{CNI_PATH as _, Client as _, ClientError, CniRequest, CniResponse};
pub(super) use cni::runtime_config::{Bandwidth as _, Mac as _, PortMapping, Protocol as _, add as _,
    address as _, bandwidth as _, mac as _, port_mappings as _};
pub(super) use cni::wish::{Bandwidth as _, Mac as _, PortMapping as _, Protocol as _, add as _,
    address as _, bandwidth as _, mac as _, port_mappings as _};
pub(super) use objects::{cluster as _, membership as _, source as _, suggest as _, text as _};
pub(super) use objects::cluster::{AddressRange, Announce, Authority, Change as _, ClusterIp,
    ClusterState, ContainerPort, DAEMON_STOPPED as _, Delta, EgressAddress, Endpoint as _,
    EndpointPort, EndpointSlice, FamilyPolicy, Grant as _, Hints, IpFamily, KnownNode,
    LOAD_BALANCER_CLASS as _, LabelSelector, Labels, LoadBalancer, Namespace as _, Node as _,
    NodeFact, Object as _, ObjectKey, ObjectKind, ObjectName, Operator, Pod as _, PodFact, PodView,
    PoolConfig, Pools, Protocol as _, Requirement, Secret, Service as _, ServiceCidr, ServiceConfig,
    ServiceEndpoints, ServiceExport, ServicePort as _, ServiceProblem, ServiceType, ServiceView,
    SliceEndpoint, SlicePort, TargetPort, TrafficDistribution, TrafficPolicy as _, Used, gateway as
    _, grant_load_balancers as _, linked as _, names as _, parse as _, policy as _};
pub(super) use objects::cluster::gateway::{Address as _, AlternativeName, AuthProtocol, BackendRef,
    Class as _, ClientValidation, Cors, ExternalAuth, Filter as _, GROUP as _, Gateway as _, Grant
    as _, HeaderChanges, Key as _, Kind as _, Listener, ListenerProtocol, ListenerSet, Match as _,
    Mirror, Namespaces, Object as _, ParentRef, PathChange, PathMatch, Redirect, Reference, Rewrite,
    Route as _, Rule as _, Spec, TextMatch, Timeouts, TlsPolicy};
pub(super) use objects::cluster::linked::{CLUSTER as _, ClusterSet, HOSTS as _, LinkedRange as _,
    SERVICE_NAME as _, SLICE_MANAGER as _, ServiceExport as _, cluster_of as _, derived_id as _,
    derived_name as _, namespace as _};
pub(super) use objects::cluster::names::{address as _, canonical_address as _, dns1035_label as _,
    dns1123_label as _, dns1123_subdomain as _, dns_name as _, domain_pattern as _, label_value as
    _, port_name as _, qualified_name as _, reachable_address as _, service_name as _};
pub(super) use objects::cluster::parse::{Accepted, ApiObject, Document, FILE_LEN_MAX as _,
    FieldProblem, Ignored, Manifests as _, Origin as _, ProxyObjects, Refused as _, Title, Workload,
    config_map as _, documents as _, export_of_api as _, gateway_of_api as _, ingress as _, parse as
    _, parse_api as _, parse_for_proxy as _, parse_with_ingresses as _, probe as _};
pub(super) use objects::cluster::parse::config_map::{ConfigMap, config_map_of_api as _};
pub(super) use objects::cluster::parse::ingress::{HttpObject, Ingress as _, IngressBackend,
    IngressClass, IngressPath, IngressRule, IngressTls, PathType, class_of_api as _, ingress_of_api
    as _, load_balancer_addresses as _};
pub(super) use objects::cluster::parse::probe::{Probe as _, ProbeRule, probes as _};
pub(super) use objects::cluster::policy::{ClusterPolicy, IpBlock, NamespaceSelection, NetworkPolicy,
    PodSelection, PolicyAction, PolicyPeer, PolicyPort, PolicyRule, PolicyTier, PortRange as _};
pub(super) use objects::membership::{INTERNAL as _, Membership, NETWORK as _, address_labels as _,
    is_membership_label as _};
pub(super) use objects::source::{Directory as _, Listing, Objects as _, SharedDirectory, Update,
    Watcher, kubernetes as _, load as _, load_into as _, load_with_workloads as _, manifests as _,
    read as _, scan as _, scan_loop as _, watch as _};
pub(super) use objects::source::kubernetes::{Access, Api, Health, SharedObjects, Source as _, Timing
    as _, client as _, mirror as _, objects as _, reflector as _, resource as _, snapshot as _,
    store as _, wire as _};
pub(super) use objects::source::kubernetes::client::{Access as _, Api as _, Lines};
pub(super) use objects::source::kubernetes::mirror::{Event as _, run as _, run_optional as _};
pub(super) use objects::source::kubernetes::objects::{Health as _, SharedObjects as _};
pub(super) use objects::source::kubernetes::reflector::{CHUNK_LEN as _, Failure as _, Page,
    Reflector, Seen, Step, Timing as _, Trouble};
pub(super) use objects::source::kubernetes::resource::{Resource, WATCHED as _};
pub(super) use objects::source::kubernetes::snapshot::{AGE_MAX_S as _, FORMAT as _, LEN_MAX as _,
    Snapshot as _};
pub(super) use objects::source::kubernetes::store::{Fate, Judged, Store as _, name_of as _, number
    as _};
pub(super) use objects::source::kubernetes::wire::{event as _, failure as _, page as _, request as
    _};
pub(super) use objects::source::manifests::{APPLIED as _, AcceptedObject, Counts as _, Directory as
    _, IgnoredObject, Listing as _, RefusedObject};
pub(super) use objects::source::scan::{Found as _, Scanner};
pub(super) use objects::source::scan_loop::{Scan, ScanLoop, ScanThread};
pub(super) use objects::source::watch::{SharedDirectory as _, Update as _, Watcher as _};
pub(super) use objects::suggest::{nearest as _};
pub(super) use objects::text::{InvalidText, decode as _, escape_line as _, escape_lines as _};
pub(super) use conf::{AdvertiseConfig, ApiServer, Balancing, BgpConfig, BgpRouter, Bypass,
    Community, DEFAULT_PATH as _, DnsConfig, DnsRecursionConfig, DomainName, DomainPolicyConfig,
    EncryptionConfig, EncryptionMode, Errors, FILE_LEN_MAX as _, FastPathConfig, FastPathMode,
    FirewallConfig, FlowLogConfig, HostConfig as _, IpamConfig, LinkLocalConfig, LinksConfig,
    LogConfig, LogLevel, MetricsConfig, MetricsListen, NatMode, NodeConfig, NodeName,
    NodePortsConfig, ObjectSource, ObjectsConfig, PathsConfig, PeersConfig, PodCidrs, PodRecords,
    PolicyConfig, PortRange as _, Problem as _, ReclaimConfig, RoutingConfig, Seed, SegmentsConfig,
    ServicesConfig, Settings as _, SitesConfig, StaticPeer, StaticRecord, Stub, UnderlayConfig,
    Upstream, cluster as _, load as _, load_for_this_machine as _, load_settings as _, parse as _,
    parse_settings as _, reference as _, schema as _, source as _, text as _};
pub(super) use conf::cluster::{AddressRange as _, Announce as _, Authority as _, Change as _,
    ClusterIp as _, ClusterState as _, ContainerPort as _, DAEMON_STOPPED as _, Delta as _,
    EgressAddress as _, Endpoint as _, EndpointPort as _, EndpointSlice as _, FamilyPolicy as _,
    Grant as _, Hints as _, IpFamily as _, KnownNode as _, LOAD_BALANCER_CLASS as _, LabelSelector
    as _, Labels as _, LoadBalancer as _, Namespace as _, Node as _, NodeFact as _, Object as _,
    ObjectKey as _, ObjectKind as _, ObjectName as _, Operator as _, Pod as _, PodFact as _, PodView
    as _, PoolConfig as _, Pools as _, Protocol as _, Requirement as _, Secret as _, Service as _,
    ServiceCidr as _, ServiceConfig as _, ServiceEndpoints as _, ServiceExport as _, ServicePort as
    _, ServiceProblem as _, ServiceType as _, ServiceView as _, SliceEndpoint as _, SlicePort as _,
    TargetPort as _, TrafficDistribution as _, TrafficPolicy as _, Used as _, gateway as _,
    grant_load_balancers as _, linked as _, names as _, parse as _, policy as _};
pub(super) use conf::cluster::gateway::{Address as _, AlternativeName as _, AuthProtocol as _,
    BackendRef as _, Class as _, ClientValidation as _, Cors as _, ExternalAuth as _, Filter as _,
    GROUP as _, Gateway as _, Grant as _, HeaderChanges as _, Key as _, Kind as _, Listener as _,
    ListenerProtocol as _, ListenerSet as _, Match as _, Mirror as _, Namespaces as _, Object as _,
    ParentRef as _, PathChange as _, PathMatch as _, Redirect as _, Reference as _, Rewrite as _,
    Route as _, Rule as _, Spec as _, TextMatch as _, Timeouts as _, TlsPolicy as _};
pub(super) use conf::cluster::linked::{CLUSTER as _, ClusterSet as _, HOSTS as _, LinkedRange as _,
    SERVICE_NAME as _, SLICE_MANAGER as _, ServiceExport as _, cluster_of as _, derived_id as _,
    derived_name as _, namespace as _};
pub(super) use conf::cluster::names::{address as _, canonical_address as _, dns1035_label as _,
    dns1123_label as _, dns1123_subdomain as _, dns_name as _, domain_pattern as _, label_value as
    _, port_name as _, qualified_name as _, reachable_address as _, service_name as _};
pub(super) use conf::cluster::parse::{Accepted as _, ApiObject as _, Document as _, FILE_LEN_MAX as
    _, FieldProblem as _, Ignored as _, Manifests as _, Origin as _, ProxyObjects as _, Refused as
    _, Title as _, Workload as _, config_map as _, documents as _, export_of_api as _,
    gateway_of_api as _, ingress as _, parse as _, parse_api as _, parse_for_proxy as _,
    parse_with_ingresses as _, probe as _};
pub(super) use conf::cluster::parse::config_map::{ConfigMap as _, config_map_of_api as _};
pub(super) use conf::cluster::parse::ingress::{HttpObject as _, Ingress as _, IngressBackend as _,
    IngressClass as _, IngressPath as _, IngressRule as _, IngressTls as _, PathType as _,
    class_of_api as _, ingress_of_api as _, load_balancer_addresses as _};
pub(super) use conf::cluster::parse::probe::{Probe as _, ProbeRule as _, probes as _};
pub(super) use conf::cluster::policy::{ClusterPolicy as _, IpBlock as _, NamespaceSelection as _,
    NetworkPolicy as _, PodSelection as _, PolicyAction as _, PolicyPeer as _, PolicyPort as _,
    PolicyRule as _, PolicyTier as _, PortRange as _};
pub(super) use conf::reference::{full_example as _, markdown as _};
pub(super) use conf::schema::{Check as _, Default as _, Field, Kind as _, SECTIONS as _, Section,
    TWO_LINES as _};
pub(super) use conf::source::{Directory as _, Listing as _, Objects as _, SharedDirectory as _,
    Update as _, Watcher as _, kubernetes as _, load as _, load_into as _, load_with_workloads as _,
    manifests as _, read as _, scan as _, scan_loop as _, watch as _};
pub(super) use conf::source::kubernetes::{Access as _, Api as _, Health as _, SharedObjects as _,
    Source as _, Timing as _, client as _, mirror as _, objects as _, reflector as _, resource as _,
    snapshot as _, store as _, wire as _};
pub(super) use conf::source::kubernetes::client::{Access as _, Api as _, Lines as _};
pub(super) use conf::source::kubernetes::mirror::{Event as _, run as _, run_optional as _};
pub(super) use conf::source::kubernetes::objects::{Health as _, SharedObjects as _};
pub(super) use conf::source::kubernetes::reflector::{CHUNK_LEN as _, Failure as _, Page as _,
    Reflector as _, Seen as _, Step as _, Timing as _, Trouble as _};
pub(super) use conf::source::kubernetes::resource::{Resource as _, WATCHED as _};
pub(super) use conf::source::kubernetes::snapshot::{AGE_MAX_S as _, FORMAT as _, LEN_MAX as _,
    Snapshot as _};
pub(super) use conf::source::kubernetes::store::{Fate as _, Judged as _, Store as _, name_of as _,
    number as _};
pub(super) use conf::source::kubernetes::wire::{event as _, failure as _, page as _, request as _};
pub(super) use conf::source::manifests::{APPLIED as _, AcceptedObject as _, Counts as _, Directory
    as _, IgnoredObject as _, Listing as _, RefusedObject as _};
pub(super) use conf::source::scan::{Found as _, Scanner as _};
pub(super) use conf::source::scan_loop::{Scan as _, ScanLoop as _, ScanThread as _};
pub(super) use conf::source::watch::{SharedDirectory as _, Update as _, Watcher as _};
pub(super) use conf::text::{InvalidText as _, decode as _, escape_line as _, escape_lines as _};
pub(super) use dns::{Dns as _, PORT as _, ReservedSockets, answer as _, answer_alone as _, cache as
    _, client as _, cluster as _, directory as _, lookup as _, message as _, names as _, place as _,
    question as _, records as _, recursion as _, report as _, resolver as _, search_domains as _,
    stats as _, upstream as _};
pub(super) use dns::answer::{Answer as _, server_name as _, soa as _};
pub(super) use dns::cache::{Cache, Hit as _, Key as _};
pub(super) use dns::cluster::{ClusterZones, Found as _, PodNames};
pub(super) use dns::directory::{Directory as _, Endpoint as _, Pod as _, PodName, Port as _, Target
    as _, dashed as _, protocol_label as _, undashed as _};
pub(super) use dns::lookup::{Resolver as _};
pub(super) use dns::message::{ClientEdns, Request, UDP_MAX as _, Unanswerable, parse as _,
    respond_tcp as _, respond_udp as _};
pub(super) use dns::names::{directory as _, update as _};
pub(super) use dns::place::{SERVICE as _, addresses as _, chosen as _, is_in as _, keeps as _,
    of_service as _};
pub(super) use dns::records::{StaticZones};
pub(super) use dns::recursion::{Clients};
pub(super) use dns::report::{DnsAnswer, DnsRecord, DnsStatus, ResponseCount, UpstreamStatus};
pub(super) use dns::resolver::{Resolver as _, Response, Settings as _};
pub(super) use dns::stats::{CountedZone, LATENCY_BOUNDS_US as _, LogLine, Part, QueryLine, Stats as
    _, Totals as _, code_name as _, count as _};
pub(super) use dns::upstream::{ResolvConf, ServerStatus, Upstreams};
pub(super) use ipam::{ALLOCATIONS_MAX as _, AddressRequest, Allocation, Attachment, Bandwidth as _,
    Error as _, Extras, HostPort as _, Ipam, Kept, Mac as _, Netns as _, Pod as _, Policy as _, Pool
    as _, PortKind as _, PrefixTooSmall, Quarantined, Record as _, Resting as _, StoreError, Usage,
    Wish as _, policy as _, pool as _, record as _, store as _};
pub(super) use ipam::policy::{AddressRequest as _, Kept as _, Policy as _, Quarantined as _, Resting
    as _, Wish as _};
pub(super) use ipam::pool::{Pool as _, PrefixTooSmall as _};
pub(super) use ipam::record::{Allocation as _, Attachment as _, Bandwidth as _, Extras as _,
    HostPort as _, Mac as _, Netns as _, Pod as _, PortKind as _, Record as _};
pub(super) use ipam::store::{Store as _, StoreError as _};
pub(super) use overlay::{agent as _, alias as _, buffers as _, config as _, decap as _, encap as _,
    entries as _, error as _, gossip as _, interfaces as _, memory_file as _, node_id as _, path as
    _, pods as _, seal as _, send_offload as _, sites as _, state_file as _, subnet as _, tunnel as
    _, udp as _, underlay as _, underlay_pin as _, vxlan as _, wireguard as _};
pub(super) use overlay::agent::{Agent as _, AgentConfig, AgentHandle, AgentOptions, AliasPolicy,
    Sharing, SitesOptions, resolve as _};
pub(super) use overlay::alias::{is_alias as _, is_private as _, of as _};
pub(super) use overlay::buffers::{Buffers, RECEIVE_BUFFER as _, SEND_BUFFER as _};
pub(super) use overlay::config::{Config as _, LeaseConfig, Preset, covers as _, overlaps as _};
pub(super) use overlay::decap::{Decapsulator, OFFENCES_MAX as _, Offence, RejectedDatagram as _};
pub(super) use overlay::encap::{Encapsulator, Transmit};
pub(super) use overlay::entries::{BYTES_MAX as _, Contribution, ENTRIES_MAX as _, Entries, Entry,
    KEY_LEN_MAX as _, Key as _, Merge, Replica, VALUE_LEN_MAX as _};
pub(super) use overlay::error::{Error as _};
pub(super) use overlay::gossip::{Ages, Counters as _, DATAGRAM_MAX as _, Event as _, Gossip,
    GossipConfig, Holdings, LEASES_MAX as _, LeaseState, LocalNode, MESSAGE_LEN_MAX as _, Memory as
    _, NAME_LEN_MAX as _, PersistedState as _, Protection, Refused as _, Release, RememberedLease,
    SEEDS_MAX as _, SOFTWARE_LEN_MAX as _, Stranger, Timing as _, UNDERLAY_MTU_MIN as _,
    UnauthenticatedPeer as _, check_pods as _, is_name as _, is_software as _, replicates_entries as
    _, sim as _};
pub(super) use overlay::gossip::sim::{Faults as _, NatKind, Network as _, cases as _, history as _,
    seal as _, sweep as _, trial as _, watch as _};
pub(super) use overlay::gossip::sim::cases::{CASES as _, Case, find as _};
pub(super) use overlay::gossip::sim::history::{History};
pub(super) use overlay::gossip::sim::sweep::{FAILURES_MAX as _, Sum as _, sweep as _};
pub(super) use overlay::gossip::sim::trial::{Outcome as _, Trial, replay as _, run as _};
pub(super) use overlay::gossip::sim::watch::{Bounds, Tally, Violation, Watch as _};
pub(super) use overlay::interfaces::{InterfaceAddress, interfaces as _};
pub(super) use overlay::memory_file::{decode as _, encode as _};
pub(super) use overlay::node_id::{InvalidNodeId, NodeId};
pub(super) use overlay::path::{activity as _, kernel as _, message as _, monitor as _, peers as _,
    probe as _, responder as _};
pub(super) use overlay::path::activity::{Activity};
pub(super) use overlay::path::kernel::{path_mtu as _};
pub(super) use overlay::path::message::{Kind as _, Message, PROBE_LEN_MAX as _, REPLY_LEN as _,
    is_probe as _, read as _, write as _};
pub(super) use overlay::path::monitor::{PathMonitor, ProbePort as _};
pub(super) use overlay::path::peers::{ACTIVE_PER_S as _, FIRST as _, IDLE_PAUSE as _, Outcome as _,
    PathTarget, Paths, ProbeCounters};
pub(super) use overlay::path::probe::{BEAT as _, Cause, DOWN_AFTER as _, Finding as _, PathEvent as
    _, PathProbe, PathReport, PathState, RAISE_MAX as _, RAISE_MIN as _};
pub(super) use overlay::path::responder::{Asked, PER_NODE_S as _, PER_S as _, Reply, ReplyQueue,
    Responder};
pub(super) use overlay::pods::{ADDRESSES_MAX as _, LABELS_MAX as _, LocalPod, PODS_PER_NODE_MAX as
    _, POD_LEN_MAX as _, Pod as _, PodEntry, PodError as _, PodMap, label_fault as _, saved as _};
pub(super) use overlay::pods::saved::{SavedPods, decode as _, encode as _};
pub(super) use overlay::seal::{ClusterKey, FileError, KEYS_MAX as _, KeyFile, KeyId, KeyLine,
    KeyRing, Secrets, file as _, key as _};
pub(super) use overlay::seal::file::{FileError as _, KeyFile as _, KeyLine as _, MODE as _,
    TooManyKeys};
pub(super) use overlay::seal::key::{ClusterKey as _, InvalidKey, InvalidKeyId, KEYS_MAX as _, KeyId
    as _, KeyRing as _};
pub(super) use overlay::send_offload::{Fallback, Fallbacks, PAUSE_MAX as _, PAUSE_MIN as _,
    SendOffload};
pub(super) use overlay::sites::{DropReason as _, FILE as _, Neighbor, PeerPath, Report as _, Sites,
    fuzz as _};
pub(super) use overlay::state_file::{write as _, write_with_mode as _};
pub(super) use overlay::subnet::{Bid, Claim, Conflict, Lease, Member, MemberState, Profile,
    Standing, SubnetMap, inner_mtu as _, judge as _, rank as _};
pub(super) use overlay::tunnel::{Transport as _, Tunnel, TunnelConfig, TunnelError, TunnelSource,
    TunnelStatus, TunnelUplink, source_of as _};
pub(super) use overlay::udp::{Capabilities, MESSAGE_DATAGRAMS_MAX as _, Marked, PAYLOAD_MAX as _,
    ProbeSocket, ReceiveSocket, Received, SEGMENTS_MAX as _, SOURCE_PORT_MIN as _, SendSocket, Sent,
    probe as _};
pub(super) use overlay::underlay::{InvalidSelector, Underlay, UnderlaySelector, choose as _,
    route_towards as _, select as _, source_towards as _};
pub(super) use overlay::underlay_pin::{FILE as _, Pin, routed_elsewhere as _};
pub(super) use overlay::vxlan::{HEADER_LEN as _, PORT as _, Vni, decode as _, encode as _, marks as
    _};
pub(super) use overlay::vxlan::marks::{affects_inner as _, decapsulate as _};
pub(super) use overlay::wireguard::{Key as _, Links, OVERHEAD as _, Rejection, Scratch, Sealed};
pub(super) use vswitch::{config as _, connections as _, counters as _, device as _, dhcp as _,
    engine as _, explain as _, flows as _, fragment as _, frame as _, icmp_error as _, ix as _, load
    as _, mac as _, nat as _, neighbor as _, observe as _, offload as _, pipeline as _, policy as _,
    port as _, queue as _, runtime as _, service as _, shape as _, sim as _, slice as _, spin as _,
    switch as _, tables as _, tap as _, verdict as _, veth as _, wire as _, worker as _};
pub(super) use vswitch::config::{Config as _};
pub(super) use vswitch::connections::{adopt as _, take_up as _};
pub(super) use vswitch::counters::{Counter, Counters as _, PortCounters, PortTotals, Totals as _,
    WorkerCounters};
pub(super) use vswitch::device::{shape as _, tap as _, veth as _};
pub(super) use vswitch::device::shape::{Limits as _, RATE_MAX_BPS as _, RATE_MIN_BPS as _, Rate,
    Shaper};
pub(super) use vswitch::device::tap::{Offloads, Tap, TapError};
pub(super) use vswitch::device::veth::{PacketBuffers, RECEIVE_BUFFER as _, Veth, VethError};
pub(super) use vswitch::dhcp::{answer as _, is_question as _};
pub(super) use vswitch::engine::{ANSWER_TIMEOUT as _, Engine, EngineError, LostSource, Port as _,
    TunnelPort, WorkerHealth};
pub(super) use vswitch::explain::{Explanation as _, Outcome as _, Question as _, explain as _};
pub(super) use vswitch::flows::{Affinity, Connection as _, Direction as _, FlowHandle, FlowProtocol,
    FlowTable, FlowView, FragmentKey, Fragments, Hit as _, Last, Lookups, Meter, NatObserver,
    NewFlow, Packed, Progress, Refused as _, Sample, SavedAffinity, SavedFlow, SavedLookup, Ticks,
    Tuple, mark as _, opens as _};
pub(super) use vswitch::fragment::{fragment as _};
pub(super) use vswitch::frame::{BATCH_MAX as _, Batch, Checksum, FRAME_LEN_MAX as _, Frame, Gso,
    GsoKind, HEADROOM as _, Ingress as _, Meta, Pool as _};
pub(super) use vswitch::icmp_error::{Ends, Error as _, RateLimit, copy_first_packet as _, may_answer
    as _, write as _};
pub(super) use vswitch::ix::{NodeIx, PortIx};
pub(super) use vswitch::load::{Load, REST_MAX as _, STREAK_MAX as _, WINDOW as _};
pub(super) use vswitch::mac::{InvalidMac, Mac as _};
pub(super) use vswitch::nat::{Quoted, error_addresses as _, quoted as _, translate as _,
    translate_error as _};
pub(super) use vswitch::neighbor::{answer_arp as _, answer_discovery as _, is_discovery as _};
pub(super) use vswitch::observe::{Filter as _, Observer, Place as _, Record as _};
pub(super) use vswitch::offload::{CHAIN_MAX as _, Chain, Coalescer, Cut, LongFrames, Options as _,
    SEGMENTS_MAX as _, Segmenter as _, UDP_SEGMENTS_MAX as _, VnetHeader, decode as _, encode as _};
pub(super) use vswitch::pipeline::{autoconf as _, cache as _, connections as _, dhcp as _, domains
    as _, explain as _, fragment as _, icmp_error as _, metered as _, nat as _, neighbor as _,
    switch as _};
pub(super) use vswitch::pipeline::autoconf::{advertise as _};
pub(super) use vswitch::pipeline::cache::{CachedFlow, Checker, frontends as _, verdicts as _, zones
    as _};
pub(super) use vswitch::pipeline::cache::frontends::{Answer as _, Answers, Client as _, NodePorts,
    Place as _, of as _};
pub(super) use vswitch::pipeline::cache::verdicts::{Attempt, Basis};
pub(super) use vswitch::pipeline::cache::zones::{NodeAddress, is_end as _, special as _, trusts_host
    as _};
pub(super) use vswitch::pipeline::connections::{adopt as _, take_up as _};
pub(super) use vswitch::pipeline::dhcp::{answer as _, is_question as _};
pub(super) use vswitch::pipeline::domains::{Client as _, LookedUp, State, is_internal as _, tidy as
    _};
pub(super) use vswitch::pipeline::explain::{Explanation as _, Outcome as _, Question as _, explain
    as _};
pub(super) use vswitch::pipeline::fragment::{fragment as _};
pub(super) use vswitch::pipeline::icmp_error::{Ends as _, Error as _, RateLimit as _,
    copy_first_packet as _, may_answer as _, write as _};
pub(super) use vswitch::pipeline::metered::{Metered};
pub(super) use vswitch::pipeline::nat::{Quoted as _, error_addresses as _, quoted as _, translate as
    _, translate_error as _};
pub(super) use vswitch::pipeline::neighbor::{answer_arp as _, answer_discovery as _, is_discovery as
    _};
pub(super) use vswitch::pipeline::switch::{Switch};
pub(super) use vswitch::policy::{Action, BitSet, Block, Counts as _, Direction as _,
    DirectionVerdict, Enforcement, Established, Found as _, Isolation, Judgement, Match as _, Peers,
    Policy as _, PolicyName, PolicyTable, PolicyTableBuilder, PolicyVerdict as _, PortMatch,
    Question as _, Rule as _, RuleName, RuleSet, RuleSetSpec, Ruling as _, SelectorIx, Subject,
    Tier, Traffic, Why, denial as _, evaluate as _, evaluate_egress as _, evaluate_egress_by_name as
    _, evaluate_ingress as _, judge as _, judge_egress as _, judge_ingress as _};
pub(super) use vswitch::policy::denial::{Denial, Denials};
pub(super) use vswitch::port::{Context, GsoFallback, NodeIx as _, PortIx as _, Sink, Source as _,
    Uplink};
pub(super) use vswitch::queue::{SMALL_BYTES_MAX as _, SMALL_PACKETS_MAX as _, URGENT_FOR as _,
    URGENT_PER_LOSS as _, Urgency, is_bulky as _};
pub(super) use vswitch::runtime::{engine as _, load as _, queue as _, slice as _, spin as _, worker
    as _};
pub(super) use vswitch::runtime::engine::{ANSWER_TIMEOUT as _, Engine as _, EngineError as _,
    LostSource as _, Port as _, TunnelPort as _, WorkerHealth as _};
pub(super) use vswitch::runtime::load::{Load as _, REST_MAX as _, STREAK_MAX as _, WINDOW as _};
pub(super) use vswitch::runtime::queue::{SMALL_BYTES_MAX as _, SMALL_PACKETS_MAX as _, URGENT_FOR as
    _, URGENT_PER_LOSS as _, Urgency as _, is_bulky as _};
pub(super) use vswitch::runtime::slice::{SLICE as _, Turn as _, URGENT_NICE as _};
pub(super) use vswitch::runtime::spin::{AWAY_MAX as _, GAP_MAX as _, Idle, LOOK_MAX as _, PATIENCE
    as _, PAYS_MAX as _, SLEEPS_MAX as _, Spin};
pub(super) use vswitch::runtime::worker::{IDLE_MAX as _};
pub(super) use vswitch::service::{Algorithm, Choice, Class as _, Decision as _, Endpoint as _,
    EndpointState, Family as _, Frontend, FrontendKind, LOOPBACKS as _, Loopback, Maglev, Pick, Pool
    as _, Protocol as _, Refusal, Service as _, ServiceError, ServicePort as _, ServiceTable,
    ServiceTableBuilder, TABLE_LEN_MAX as _, Target as _, TrafficPolicy as _, decide as _,
    must_masquerade as _, stable_hash as _, table_len as _};
pub(super) use vswitch::shape::{Limits as _, RATE_MAX_BPS as _, RATE_MIN_BPS as _, Rate as _, Shaper
    as _};
pub(super) use vswitch::sim::{Arrival, Clock, Delivery, Faults as _, Host as _, HostConfig as _,
    IcmpError, Net, NetTotals, SwitchSim, TcpHandle, UdpHandle};
pub(super) use vswitch::slice::{SLICE as _, Turn as _, URGENT_NICE as _};
pub(super) use vswitch::spin::{AWAY_MAX as _, GAP_MAX as _, Idle as _, LOOK_MAX as _, PATIENCE as _,
    PAYS_MAX as _, SLEEPS_MAX as _, Spin as _};
pub(super) use vswitch::switch::{Switch as _};
pub(super) use vswitch::tables::{Awaited, EgressPath, EgressTable, Guest, LinkLocal, LinkedRange as
    _, Masquerade, Node as _, OBSERVERS_MAX as _, Peer as _, PortEntry, PortKind as _, ROUTER_V4 as
    _, ROUTER_V6 as _, Route as _, Tables, TablesBuilder};
pub(super) use vswitch::tap::{Offloads as _, Tap as _, TapError as _};
pub(super) use vswitch::verdict::{Egress, Reason, Verdict as _};
pub(super) use vswitch::veth::{PacketBuffers as _, RECEIVE_BUFFER as _, Veth as _, VethError as _};
pub(super) use vswitch::wire::{ETHERNET_LEN as _, Fragment, Headers, Ip as _, Network as _,
    Transport as _, arp as _, checksum as _, decrement_ttl as _, ethernet as _, flow as _,
    fragment_id as _, icmp as _, ipv4 as _, ipv6 as _, parse as _, sctp as _, set_macs as _, tcp as
    _, udp as _};
pub(super) use vswitch::wire::arp::{Packet, REPLY as _, REQUEST as _, read as _};
pub(super) use vswitch::wire::checksum::{Change as _, Sum as _, Verification, checksum_offset as _,
    complete as _, complete_partial as _, internet as _, is_right as _, pseudo_header as _,
    set_ipv4_header as _, transport as _, update as _, update_u32 as _, verify as _};
pub(super) use vswitch::wire::ethernet::{ARP as _, Header as _, IPV4 as _, IPV6 as _, read as _,
    set_macs as _};
pub(super) use vswitch::wire::flow::{hash as _, hash_ip as _, ports as _};
pub(super) use vswitch::wire::icmp::{CHECKSUM_OFFSET as _, Echo, Header as _, PROTOCOL_V4 as _,
    PROTOCOL_V6 as _, echo as _, read as _};
pub(super) use vswitch::wire::ipv4::{DONT_FRAGMENT as _, FRAGMENT_OFFSET as _, HEADER_LEN as _,
    Header as _, MORE_FRAGMENTS as _, decrement_ttl as _};
pub(super) use vswitch::wire::ipv6::{EXTENSIONS_MAX as _, HEADER_LEN as _, Header as _,
    decrement_hop_limit as _, fragment_id as _};
pub(super) use vswitch::wire::sctp::{CHECKSUM_OFFSET as _, HEADER_LEN as _, Header as _, PROTOCOL as
    _, chunk as _, fill_checksum as _, first_chunk as _, read as _, set_ports as _};
pub(super) use vswitch::wire::sctp::chunk::{ABORT as _, INIT as _, SHUTDOWN_COMPLETE as _};
pub(super) use vswitch::wire::tcp::{CHECKSUM_OFFSET as _, FLAGS_OFFSET as _, HEADER_LEN as _, Header
    as _, PROTOCOL as _, SEQUENCE_OFFSET as _, flag as _, read as _};
pub(super) use vswitch::wire::tcp::flag::{ACK as _, CWR as _, ECE as _, FIN as _, PSH as _, RST as
    _, SYN as _, URG as _};
pub(super) use vswitch::wire::udp::{CHECKSUM_OFFSET as _, HEADER_LEN as _, Header as _,
    LENGTH_OFFSET as _, PROTOCOL as _, len as _, read as _};
pub(super) use vswitch::worker::{IDLE_MAX as _};
pub(super) use clusterset::{catalog as _, fuzz as _, gateway as _, imports as _, kubernetes as _,
    link as _, ranges as _, table as _};
pub(super) use clusterset::catalog::{Catalog, EXPORTS_MAX as _, Export, Invalid, Key as _, Port as
    _, Published, SHARDS as _};
pub(super) use clusterset::gateway::{Agent as _, Command as _, Config as _, DropReason as _, Event
    as _, LinkState as _, MAC as _, Question as _, Shared, Verdict as _, open as _};
pub(super) use clusterset::imports::{Import, Imports, Remote, Sources};
pub(super) use clusterset::kubernetes::{OWNER as _, covers as _, export_status as _, paths as _,
    status_patch as _};
pub(super) use clusterset::link::{Endpoints, GATEWAYS_MAX as _, Gateway as _, INVITATION_LIFE_S as
    _, Invitation, LINKS_MAX as _, Link as _, LinkId, Offer, Peer as _, Removed, Side, Taken};
pub(super) use clusterset::ranges::{Mapping, RANGES_MAX as _, Ranges, check as _, overlaps as _};
pub(super) use clusterset::table::{BYTES_MAX as _, Changes, Table as _, Writer, is_of_link as _};
pub(super) use flowlog::{Cluster as _, Connection as _, Counts as _, Coverage, Edge, EdgeTotal, Kind
    as _, Log, NodeLog, Party, Path, Query as _, Report as _, Rule as _, Snapshot as _,
    TEST_NAMESPACE as _, Verdict as _, fuzz as _, pod_of_workload as _, suggest as _, workloads as
    _};
pub(super) use flowlog::suggest::{Options as _, Suggestion, suggest as _};
pub(super) use proxy::{Port as _, Table as _, check_parsers as _, explain as _, live as _, report as
    _, server as _, sockets as _, translate as _};
pub(super) use proxy::explain::{Explanation as _, UrlQuery, Verdict as _, explain as _};
pub(super) use proxy::live::{Live, Publisher};
pub(super) use proxy::report::{Finding as _, IngressReport, ObjectReport, Report as _, RouteReport,
    RuleReport, Skipped, Support};
pub(super) use proxy::server::{Acceptor, Proxy, Settings as _, stats as _};
pub(super) use proxy::server::stats::{DURATION_BOUNDS_MS as _, FAILURES as _, Stats as _};
pub(super) use proxy::sockets::{Binder, PORTS_MAX as _};
pub(super) use proxy::translate::{Binding, Compiled, Compiler, Exposure as _, Finding as _,
    GatewayObjects, Ingresses, NO_ENDPOINT as _, Objects as _, Options as _, Served, Support as _,
    Target as _, USUAL_NAME as _, gateway as _};
pub(super) use proxy::translate::gateway::{CLASS as _, CONTROLLER as _, Condition, ListenerStatus,
    Outcome as _, Outcomes, ParentStatus, Status as _};
pub(super) use share::{Connection as _, Ledger, LimitedListener, Limiter, Limits as _, Permit,
    Revocation, Ticket};
pub(super) use weft::{admin as _, announce as _, api as _, bench as _, bgp as _, calls as _, cli as
    _, compile as _, control as _, daemon as _, dns as _, events as _, explain as _, fast_path as _,
    flannel as _, health_check as _, host as _, ingress as _, kubernetes as _, lab as _, networks as
    _, policy as _, reload as _, sim as _, uninstall as _};
pub(super) use weft::admin::{api as _, bind as _, bind_metrics as _, capability as _, client as _,
    ipam as _, metrics as _, serve as _, serve_metrics as _, services as _};
pub(super) use weft::admin::api::{ApiServerStatus, ConflictStatus, CountersReport, ErrorBody,
    ExceptionStatus, FallbackCount, HAND_OVER_PATH as _, HostPortStatus, INSECURE as _,
    KernelDropped, LeaseHolding, LeasePhase, LeaseStatus, LeasesReport, MapPod, NodeStatus,
    Offender, PathStatus, PodStatus, PoliciesReport, PolicyCounts as _, PolicyEnforcement,
    PolicyRuleCounts, PoolStatus, PortRequest, ProbesReport, Problem as _, ProblemTopic,
    RejectedSender as _, Status as _, bgp as _, capability as _, check as _, egress as _, encryption
    as _, fast_path as _, ipam as _, links as _, observe as _, policy as _, ports as _, services as
    _, sites as _};
pub(super) use weft::admin::api::bgp::{BgpSession, BgpStatus};
pub(super) use weft::admin::api::capability::{Capability, CapabilityName, CapabilityScope, Place as
    _};
pub(super) use weft::admin::api::check::{CheckRequest, Finding as _, Outcome as _, Test as _};
pub(super) use weft::admin::api::egress::{EgressStatus, HeldAddress as _};
pub(super) use weft::admin::api::encryption::{EncryptionStatus, LinkState as _, LinkStatus as _};
pub(super) use weft::admin::api::fast_path::{FastPathStatus};
pub(super) use weft::admin::api::ipam::{HeldAddress as _, IpamPool, IpamReport, KeptAddress,
    QuarantinedAddress, ReleaseRequest, Released, RestingAddress as _};
pub(super) use weft::admin::api::links::{GatewayStatus, ImportStatus, LinkPhase, LinkStatus as _,
    LinkedRange as _, LinksStatus};
pub(super) use weft::admin::api::observe::{CaptureLine, CaptureQuery, Hop, Trace as _};
pub(super) use weft::admin::api::policy::{DirectionStatus, PolicyStatus, RuleStatus};
pub(super) use weft::admin::api::ports::{AddedPort, LearnedMac, PortSpec, SegmentStatus};
pub(super) use weft::admin::api::services::{EndpointStatus, FlowStatus, FlowsQuery, FlowsReport,
    ServicePortStatus, ServiceStatus};
pub(super) use weft::admin::api::sites::{SitePath, SitesStatus};
pub(super) use weft::admin::capability::{Capability as _, CapabilityName as _, CapabilityScope as _,
    Place as _};
pub(super) use weft::admin::client::{Admin};
pub(super) use weft::admin::ipam::{HeldAddress as _, IpamPool as _, IpamReport as _, KeptAddress as
    _, QuarantinedAddress as _, ReleaseRequest as _, Released as _, RestingAddress as _};
pub(super) use weft::admin::metrics::{Report as _, encode as _};
pub(super) use weft::admin::services::{EndpointStatus as _, FlowStatus as _, FlowsQuery as _,
    FlowsReport as _, ServicePortStatus as _, ServiceStatus as _};
pub(super) use weft::announce::{Plan as _, Report as _, Wanted, rank as _, run as _};
pub(super) use weft::api::{ApiServerStatus as _, ConflictStatus as _, CountersReport as _, ErrorBody
    as _, ExceptionStatus as _, FallbackCount as _, HAND_OVER_PATH as _, HostPortStatus as _,
    INSECURE as _, KernelDropped as _, LeaseHolding as _, LeasePhase as _, LeaseStatus as _,
    LeasesReport as _, MapPod as _, NodeStatus as _, Offender as _, PathStatus as _, PodStatus as _,
    PoliciesReport as _, PolicyCounts as _, PolicyEnforcement as _, PolicyRuleCounts as _,
    PoolStatus as _, PortRequest as _, ProbesReport as _, Problem as _, ProblemTopic as _,
    RejectedSender as _, Status as _, bgp as _, capability as _, check as _, egress as _, encryption
    as _, fast_path as _, ipam as _, links as _, observe as _, policy as _, ports as _, services as
    _, sites as _};
pub(super) use weft::api::bgp::{BgpSession as _, BgpStatus as _};
pub(super) use weft::api::capability::{Capability as _, CapabilityName as _, CapabilityScope as _,
    Place as _};
pub(super) use weft::api::check::{CheckRequest as _, Finding as _, Outcome as _, Test as _};
pub(super) use weft::api::egress::{EgressStatus as _, HeldAddress as _};
pub(super) use weft::api::encryption::{EncryptionStatus as _, LinkState as _, LinkStatus as _};
pub(super) use weft::api::fast_path::{FastPathStatus as _};
pub(super) use weft::api::ipam::{HeldAddress as _, IpamPool as _, IpamReport as _, KeptAddress as _,
    QuarantinedAddress as _, ReleaseRequest as _, Released as _, RestingAddress as _};
pub(super) use weft::api::links::{GatewayStatus as _, ImportStatus as _, LinkPhase as _, LinkStatus
    as _, LinkedRange as _, LinksStatus as _};
pub(super) use weft::api::observe::{CaptureLine as _, CaptureQuery as _, Hop as _, Trace as _};
pub(super) use weft::api::policy::{DirectionStatus as _, PolicyStatus as _, RuleStatus as _};
pub(super) use weft::api::ports::{AddedPort as _, LearnedMac as _, PortSpec as _, SegmentStatus as
    _};
pub(super) use weft::api::services::{EndpointStatus as _, FlowStatus as _, FlowsQuery as _,
    FlowsReport as _, ServicePortStatus as _, ServiceStatus as _};
pub(super) use weft::api::sites::{SitePath as _, SitesStatus as _};
pub(super) use weft::bench::{DEFAULT_PORT as _, DURATION_MAX as _, Direction as _, LANES_MAX as _,
    Outcome as _, PAYLOAD_LEN_MAX as _, Plan as _, Protocol as _, ROUND_TRIP_PAYLOAD_LEN_MIN as _,
    Server as _, Test as _, run as _};
pub(super) use weft::bgp::{Local, Session};
pub(super) use weft::calls::{fuzz as _};
pub(super) use weft::cli::{main as _};
pub(super) use weft::compile::{Inputs, Pod as _, check_container_labels as _, compile as _,
    endpoints as _, exposure as _, facts as _, host_ports as _, policies as _, ranges as _, services
    as _};
pub(super) use weft::compile::endpoints::{NodeContext, Place as _, port_name as _, service_ports as
    _};
pub(super) use weft::compile::exposure::{Exposed, Exposure as _};
pub(super) use weft::compile::facts::{Facts};
pub(super) use weft::compile::host_ports::{HostPort as _, HostPortError, Owner, Reserved};
pub(super) use weft::compile::policies::{Miss, Mode, PolicyCounts as _, PolicyTables, Scope,
    protocol_of as _};
pub(super) use weft::compile::ranges::{of_services as _, underlay_problem as _};
pub(super) use weft::compile::services::{ServiceTables};
pub(super) use weft::control::{AttachError, Control, HeldLease, Identity as _, MapPods, PodNumbers,
    ReleaseError, Report as _, SavedFlows, ServiceViews, SharedCluster, SharedControl, Topic,
    WriteBack, compile as _, device as _, endpoints as _, exposure as _, facts as _, host_ports as
    _, ipam_report as _, policies as _, ranges as _, services as _};
pub(super) use weft::control::compile::{Inputs as _, Pod as _, check_container_labels as _, compile
    as _, endpoints as _, exposure as _, facts as _, host_ports as _, policies as _, ranges as _,
    services as _};
pub(super) use weft::control::compile::endpoints::{NodeContext as _, Place as _, port_name as _,
    service_ports as _};
pub(super) use weft::control::compile::exposure::{Exposed as _, Exposure as _};
pub(super) use weft::control::compile::facts::{Facts as _};
pub(super) use weft::control::compile::host_ports::{HostPort as _, HostPortError as _, Owner as _,
    Reserved as _};
pub(super) use weft::control::compile::policies::{Miss as _, Mode as _, PolicyCounts as _,
    PolicyTables as _, Scope as _, protocol_of as _};
pub(super) use weft::control::compile::ranges::{of_services as _, underlay_problem as _};
pub(super) use weft::control::compile::services::{ServiceTables as _};
pub(super) use weft::control::device::{DeviceError};
pub(super) use weft::control::endpoints::{NodeContext as _, Place as _, port_name as _,
    service_ports as _};
pub(super) use weft::control::exposure::{Exposed as _, Exposure as _};
pub(super) use weft::control::facts::{Facts as _};
pub(super) use weft::control::host_ports::{HostPort as _, HostPortError as _, Owner as _, Reserved
    as _};
pub(super) use weft::control::ipam_report::{ReleaseError as _};
pub(super) use weft::control::policies::{Miss as _, Mode as _, PolicyCounts as _, PolicyTables as _,
    Scope as _, protocol_of as _};
pub(super) use weft::control::ranges::{of_services as _, underlay_problem as _};
pub(super) use weft::control::services::{ServiceTables as _};
pub(super) use weft::daemon::{FORMER_CONFIG as _, HAND_OVER_PATH as _, cluster as _, main as _,
    writer as _};
pub(super) use weft::daemon::cluster::{Cluster as _, Place as _};
pub(super) use weft::daemon::writer::{run as _};
pub(super) use weft::dns::{Dns as _, PORT as _, ReservedSockets as _, answer as _, answer_alone as
    _, cache as _, client as _, cluster as _, directory as _, lookup as _, message as _, names as _,
    place as _, question as _, records as _, recursion as _, report as _, resolver as _,
    search_domains as _, stats as _, upstream as _};
pub(super) use weft::dns::answer::{Answer as _, server_name as _, soa as _};
pub(super) use weft::dns::cache::{Cache as _, Hit as _, Key as _};
pub(super) use weft::dns::cluster::{ClusterZones as _, Found as _, PodNames as _};
pub(super) use weft::dns::directory::{Directory as _, Endpoint as _, Pod as _, PodName as _, Port as
    _, Target as _, dashed as _, protocol_label as _, undashed as _};
pub(super) use weft::dns::lookup::{Resolver as _};
pub(super) use weft::dns::message::{ClientEdns as _, Request as _, UDP_MAX as _, Unanswerable as _,
    parse as _, respond_tcp as _, respond_udp as _};
pub(super) use weft::dns::names::{directory as _, update as _};
pub(super) use weft::dns::place::{SERVICE as _, addresses as _, chosen as _, is_in as _, keeps as _,
    of_service as _};
pub(super) use weft::dns::records::{StaticZones as _};
pub(super) use weft::dns::recursion::{Clients as _};
pub(super) use weft::dns::report::{DnsAnswer as _, DnsRecord as _, DnsStatus as _, ResponseCount as
    _, UpstreamStatus as _};
pub(super) use weft::dns::resolver::{Resolver as _, Response as _, Settings as _};
pub(super) use weft::dns::stats::{CountedZone as _, LATENCY_BOUNDS_US as _, LogLine as _, Part as _,
    QueryLine as _, Stats as _, Totals as _, code_name as _, count as _};
pub(super) use weft::dns::upstream::{ResolvConf as _, ServerStatus as _, Upstreams as _};
pub(super) use weft::events::{Code as _, EventLog, EventRecord, ExtraCode, Level, WAITING_MAX as _,
    Watch as _};
pub(super) use weft::explain::{Answer as _, Candidate, Details, Explained, Known, Query as _,
    Verdict as _, explain as _, world as _};
pub(super) use weft::explain::world::{Topology, World as _, pod_at as _};
pub(super) use weft::fast_path::{DryRun};
pub(super) use weft::flannel::{apply_net_conf as _};
pub(super) use weft::health_check::{HealthCheck, HealthChecks, NODE_HEALTH_PORT as _,
    NODE_STATUS_PORT as _, NodeHealth, run as _};
pub(super) use weft::host::{Host as _, HostError, big_tcp as _, long_frames as _, nft as _, remove
    as _, steering as _, sysctl as _, ways as _};
pub(super) use weft::host::big_tcp::{Family as _, NotTaken, Probed, probe as _, probe_in as _};
pub(super) use weft::host::long_frames::{Family as _, NotTaken as _, Probed as _, probe as _,
    probe_in as _};
pub(super) use weft::host::nft::{Error as _, HostRules, Ruleset, TABLE as _, apply as _, change as
    _, look as _, remove as _, stands as _, table_of as _};
pub(super) use weft::host::steering::{SteeringRules, Ways as _, ranges as _};
pub(super) use weft::host::sysctl::{SettingError, accept_own_addresses as _, enable_forwarding as _,
    loosen_reverse_path_filter as _};
pub(super) use weft::host::ways::{SteeringRules as _, Ways as _, ranges as _};
pub(super) use weft::ingress::{check_parsers as _, forwarded_path as _};
pub(super) use weft::kubernetes::{cluster as _, election as _, memory as _, placement as _, writer
    as _, writes as _};
pub(super) use weft::kubernetes::cluster::{Cluster as _, Place as _};
pub(super) use weft::kubernetes::election::{CANDIDATES as _, Election, RENEW_PAUSE as _, Turn as _,
    micros as _};
pub(super) use weft::kubernetes::memory::{FILE as _, Memory as _, SnapshotWriter as _, load as _};
pub(super) use weft::kubernetes::placement::{ALLOCATION_WAIT as _, Decision as _, FILE as _,
    Placement, decide as _};
pub(super) use weft::kubernetes::writer::{run as _};
pub(super) use weft::kubernetes::writes::{LEASE as _, MERGE as _, NAMESPACE as _, Notice, OBJECT as
    _, STRATEGIC as _, Write, event as _, ingress as _, lease_path as _, network_available as _};
pub(super) use weft::lab::{Admin as _, Cluster as _, Family as _, Impairment, Impairments,
    Interrupt, Interrupted, Lab, LabConfig, LabFile, LabState, Labs, LinkRule, NODES_MAX as _,
    Namespace as _, Nat, NodeState, Plan as _, PodState, ProcessId, UNDERLAY as _, WORLD as _, Wait,
    address_of as _, hosts as _, impairments as _, key_file as _, namespace_in as _, probe as _,
    resolv_conf as _, sandbox as _, socket as _};
pub(super) use weft::lab::probe::{Amount, EchoServer, Ping, PingReport, Reach, ReachServer, SeenAs,
    Transfer as _, TransferReport, protocols as _, reach as _, tcp_seen_as as _, udp_seen_as as _};
pub(super) use weft::lab::sandbox::{check_tun as _, enter_own as _, hold as _, is_privileged as _,
    join as _, mount_hosts as _, start_holder as _};
pub(super) use weft::networks::{Collision, Footprint, check as _};
pub(super) use weft::policy::{Evaluator, Manifests as _, Pods, add_addresses as _, addresses_of as
    _, diff as _, expect as _, explain as _, is_own_node as _, list as _, matrix as _,
    read_manifests as _};
pub(super) use weft::policy::diff::{Difference as _, PairDifference, compare as _};
pub(super) use weft::policy::expect::{Check as _, CheckProtocol, Expectations, Failure as _,
    OneOrMore, Port as _, Report as _, parse as _};
pub(super) use weft::policy::explain::{PolicyAnswer, RuleAnswer, SideAnswer, Verdict as _};
pub(super) use weft::policy::list::{DirectionStatus as _, PolicyStatus as _, RuleStatus as _};
pub(super) use weft::policy::matrix::{Matrix, PODS_MAX as _, Probe as _, ProbePort as _};
pub(super) use weft::reload::{Origin as _, Reload};
pub(super) use weft::sim::{Arrival as _, Captured, Cluster as _, ClusterBuilder, Family as _, Faults
    as _, Heard, Host as _, IcmpError as _, ManifestError, Node as _, NodeOptions, Offence as _,
    Place as _, Pod as _, PodError as _, RejectedDatagram as _, TcpHandle as _, Trace as _,
    TraceEvent, Transfer as _, UdpHandle as _, UnderlayTotals, pcap as _};
pub(super) use weft::sim::pcap::{write as _};
pub(super) use weft::uninstall::{ALLOCATIONS as _, FORMER_CONFIG as _, uninstall as _};
