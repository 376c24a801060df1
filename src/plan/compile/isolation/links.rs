//! The policies that close container networks to linked clusters, except for exported Services. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use conf::cluster::policy::{ClusterPolicy, IpBlock, PolicyAction, PolicyPeer, PolicyRule};
use conf::cluster::{ObjectName, Operator, Service, ServiceExport};
use ipnetwork::IpNetwork;
use objects::membership::MEMBER;

use super::{Priority, admin_policy, pods, rule, selected_by, target_ports};
use crate::inputs::membership::{ADDRESS_IN, DEFAULT_NETWORK, ISOLATION, NETWORK};

/// What this cluster offers to others.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Links {
    /// The addresses of the other clusters' pods and hosts.
    pub ranges: Vec<IpNetwork>,
    /// By the name of their Service.
    pub exports: Arc<BTreeMap<ObjectName, ServiceExport>>,
}

impl Links {
    /// Returns the policies for a cluster that has other networks than the default one.
    pub(super) fn policies(
        &self,
        services: &BTreeMap<ObjectName, Arc<Service>>,
    ) -> Vec<ClusterPolicy> {
        if self.ranges.is_empty() {
            return Vec::new();
        }

        let default = format!("{NETWORK}{DEFAULT_NETWORK}");
        let outside_default = pods([
            (ISOLATION.to_owned(), Operator::Exists),
            (default, Operator::NotIn([MEMBER.into()].into())),
        ]);
        let further_addresses = pods([
            (ADDRESS_IN.to_owned(), Operator::Exists),
            (ADDRESS_IN.to_owned(), Operator::NotIn([DEFAULT_NETWORK.into()].into())),
        ]);
        let closed = [self.rule("linked cluster", PolicyAction::Deny)];
        let mut policies = vec![
            admin_policy(
                "links:containers",
                Priority::Links,
                outside_default,
                closed.clone().into(),
            ),
            admin_policy("links:addresses", Priority::Links, further_addresses, closed.into()),
        ];

        let exported = self.exports.keys().filter_map(|id| services.get(id));
        for service in exported.filter(|service| !service.selector.is_empty()) {
            let ports = target_ports(service);
            let open = PolicyRule { ports, ..self.rule("exported ports", PolicyAction::Pass) };
            let subject = selected_by(service, ISOLATION);
            let name = format!("export:{}", service.id);
            policies.push(admin_policy(&name, Priority::Exports, subject, [open].into()));
        }
        policies
    }

    fn rule(&self, name: &str, action: PolicyAction) -> PolicyRule {
        let block = |cidr: &IpNetwork| IpBlock { cidr: *cidr, except: Box::default() };
        let peers = self.ranges.iter().map(block).map(PolicyPeer::Block).collect();
        PolicyRule { peers: Some(peers), ..rule(name, action, None) }
    }
}
