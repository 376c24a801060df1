//! Lists that the code does not provide at run time.

macro_rules! json_types {
    ($($topic:literal => $($type:ty),*;)*) => {
        /// Returns the names that each type has in JSON, with the topic under which users see them.
        pub(crate) fn json_names() -> Vec<(&'static str, &'static [&'static str])> {
            vec![$($(($topic, crate::serde_names::of::<$type>())),*),*]
        }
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

json_types! {
    "bench" => bench::Direction, bench::Plan, bench::Protocol;
    "bgp" => api::bgp::BgpSession, api::bgp::BgpStatus;
    "capture and trace" => api::observe::CaptureQuery, api::observe::Hop, api::observe::Trace;
    "check" => api::check::CheckRequest, api::check::Finding, api::check::Outcome, api::check::Test;
    "cni" => cni::args::Command, cni::args::Environment, cni::error::CniError,
        cni::journal::Deletion, cni::result::CniResult, cni::result::Dns, cni::result::Interface,
        cni::result::Ip, cni::result::Route, cni::rpc::CniResponse, cni::runtime_config::Bandwidth;
    "dns" => dns::lookup::Resolver, dns::report::DnsAnswer, dns::report::DnsRecord,
        dns::report::DnsStatus, dns::report::ResponseCount, dns::report::UpstreamStatus,
        dns::stats::Part, dns::stats::QueryLine;
    "egress" => api::egress::EgressStatus, api::egress::HeldAddress;
    "encryption" => api::encryption::EncryptionStatus, api::encryption::LinkState,
        api::encryption::LinkStatus;
    "events" => api::events::EventRecord, api::events::Level;
    "explain" => plan::explain::Answer, plan::explain::Candidate, plan::explain::Details,
        plan::explain::Explained, plan::explain::Query, plan::explain::Verdict;
    "flow log" => flowlog::Counts, flowlog::Coverage, flowlog::Edge, flowlog::Kind,
        flowlog::NodeLog, flowlog::Party, flowlog::Query, flowlog::Report, flowlog::Rule,
        flowlog::Verdict;
    "gossip" => overlay::entries::Entry, overlay::entries::Key, overlay::pods::Pod,
        overlay::sites::Neighbor, overlay::underlay_pin::Pin;
    "ingress" => proxy::explain::Explanation, proxy::explain::UrlQuery, proxy::explain::Verdict,
        proxy::report::Finding, proxy::report::IngressReport, proxy::report::Report,
        proxy::report::RouteReport, proxy::report::RuleReport, proxy::report::Skipped,
        proxy::report::Support, proxy::translate::gateway::Condition,
        proxy::translate::gateway::ListenerStatus, proxy::translate::gateway::ParentStatus,
        proxy::translate::gateway::Status;
    "ipam" => api::ipam::HeldAddress, api::ipam::IpamPool, api::ipam::IpamReport,
        api::ipam::KeptAddress, api::ipam::QuarantinedAddress, api::ipam::ReleaseRequest,
        api::ipam::Released, ipam::Usage;
    "lab" => lab::Cluster, lab::Family, lab::Impairment, lab::Impairments, lab::LabConfig,
        lab::LabFile, lab::LabState, lab::Nat, lab::NodeState, lab::PodState, lab::ProcessId;
    "links" => api::links::GatewayStatus, api::links::ImportStatus, api::links::LinkPhase,
        api::links::LinkStatus, api::links::LinkedRange, api::links::LinksStatus,
        clusterset::catalog::Export, clusterset::catalog::Port, clusterset::gateway::LinkState,
        clusterset::gateway::Question, clusterset::gateway::Verdict, clusterset::link::Gateway,
        clusterset::link::Invitation, clusterset::link::Link, clusterset::link::Offer,
        clusterset::link::Peer, clusterset::link::Removed, clusterset::link::Side,
        clusterset::ranges::Mapping;
    "objects" => objects::source::Listing, objects::source::manifests::AcceptedObject,
        objects::source::manifests::Counts, objects::source::manifests::IgnoredObject,
        objects::source::manifests::RefusedObject, objects::source::scan::Found,
        objects::source::scan_loop::Scan;
    "pods.json" => ipam::Allocation, ipam::Attachment, ipam::Bandwidth, ipam::Extras,
        ipam::HostPort, ipam::Kept, ipam::Netns, ipam::Pod, ipam::PortKind, ipam::Quarantined,
        ipam::Record;
    "policy" => api::PoliciesReport, api::PolicyCounts, api::PolicyEnforcement,
        api::PolicyRuleCounts, api::policy::DirectionStatus, api::policy::PolicyStatus,
        api::policy::RuleStatus, plan::compile::policies::Miss, plan::policy::diff::Difference,
        plan::policy::diff::PairDifference, plan::policy::expect::Check,
        plan::policy::expect::CheckProtocol, plan::policy::expect::Expectations,
        plan::policy::expect::Failure, plan::policy::expect::Report,
        plan::policy::explain::PolicyAnswer, plan::policy::explain::RuleAnswer,
        plan::policy::explain::SideAnswer, plan::policy::explain::Verdict,
        vswitch::policy::Established;
    "ports" => api::PortRequest, api::ports::LearnedMac, api::ports::PortSpec,
        api::ports::SegmentStatus;
    "services" => api::services::EndpointStatus, api::services::FlowStatus,
        api::services::FlowsQuery, api::services::FlowsReport, api::services::ServicePortStatus,
        api::services::ServiceStatus;
    "status" => api::ApiServerStatus, api::ConflictStatus, api::CountersReport, api::ErrorBody,
        api::ExceptionStatus, api::FallbackCount, api::HostPortStatus, api::KernelDropped,
        api::LeaseHolding, api::LeasePhase, api::LeaseStatus, api::LeasesReport, api::MapPod,
        api::NodeStatus, api::PathStatus, api::PodStatus, api::PoolStatus, api::ProbesReport,
        api::Problem, api::ProblemTopic, api::RejectedSender, api::Status,
        api::capability::Capability, api::capability::CapabilityName,
        api::capability::CapabilityScope, api::fast_path::FastPathStatus, api::sites::SitesStatus,
        node::networks::Footprint, overlay::path::probe::PathState, overlay::subnet::MemberState,
        vswitch::counters::PortTotals;
    "stored objects" => node::kubernetes::placement::Placement, objects::cluster::Announce,
        objects::cluster::ClusterIp, objects::cluster::ContainerPort,
        objects::cluster::EgressAddress, objects::cluster::EndpointSlice,
        objects::cluster::FamilyPolicy, objects::cluster::Hints, objects::cluster::IpFamily,
        objects::cluster::LabelSelector, objects::cluster::LoadBalancer,
        objects::cluster::Namespace, objects::cluster::Node, objects::cluster::Object,
        objects::cluster::ObjectKind, objects::cluster::ObjectName, objects::cluster::Operator,
        objects::cluster::Pod, objects::cluster::PoolConfig, objects::cluster::Protocol,
        objects::cluster::Requirement, objects::cluster::Service, objects::cluster::ServiceCidr,
        objects::cluster::ServiceExport, objects::cluster::ServicePort,
        objects::cluster::ServiceType, objects::cluster::SliceEndpoint, objects::cluster::SlicePort,
        objects::cluster::TargetPort, objects::cluster::TrafficDistribution,
        objects::cluster::TrafficPolicy, objects::cluster::policy::ClusterPolicy,
        objects::cluster::policy::IpBlock, objects::cluster::policy::NamespaceSelection,
        objects::cluster::policy::NetworkPolicy, objects::cluster::policy::PodSelection,
        objects::cluster::policy::PolicyAction, objects::cluster::policy::PolicyPeer,
        objects::cluster::policy::PolicyPort, objects::cluster::policy::PolicyRule,
        objects::cluster::policy::PolicyTier, objects::cluster::policy::PortRange,
        objects::membership::Membership;
}
