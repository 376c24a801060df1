//! Which pods may resolve external names.
//!
//! Every pod reaches its node's DNS server, so the server must not carry data out of the cluster for a pod
//! that could not send any itself.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use dns::recursion::{Permission, QueryName};
use ipnetwork::IpNetwork;
use vswitch::policy::{Enforcement, RuleSet};
use vswitch::tables::{Route, Tables};

use crate::Plan;

/// The ranges in which no host outside the cluster has its address.
const UNROUTABLE: [(IpAddr, u8); 7] = [
    (IpAddr::V4(Ipv4Addr::UNSPECIFIED), 8),
    (IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8),
    (IpAddr::V4(Ipv4Addr::new(169, 254, 0, 0)), 16),
    (IpAddr::V4(Ipv4Addr::new(224, 0, 0, 0)), 3),
    (IpAddr::V6(Ipv6Addr::UNSPECIFIED), 127),
    (IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10),
    (IpAddr::V6(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0)), 8),
];

/// Says whether the egress rules of `client` admit DNS, an external address or `name`.
pub fn permission(plan: &Plan, client: IpAddr, name: QueryName<'_>) -> Permission {
    permission_for(plan, client, Some(name))
}

/// Whether the egress rules of `client` are known to let it resolve any name.
pub fn allows_all_names(plan: &Plan, client: IpAddr) -> bool {
    permission_for(plan, client, None) == Permission::Granted
}

fn permission_for(plan: &Plan, client: IpAddr, name: Option<QueryName<'_>>) -> Permission {
    let tables = plan.tables();
    let policies = tables.policies();
    if policies.enforcement() == Enforcement::Off {
        return Permission::Granted;
    }

    let pod = tables.policy_address(client);
    let Some(subject) = policies.subject(pod) else {
        return if is_pod(tables, pod) { Permission::Unknown } else { Permission::Granted };
    };
    let Some(rules) = &subject.egress else { return Permission::Granted };

    let is_audited = subject.audit || policies.enforcement() == Enforcement::Audit;
    let is_granted = is_audited
        || rules.allows_dns(pod, policies.dns_selectors())
        || allows_external_address(plan, pod, rules)
        || name.is_some_and(|name| rules.accepts_name(&name.text()));
    if is_granted { Permission::Granted } else { Permission::Denied }
}

/// Whether an address that the policy table lacks may belong in it.
fn is_pod(tables: &Tables, address: IpAddr) -> bool {
    match tables.route(address) {
        Route::Port(port) => tables.is_gated(port),
        Route::Node(_) => {
            tables.is_cluster_pod_elsewhere(address) && !tables.is_in_routed_prefix(address)
        }
        Route::Nobody => tables.is_incomplete(),
        Route::Host | Route::Router | Route::Outside => false,
    }
}

/// Only the pod's own address families count.
fn allows_external_address(plan: &Plan, pod: IpAddr, rules: &RuleSet) -> bool {
    let port = match plan.tables().route(pod) {
        Route::Port(port) => plan.tables().port(port),
        Route::Node(_) | Route::Host | Route::Router | Route::Nobody | Route::Outside => None,
    };
    let own = port.map_or_else(|| std::slice::from_ref(&pod), |port| &port.addresses);

    let internal_prefix = |address| {
        let mut unroutable =
            UNROUTABLE.into_iter().flat_map(|(first, len)| IpNetwork::new(first, len));
        let unroutable = unroutable.find(|range| range.contains(address));
        unroutable.or_else(|| plan.addresses.cluster_prefix(address))
    };

    rules.open_ranges().iter().any(|range| {
        own.iter().any(|address| address.is_ipv4() == range.first.is_ipv4())
            && range.has_uncovered(internal_prefix)
    })
}

#[cfg(test)]
mod tests {
    use vswitch::mac::Mac;
    use vswitch::port::PortIx;

