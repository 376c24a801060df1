//! The problems of the LoadBalancer pools.

use std::net::IpAddr;

use conf::cluster::{Authority, ClusterState};

use super::Announcement;
use crate::addresses::Addresses;
use crate::draft::Draft;

/// Describes the nodes whose pools differ from this node's.
pub(super) fn disagreement(draft: &Draft<'_>) -> Option<String> {
    let mut differing = draft.peers().filter(|member| {
        let attributes = draft.attributes.others.get(&member.id);
        attributes.is_some_and(|attributes| attributes.pools != draft.own.pools)
    });
    let first = &differing.next()?.name;
    Some(format!(
        "the LoadBalancer pools of {first}{} differ from this node's, so an address may be announced \
         twice or not at all. Run the same version with the same `load_balancer_pool` and [pools] on \
         all nodes",
        and_more(differing.count(), "node")
    ))
}

/// Describes the Services that lack the address that they ask for, or whose address is not announced.
pub(super) fn unserved(state: &ClusterState, of_nodes: &Addresses) -> Option<String> {
    let pools = state.pools();
    if pools.is_empty() {
        return None;
    }
    // In a manifest, the status is the way to declare an address of another load balancer.
    let is_assigned = state.config().authority == Authority::Kubernetes;
    let mut all = state.load_balancer_grants().filter_map(|(service, addresses, problems)| {
        let id = &service.id;
        if let Some(problem) = problems.first() {
            return Some(format!("Service {id}: {}: {}", problem.field, problem.reason));
        }
        let mut outside = addresses.iter().filter(|address| is_assigned && pools.of(**address).is_none());
        let address = outside.find(|address| !of_nodes.is_official(**address))?;
        Some(format!(
            "Service {id}: {address} is in no pool, so Weft does not announce it. Add it to a pool, or \
             clear the Service's status to get another"
        ))
    });
    Some(all.next()? + &and_more(all.count(), "Service"))
}

/// Describes an address of a pool that its Service's clients may not find.
pub(super) fn unannounced(draft: &Draft<'_>, list: &[Announcement]) -> Option<String> {
    if draft.state.pools().is_empty() {
        return None;
    }
    external_ip(draft.state, list).or_else(|| off_link(draft, list))
}

fn external_ip(state: &ClusterState, list: &[Announcement]) -> Option<String> {
    let is_missing = |address: &&IpAddr| {
        state.pools().of(**address).is_some() && !list.iter().any(|it| it.address == **address)
    };
    state.services().find_map(|view| {
        let address = view.service.external_ips.iter().find(is_missing)?;
        Some(format!(
            "Service {}: {address} is in a pool, but spec.externalIPs are not announced. Use the type \
             LoadBalancer with spec.loadBalancerIP",
            view.service.id
        ))
    })
}

/// MetalLB would announce such an address on all links.
fn off_link(draft: &Draft<'_>, list: &[Announcement]) -> Option<String> {
    let underlay = &draft.host.underlay.as_ref()?.interface;
    let subnets = &draft.host.subnets;
    let other = subnets.shared.iter().find(|it| it.mac.is_some() && it.interface != *underlay)?;

    let is_on_a_link = |address| {
        let mut of_peers = draft.advertising_peers().flat_map(|(_, node)| &node.pool_subnets);
        subnets.is_on_link(address) || of_peers.any(|subnet| subnet.contains(address))
    };
    let unplaced = list.iter().find(|it| {
        let is_only_layer2 = it.layer2 && !(it.bgp && draft.config.bgp.is_enabled());
        is_only_layer2
            && it.interfaces.is_empty()
            && draft.state.pools().of(it.address).is_some()
            && !is_on_a_link(it.address)
    })?;
    Some(format!(
        "the LoadBalancer IP {} is in no subnet of the nodes, so it is announced on {underlay} and not on {}. \
         Name the right link in its pool's `interfaces`",
        unplaced.address, other.interface
    ))
}

