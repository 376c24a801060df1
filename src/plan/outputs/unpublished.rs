//! The containers that the host does not forward other machines' connections to.
//!
//! Container networks are closed, as Docker's bridges are, except where the operator has chosen to route
//! to pods. The containers of other nodes count too, because those nodes see only this one's address.

use std::net::IpAddr;

use conf::cluster::PodView;
use conf::{NodeConfig, ObjectSource};
use ipnetwork::IpNetwork;

use crate::draft::Draft;
use crate::inputs::gateway;
use crate::inputs::membership::{self, Membership};

/// It lists what is open, so that a new container is closed before this node has heard of it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unpublished {
    /// The node subnets that have a container of a closed network.
    pub subnets: Vec<IpNetwork>,
    /// The addresses in them that stay open.
    pub routable: Vec<IpAddr>,
}

impl Unpublished {
    pub(super) fn plan(draft: &Draft<'_>) -> Self {
        let mut all = Self::of_peers(draft);
        if let Some(routable) = &draft.ports.routable {
            all.subnets.extend(draft.lease.subnets());
            all.routable.extend(routable);
        }
        all
    }

    fn of_peers(draft: &Draft<'_>) -> Self {
        // Reading all labels is slow in a large cluster, and the API server has no Pod for a container.
        let is_kubernetes = draft.config.objects.source == ObjectSource::Kubernetes;
        if is_kubernetes && draft.state.pods().all(|pod| pod.manifest.is_some()) {
            return Self::default();
        }

        let subnets = draft.peers().flat_map(|peer| peer.prefixes());
        Self::of(draft.config, subnets, draft.state.pods().map(AsRef::as_ref))
    }

    fn of<'a>(
        config: &NodeConfig,
        subnets: impl Iterator<Item = IpNetwork>,
        pods: impl Iterator<Item = &'a PodView>,
    ) -> Self {
        let mut closed = Vec::new();
        let mut open = Vec::new();
        for pod in pods {
            let networks = Membership::all(&pod.labels);
            let of_closed =
                networks.iter().filter(|own| own.is_internal || !is_routed(config, &own.network));
            let own = Vec::from_iter(of_closed.flat_map(|own| own.addresses_among(&pod.addresses)));
            open.extend(pod.addresses.iter().copied().filter(|address| !own.contains(address)));
            closed.extend(own);
        }

        let subnets =
            Vec::from_iter(subnets.filter(|subnet| closed.iter().any(|ip| subnet.contains(*ip))));
        open.retain(|address| subnets.iter().any(|subnet| subnet.contains(*address)));
        open.extend(subnets.iter().copied().map(gateway));
        open.sort_unstable();
        Self { subnets, routable: open }
    }
}

/// Whether other machines may connect to the containers of a network that is not internal.
pub fn is_routed(config: &NodeConfig, network: &str) -> bool {
    config.routing.routed_networks.iter().any(|name| membership::label_name(name) == network)
        || !config.host.masquerade
        || (config.bgp.is_enabled() && config.bgp.announce_pods)
}

#[cfg(test)]
mod tests {
    use conf::cluster::{Change, ObjectName, PodFact};

    use super::*;
    use crate::inputs::membership::{DEFAULT_NETWORK, NETWORK};
    use crate::testing::Node;

    #[test]
    fn the_container_of_another_node_is_closed_on_kubernetes_and_its_pods_are_not() {
        let mut node = Node::new("objects.source = 'kubernetes'").with_peer(2, "weft/9");
        node.lease_to(2, "10.244.2.0/24");
        node.apply(
            "{apiVersion: v1, kind: Pod, metadata: {name: web}, \
             spec: {containers: [{name: c}]}, status: {podIP: 10.244.2.2}}",
        );
        let planned = |node: &Node| node.with_draft(|draft| Unpublished::plan(draft));
        assert_eq!(planned(&node), Unpublished::default());

        let labels = [(format!("{NETWORK}{DEFAULT_NETWORK}"), String::new())];
        node.change([Change::SetPod(PodFact {
            id: ObjectName::new("default", "container"),
            node: "n2".into(),
            addresses: [[10, 244, 2, 3].into()].into(),
            labels: labels.into_iter().collect(),
            host_network: false,
            since_ms: 0,
        })]);

        let expected = Unpublished {
            subnets: vec!["10.244.2.0/24".parse().unwrap()],
            routable: vec![[10, 244, 2, 1].into(), [10, 244, 2, 2].into()],
        };
        assert_eq!(planned(&node), expected);
    }

    #[test]
    fn networks_are_routed_only_by_a_setting() {
        let routed = |change: fn(&mut NodeConfig)| {
            let mut config = NodeConfig::new("test", Vec::new());
            change(&mut config);
            [DEFAULT_NETWORK, "back"].map(|network| is_routed(&config, network))
        };
        assert_eq!(routed(|_| {}), [false, false]);
        assert_eq!(
            routed(|config| config.routing.routed_networks = vec!["weft".into()]),
            [true, false]
        );
        assert_eq!(routed(|config| config.host.masquerade = false), [true, true]);
        assert_eq!(
            routed(|config| (config.bgp.kernel_table, config.bgp.announce_pods) = (Some(100), true)),
            [true, true]
        );
        assert_eq!(routed(|config| config.bgp.kernel_table = Some(100)), [false, false]);
    }
}
