//! Lists that the code does not provide at run time.
//!
//! The fixtures `json-names.txt` name each type by its path here. When a type moves, change both.

// The fixtures spell out these paths.
#![allow(unused_qualifications)]

macro_rules! json_types {
    ($($type:ty),*) => {
        /// Every deserializable type, with a function that lists its names in JSON.
        pub(crate) const JSON_TYPES: &[(&str, fn() -> &'static [&'static str])] =
            &[$((stringify!($type), crate::serde_names::of::<$type>)),*];
    };
}

use overlay::gossip::Refused as This;

pub(crate) const GOSSIP_REFUSALS: &[This] = &[This::Oversize, This::Version, This::ForeignNetwork,
    This::Damaged, This::Unsealed, This::Sealed, This::UnknownKey, This::Unauthentic,
    This::Replayed, This::Late, This::Reflected, This::Malformed, This::SourceMismatch,
    This::OwnAddress, This::NotForUs, This::Unsolicited, This::RateLimited, This::TooManyNodes,
    This::BadCounter, This::BadName, This::BadAddress, This::BadMtu, This::BadMac, This::BadLease,
    This::BadRange, This::BadPod, This::TooManyPods, This::BadException, This::LongRecord,
    This::BadKeys, This::Protocol];

json_types! { weft::bench::Direction, bench::Outcome, weft::bench::Plan, weft::bench::Protocol,
    bench::Test, cni::args::Command, cni::args::Environment, cni::error::CniError,
    cni::journal::Deletion, cni::result::CniResult, cni::result::Dns, cni::result::Interface,
    cni::result::Ip, cni::result::Route, cni::rpc::CniRequest, cni::rpc::CniResponse,
    cni::wish::Bandwidth, objects::cluster::AddressRange, objects::cluster::Announce,
    conf::cluster::ClusterIp, conf::cluster::ContainerPort, objects::cluster::EgressAddress,
    conf::cluster::EndpointSlice, conf::cluster::FamilyPolicy, conf::cluster::Hints,
    conf::cluster::IpFamily, conf::cluster::LabelSelector, objects::cluster::Labels,
    conf::cluster::LoadBalancer, conf::cluster::Namespace, conf::cluster::Node,
    conf::cluster::Object, conf::cluster::ObjectKind, conf::cluster::ObjectName,
    conf::cluster::Operator, conf::cluster::Pod, objects::cluster::PoolConfig,
    conf::cluster::Protocol, conf::cluster::Requirement, conf::cluster::Service,
    conf::cluster::ServiceCidr, objects::cluster::ServiceExport, conf::cluster::ServicePort,
    conf::cluster::ServiceType, conf::cluster::SliceEndpoint, conf::cluster::SlicePort,
    conf::cluster::TargetPort, conf::cluster::TrafficDistribution, conf::cluster::TrafficPolicy,
    objects::cluster::parse::ApiObject, conf::cluster::policy::ClusterPolicy,
    conf::cluster::policy::IpBlock, conf::cluster::policy::NamespaceSelection,
    conf::cluster::policy::NetworkPolicy, conf::cluster::policy::PodSelection,
    conf::cluster::policy::PolicyAction, conf::cluster::policy::PolicyPeer,
    conf::cluster::policy::PolicyPort, conf::cluster::policy::PolicyRule,
    conf::cluster::policy::PolicyTier, conf::cluster::policy::PortRange,
    objects::membership::Membership, conf::source::Listing, conf::source::manifests::AcceptedObject,
    conf::source::manifests::Counts, conf::source::manifests::IgnoredObject,
    conf::source::manifests::RefusedObject, conf::source::scan::Found,
    conf::source::scan_loop::Scan, conf::AdvertiseConfig, conf::ApiServer, conf::Balancing,
    conf::BgpConfig, conf::BgpRouter, conf::Bypass, conf::Community, conf::DnsConfig,
    conf::DnsRecursionConfig, conf::DomainName, conf::DomainPolicyConfig, conf::EncryptionConfig,
    conf::EncryptionMode, conf::FastPathConfig, conf::FastPathMode, conf::FirewallConfig,
    conf::FlowLogConfig, conf::HostConfig, conf::IpamConfig, conf::LinkLocalConfig,
    conf::LinksConfig, conf::LogConfig, conf::LogLevel, conf::MetricsConfig, conf::MetricsListen,
    conf::NatMode, conf::NodeConfig, conf::NodeName, conf::NodePortsConfig, conf::ObjectSource,
    conf::ObjectsConfig, conf::PathsConfig, conf::PeersConfig, conf::PodCidrs, conf::PodRecords,
    conf::PolicyConfig, conf::PortRange, conf::ReclaimConfig, conf::RoutingConfig, conf::Seed,
    conf::SegmentsConfig, conf::ServicesConfig, conf::Settings, conf::SitesConfig, conf::StaticPeer,
    conf::StaticRecord, conf::Stub, conf::UnderlayConfig, conf::Upstream, dns::lookup::Resolver,
    weft::dns::report::DnsAnswer, weft::dns::report::DnsRecord, weft::dns::report::DnsStatus,
    weft::dns::report::ResponseCount, weft::dns::report::UpstreamStatus, dns::stats::LogLine,
    weft::dns::stats::Part, weft::dns::stats::QueryLine, ipam::Allocation, ipam::Attachment,
    ipam::Bandwidth, ipam::Extras, ipam::HostPort, ipam::Kept, ipam::Mac, ipam::Netns, ipam::Pod,
    ipam::PortKind, ipam::Resting, ipam::Record, ipam::Usage, overlay::config::Config,
    overlay::config::LeaseConfig, overlay::config::Preset, overlay::entries::Entry,
    overlay::entries::Key, overlay::node_id::NodeId, overlay::path::probe::PathState,
    overlay::pods::Pod, overlay::seal::KeyId, overlay::sites::Neighbor,
    overlay::subnet::MemberState, overlay::underlay::UnderlaySelector, overlay::underlay_pin::Pin,
    vswitch::config::Config, vswitch::counters::PortTotals, vswitch::mac::Mac,
    vswitch::policy::Established, clusterset::catalog::Export, clusterset::catalog::Port,
    clusterset::gateway::LinkState, clusterset::gateway::Question, clusterset::gateway::Verdict,
    clusterset::link::Gateway, clusterset::link::Invitation, clusterset::link::Link,
    clusterset::link::LinkId, clusterset::link::Offer, clusterset::link::Peer,
    clusterset::link::Removed, clusterset::link::Side, clusterset::ranges::Mapping,
    flowlog::Connection, flowlog::Counts, flowlog::Coverage, flowlog::Edge, flowlog::EdgeTotal,
    flowlog::Kind, flowlog::NodeLog, flowlog::Party, flowlog::Path, flowlog::Query, flowlog::Report,
    flowlog::Rule, flowlog::Verdict, proxy::explain::Explanation, proxy::explain::UrlQuery,
    proxy::explain::Verdict, proxy::report::Finding, proxy::report::IngressReport,
    proxy::report::ObjectReport, proxy::report::Report, proxy::report::RouteReport,
    proxy::report::RuleReport, proxy::report::Skipped, proxy::report::Support,
    proxy::translate::gateway::Condition, proxy::translate::gateway::ListenerStatus,
    proxy::translate::gateway::ParentStatus, proxy::translate::gateway::Status,
    weft::admin::api::ApiServerStatus, weft::admin::api::ConflictStatus,
    weft::admin::api::CountersReport, weft::admin::api::ErrorBody,
    weft::admin::api::ExceptionStatus, weft::admin::api::FallbackCount,
    weft::admin::api::HostPortStatus, weft::admin::api::KernelDropped,
    weft::admin::api::LeaseHolding, weft::admin::api::LeasePhase, weft::admin::api::LeaseStatus,
    weft::admin::api::LeasesReport, weft::admin::api::MapPod, weft::admin::api::NodeStatus,
    weft::admin::api::Offender, weft::admin::api::PathStatus, weft::admin::api::PodStatus,
    weft::admin::api::PoliciesReport, weft::admin::api::PolicyCounts,
    weft::admin::api::PolicyEnforcement, weft::admin::api::PolicyRuleCounts,
    weft::admin::api::PoolStatus, weft::admin::api::PortRequest, weft::admin::api::ProbesReport,
    weft::admin::api::Problem, weft::admin::api::ProblemTopic, weft::admin::api::Status,
    weft::admin::api::bgp::BgpSession, weft::admin::api::bgp::BgpStatus,
    weft::admin::capability::Capability, weft::admin::capability::CapabilityName,
    weft::admin::capability::Place, weft::admin::api::check::CheckRequest,
    weft::admin::api::check::Finding, weft::admin::api::check::Outcome,
    weft::admin::api::check::Test, weft::admin::api::egress::EgressStatus,
    weft::admin::api::egress::HeldAddress, weft::admin::api::encryption::EncryptionStatus,
    weft::admin::api::encryption::LinkState, weft::admin::api::encryption::LinkStatus,
    weft::admin::api::fast_path::FastPathStatus, weft::admin::ipam::HeldAddress,
    weft::admin::ipam::IpamPool, weft::admin::ipam::IpamReport, weft::admin::ipam::KeptAddress,
    weft::admin::ipam::RestingAddress, weft::admin::ipam::ReleaseRequest,
    weft::admin::ipam::Released, weft::admin::api::links::GatewayStatus,
    weft::admin::api::links::ImportStatus, weft::admin::api::links::LinkPhase,
    weft::admin::api::links::LinkStatus, weft::admin::api::links::LinkedRange,
    weft::admin::api::links::LinksStatus, weft::admin::api::observe::CaptureLine,
    weft::admin::api::observe::CaptureQuery, weft::admin::api::observe::Hop,
    weft::admin::api::observe::Trace, weft::policy::list::DirectionStatus,
    weft::policy::list::PolicyStatus, weft::policy::list::RuleStatus,
    weft::admin::api::ports::AddedPort, weft::admin::api::ports::LearnedMac,
    weft::admin::api::ports::PortSpec, weft::admin::api::ports::SegmentStatus,
    weft::admin::services::EndpointStatus, weft::admin::services::FlowStatus,
    weft::admin::services::FlowsQuery, weft::admin::services::FlowsReport,
    weft::admin::services::ServicePortStatus, weft::admin::services::ServiceStatus,
    weft::admin::api::sites::SitePath, weft::admin::api::sites::SitesStatus,
    weft::control::policies::Miss, weft::events::EventRecord, weft::events::Level,
    weft::explain::Answer, weft::explain::Candidate, weft::explain::Details,
    weft::explain::Explained, weft::explain::Query, weft::explain::Verdict,
    weft::kubernetes::placement::Placement, weft::lab::Cluster, weft::lab::Family,
    weft::lab::Impairment, weft::lab::Impairments, weft::lab::LabConfig, weft::lab::LabFile,
    weft::lab::LabState, weft::lab::LinkRule, weft::lab::Nat, weft::lab::NodeState,
    weft::lab::PodState, weft::lab::ProcessId, weft::networks::Footprint,
    weft::policy::diff::Difference, weft::policy::diff::PairDifference, weft::policy::expect::Check,
    weft::policy::expect::CheckProtocol, weft::policy::expect::Expectations,
    weft::policy::expect::Failure, weft::policy::expect::Port, weft::policy::expect::Report,
    weft::policy::explain::PolicyAnswer, weft::policy::explain::RuleAnswer,
    weft::policy::explain::SideAnswer, weft::policy::explain::Verdict, weft::policy::matrix::Matrix
    }

/// The paths by which the lists know the types.
#[allow(unused_imports)]
mod weft {
    pub(super) use {::weft::sim, api, api::events, ::bench, dns, lab, node::*, plan::*};
    pub(super) use {kernel::host, node::admin};
}
