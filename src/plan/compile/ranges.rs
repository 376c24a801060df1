//! Selection and validation of the Service IP ranges. No I/O.

use std::net::IpAddr;

use conf::NodeConfig;
use conf::cluster::ClusterState;
use ipnetwork::IpNetwork;
use overlay::config::{covers, overlaps};

/// Returns the cluster IP ranges and a description of any invalid declared ones.
///
/// ServiceCIDR objects take precedence over the configuration, because the API server allocates
/// from them. Ranges that overlap a pod range are ignored.
pub fn of_services(config: &NodeConfig, state: &ClusterState) -> (Vec<IpNetwork>, Option<String>) {
    of_services_beside(config, state, &[])
}

/// Like [`of_services`], and also ignores ranges that would capture an address of `hosts`, unless
/// the configuration has them too.
pub fn of_services_beside(
    config: &NodeConfig,
    state: &ClusterState,
    hosts: &[IpAddr],
) -> (Vec<IpNetwork>, Option<String>) {
    let (mut ranges, mut wrong): (Vec<IpNetwork>, Vec<String>) = (Vec::new(), Vec::new());
    for declared in state.service_cidrs() {
        if let Some(pods) = config.lease.ranges.iter().find(|pods| overlaps(**pods, declared)) {
            wrong.push(format!("{declared} overlaps pod range {pods}"));
        } else if let Some(host) = hosts.iter().find(|host| declared.contains(**host))
            && !config.services.ranges.iter().any(|range| range.contains(*host))
        {
            wrong.push(format!("{declared} contains {host}, a node or an API server"));
        } else if !ranges.iter().any(|known| covers(*known, declared)) {
            ranges.retain(|known| !covers(declared, *known));
            ranges.push(declared);
        }
    }
    if ranges.is_empty() {
        ranges.clone_from(&config.services.ranges);
    }
    let problem = (!wrong.is_empty()).then(|| {
        format!(
            "invalid ServiceCIDR ranges: {}. Services in them are unreachable from nodes; change \
             the ServiceCIDR, or the range that it overlaps",
            wrong.join("; ")
        )
    });
    (ranges, problem)
}

/// Returns a problem description if the node's own address is inside a Service range.
pub fn underlay_problem(ranges: &[IpNetwork], underlay: IpAddr) -> Option<String> {
    let range = ranges.iter().find(|range| range.contains(underlay))?;
    Some(format!(
        "this node's address {underlay} is in the Service range {range}, so pods cannot reach the \
         node; [services] ranges must match the API server's and contain no host addresses"
    ))
}

#[cfg(test)]
mod tests {
    use conf::cluster::Change;
    use conf::cluster::parse::parse;

    use super::*;

    fn of(cidrs: &[&str]) -> (String, Option<String>) {
        let mut state = ClusterState::default();
        for (ix, cidrs) in cidrs.iter().enumerate() {
            let text = format!(
                "apiVersion: networking.k8s.io/v1\nkind: ServiceCIDR\nmetadata: {{name: c{ix}}}\nspec: {{cidrs: [{cidrs}]}}\n"
            );
            let manifests = parse(&text);
            assert!(manifests.refused.is_empty(), "{manifests:?}");
            state.apply(manifests.accepted.into_iter().map(|found| Change::Set(found.object)));
        }
        let (ranges, problem) = of_services(&NodeConfig::new("prod", vec![]), &state);
        (ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "), problem)
    }

    #[test]
    fn service_cidrs_override_configured_ranges() {
        assert_eq!(of(&[]).0, "10.96.0.0/12");
        let both = of(&["10.43.0.0/16, 'fd00:43::/112'", "10.50.0.0/24"]);
        assert_eq!(both, ("10.43.0.0/16 fd00:43::/112 10.50.0.0/24".to_owned(), None));
        // Nested ranges merge in either order.
        assert_eq!(of(&["10.43.1.0/24", "10.43.0.0/16"]).0, "10.43.0.0/16");
        assert_eq!(of(&["10.43.0.0/16", "10.43.1.0/24"]).0, "10.43.0.0/16");
    }

    #[test]
    fn node_address_in_service_range_is_reported() {
        let ranges = ["10.96.0.0/12".parse().unwrap()];
        assert_eq!(underlay_problem(&ranges, "10.95.0.4".parse().unwrap()), None);
        let problem = underlay_problem(&ranges, "10.100.0.4".parse().unwrap()).unwrap();
        assert!(problem.contains("10.100.0.4 is in the Service range 10.96.0.0/12"), "{problem}");
    }

    #[test]
    fn service_cidr_overlapping_pod_range_is_ignored() {
        let (ranges, problem) = of(&["10.244.128.0/20"]);
        assert_eq!(ranges, "10.96.0.0/12");
        let problem = problem.unwrap();
        assert!(problem.contains("10.244.128.0/20 overlaps pod range 10.244.0.0/16"), "{problem}");
    }

    #[test]
    fn service_cidr_that_contains_a_node_is_ignored() {
        let text = "{apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: lan}, spec: {cidrs: [192.0.2.0/28]}}";
        let mut state = ClusterState::default();
        state.apply(parse(text).accepted.into_iter().map(|found| Change::Set(found.object)));
        let config = NodeConfig::new("prod", vec![]);
        let (ranges, problem) = of_services_beside(&config, &state, &[[192, 0, 2, 2].into()]);
        assert_eq!(ranges, config.services.ranges);
        assert!(problem.unwrap().contains("192.0.2.0/28 contains 192.0.2.2"));
    }
}