fn and_more(count: usize, noun: &str) -> String {
    match count {
        0 => String::new(),
        1 => format!(" (and 1 more {noun})"),
        _ => format!(" (and {count} more {noun}s)"),
    }
}

#[cfg(test)]
mod tests {
    use vswitch::mac::Mac;

    use crate::Subject;
    use crate::inputs::host::Subnet;
    use crate::testing::Node;

    const POOL: &str = "[pools.a]\naddresses = ['198.51.100.1']";

    #[test]
    fn nodes_with_other_pools_are_reported() {
        let is_reported = |own: &str, theirs: Option<&str>| {
            let mut node = Node::new(own).with_peer(2, "weft/9");
            if let Some(theirs) = theirs {
                node.attributes_of(2).pools = Node::new(theirs).attributes.own.pools;
            }
            let problem = node.plan().problems.get(&Subject::PoolsDiffer);
            problem.is_some_and(|problem| problem.contains("pools of n2 differ"))
        };
        let default = "services.load_balancer_pool = ['198.51.100.1/32']";
        assert!(!is_reported(POOL, Some(POOL)) && !is_reported(POOL, None));
        assert!(is_reported(POOL, Some(&format!("{POOL}\nauto_assign = false"))));
        assert!(is_reported(POOL, Some("")) && is_reported("", Some(POOL)));
        assert!(!is_reported(default, Some(&POOL.replace("pools.a", "pools.default"))));
    }

    #[test]
    fn services_without_a_working_address_are_reported() {
        let problem = |source: &str, statuses: &[&str]| {
            let settings = format!("objects.source = '{source}'\n{POOL}");
            let mut node = Node::new(&settings).with_peer(2, "weft/9");
            for (ix, status) in statuses.iter().enumerate() {
                let text = format!(
                    "{{apiVersion: v1, kind: Service, metadata: {{name: s{ix}}}, spec: {{type: LoadBalancer, \
                     ports: [{{port: 80}}]}}, status: {{loadBalancer: {{ingress: [{status}]}}}}}}"
                );
                node.apply(&text);
            }
            node.plan().problems.get(&Subject::PoolAddresses).cloned().unwrap_or_default()
        };
        assert_eq!(problem("kubernetes", &["", "{ip: 192.0.2.2}"]), "");
        assert_eq!(problem("manifests", &["{ip: 203.0.113.1}"]), "");
        assert!(
            problem("kubernetes", &["{ip: 203.0.113.1}"]).contains("203.0.113.1 is in no pool")
        );
        assert_eq!(
            problem("manifests", &["", "", ""]),
            "Service default/s1: spec.type: pool a is full; add IPv4 addresses to it (and 1 more Service)"
        );
    }

    #[test]
    fn addresses_that_clients_may_not_find_are_reported() {
        let problem = |pool: &str, spec: &str, link: &str| {
            let mut node = Node::new(&format!("{POOL}\n{pool}"));
            let address = link.parse().unwrap();
            let link = Subnet { interface: "eth1".to_owned(), address, mac: Some(Mac([2; 6])) };
            node.host.subnets.shared.push(link);
            node.apply(&format!(
                "{{apiVersion: v1, kind: Service, metadata: {{name: s}}, spec: {{{spec}, ports: [{{port: 80}}]}}}}"
            ));
            node.plan().problems.get(&Subject::Unannounced).cloned().unwrap_or_default()
        };
        let far = "203.0.113.1/24";
        let near = "198.51.100.9/24";

        assert!(problem("", "type: LoadBalancer", far).contains("on eth0 and not on eth1"));
        assert_eq!(problem("", "type: LoadBalancer", near), "");
        assert_eq!(problem("interfaces = ['eth0']", "type: LoadBalancer", far), "");
        assert!(problem("", "externalIPs: [198.51.100.1]", near).contains("not announced"));
        assert_eq!(problem("", "externalIPs: [198.51.100.2]", near), "");
    }
}