    use super::*;
    use crate::compile::Pod;
    use crate::testing::{DENY_ALL, Node};

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 244, 1, 2));
    const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: client}, \
        spec: {containers: [{name: c}]}, status: {podIP: 10.244.1.2}}";

    fn node(settings: &str, manifests: &[&str]) -> Node {
        let mut node = Node::new(settings);
        let addresses = vec![CLIENT];
        let pod = Pod { port: PortIx(1), mac: Mac([2; 6]), mtu: 1400, addresses, is_pod: true };
        node.ports.pods.push(pod);
        node.apply(&manifests.join("\n---\n"));
        node
    }

    fn ask(node: &mut Node, client: IpAddr, name: &str) -> Permission {
        let request = dns::question(name, "A").unwrap();
        permission(node.plan(), client, QueryName(&request.name))
    }

    fn network_policy(egress: &str) -> String {
        format!(
            "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: p}}, \
             spec: {{podSelector: {{}}, policyTypes: [Egress], egress: [{egress}]}}}}"
        )
    }

    fn cluster_policy(tier: &str, egress: &str) -> String {
        format!(
            "{{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, \
             metadata: {{name: c}}, spec: {{tier: {tier}, priority: 1, \
             subject: {{namespaces: {{}}}}, egress: [{egress}]}}}}"
        )
    }

    #[test]
    fn a_network_policy_must_admit_dns_or_an_external_address() {
        let core_dns = "{to: [{podSelector: {matchLabels: {k8s-app: kube-dns}}, \
            namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}}]}";

        for (egress, expected) in [
            ("", Permission::Denied),
            ("{to: [{podSelector: {}}]}", Permission::Denied),
            ("{to: [{podSelector: {}}], ports: [{protocol: UDP}]}", Permission::Denied),
            ("{to: [{namespaceSelector: {}}], ports: [{port: 80}]}", Permission::Denied),
            ("{to: [{ipBlock: {cidr: 10.244.0.0/16}}], ports: [{port: 80}]}", Permission::Denied),
            ("{to: [{ipBlock: {cidr: 192.0.2.1/32}}], ports: [{port: 6443}]}", Permission::Denied),
            ("{to: [{ipBlock: {cidr: '::/0'}}]}", Permission::Denied),
            (core_dns, Permission::Granted),
            ("{ports: [{port: 53, protocol: UDP}]}", Permission::Granted),
            ("{to: [{podSelector: {}}], ports: [{port: 53}]}", Permission::Granted),
            ("{to: [{ipBlock: {cidr: 10.96.0.10/32}}], ports: [{port: 53}]}", Permission::Granted),
            ("{ports: [{port: 443}]}", Permission::Granted),
            ("{to: [{ipBlock: {cidr: 192.0.2.0/31}}], ports: [{port: 443}]}", Permission::Granted),
            ("{to: [{ipBlock: {cidr: 10.244.0.0/15}}], ports: [{port: 80}]}", Permission::Granted),
        ] {
            let mut node = node("", &[POD, &network_policy(egress)]);
            assert_eq!(ask(&mut node, CLIENT, "example.org"), expected, "{egress}");
        }
    }

    #[test]
    fn an_earlier_denial_closes_what_a_later_rule_admits() {
        let open = network_policy("{ports: [{port: 53}, {port: 443}]}");
        for (denied, expected) in
            [("0.0.0.0/0", Permission::Denied), ("128.0.0.0/1", Permission::Granted)]
        {
            let deny = format!("{{action: Deny, to: [{{networks: [{denied}]}}]}}");
            let mut node = node("", &[POD, &open, &cluster_policy("Admin", &deny)]);
            assert_eq!(ask(&mut node, CLIENT, "example.org"), expected, "{denied}");
        }
    }

    #[test]
    fn a_rule_with_domain_names_admits_only_those() {
        let accept = "{action: Accept, to: [{domainNames: ['*.example.org']}]}";
        let closed = network_policy("");

        let mut admin = node("", &[POD, &closed, &cluster_policy("Admin", accept)]);
        assert_eq!(ask(&mut admin, CLIENT, "WWW.example.org"), Permission::Granted);
        assert_eq!(ask(&mut admin, CLIENT, "www.example.org.corp.example"), Permission::Denied);

        let mut baseline = node("", &[POD, &closed, &cluster_policy("Baseline", accept)]);
        assert_eq!(ask(&mut baseline, CLIENT, "www.example.org"), Permission::Denied);
    }

    #[test]
    fn only_the_enforced_rules_of_a_known_pod_decide() {
        let closed = network_policy("");
        let mut audited = node("policy.audit = true", &[POD, &closed]);
        assert_eq!(ask(&mut audited, CLIENT, "example.org"), Permission::Granted);

        let mut for_ingress = node("", &[POD, DENY_ALL]);
        assert_eq!(ask(&mut for_ingress, CLIENT, "example.org"), Permission::Granted);

        let mut unknown = node("", &[&closed]);
        assert_eq!(ask(&mut unknown, CLIENT, "example.org"), Permission::Unknown);
        assert_eq!(ask(&mut unknown, [192, 0, 2, 1].into(), "example.org"), Permission::Granted);
    }
}
