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
    let (mut ranges, mut wrong): (Vec<IpNetwork>, Vec<String>) = (Vec::new(), Vec::new());
    for declared in state.service_cidrs() {
        if let Some(pods) = config.lease.ranges.iter().find(|pods| overlaps(**pods, declared)) {
            wrong.push(format!("{declared} overlaps pod range {pods}"));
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
             the ServiceCIDR or ranges under [lease]",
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
}
