//! This node's subnets, address and gossip seeds, derived from the Node objects.
//!
//! The result is saved to disk, so that the node can start without the API server.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use conf::cluster::{ClusterState, Node};
use conf::{NodeConfig, PodCidrs};
use ipnetwork::IpNetwork;
use overlay::state_file;
use overlay::underlay::UnderlaySelector;
use serde::{Deserialize, Serialize};

/// Name of the file in the state directory.
pub const FILE: &str = "kubernetes.json";

/// How long to wait for the controller manager to assign podCIDRs if no node has any yet.
pub const ALLOCATION_WAIT: Duration = Duration::from_secs(10);

/// Number of seeds taken from the start of the name order. All nodes share these.
const FIRST_SEEDS: usize = 3;

/// Number of seeds that follow this node in name order. These spread the load.
const NEXT_SEEDS: usize = 5;

/// This node's subnets, address and seeds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The subnets that Kubernetes assigned; empty if nodes claim their own.
    pub pod_cidrs: Vec<IpNetwork>,
    /// The node's address, if its Node object has one.
    pub address: Option<IpAddr>,
    /// Addresses of other nodes.
    pub seeds: Vec<IpAddr>,
}

/// The result of [`decide`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The placement is known.
    Placed(Placement),
    /// The placement is not known yet, for this reason.
    Waiting(String),
}

/// Determines this node's placement. `waited` is the time since the Node objects were listed.
pub fn decide(config: &NodeConfig, name: &str, state: &ClusterState, waited: Duration) -> Decision {
    let own = state.node(name);
    let given = own.map(|node| &node.pod_cidrs[..]).unwrap_or_default();
    let pod_cidrs = match config.objects.pod_cidrs {
        PodCidrs::Claim => &[],
        PodCidrs::Auto | PodCidrs::Node => given,
    };
    if let Some(foreign) = pod_cidrs.iter().find(|prefix| !config.lease.is_lease(**prefix)) {
        let ranges: Vec<_> = config.lease.ranges.iter().map(ToString::to_string).collect();
        return Decision::Waiting(format!(
            "the Node object {name} has the subnet {foreign}, which is not a subnet of {}: set \
             ranges under [lease] to the cluster's range (--cluster-cidr of the controller \
             manager)",
            ranges.join(", ")
        ));
    }
    if pod_cidrs.is_empty() {
        let others = state.nodes().any(|node| !node.pod_cidrs.is_empty());
        let waits = match config.objects.pod_cidrs {
            PodCidrs::Claim => false,
            PodCidrs::Node => true,
            PodCidrs::Auto => others || waited < ALLOCATION_WAIT,
        };
        if waits {
            let what = if own.is_some() { "has no podCIDRs yet" } else { "does not exist yet" };
            return Decision::Waiting(format!(
                "the Node object {name} {what}: the controller manager assigns podCIDRs \
                 (--allocate-node-cidrs). To let nodes claim their own subnets, set pod_cidrs = \
                 \"claim\" under [objects]"
            ));
        }
    }
    Decision::Placed(Placement {
        pod_cidrs: pod_cidrs.to_vec(),
        address: own.and_then(|node| address(node)),
        seeds: seeds(name, state),
    })
}

/// Describes the problem that another Node object has this node's address, unless the configuration
/// overrides it.
pub(crate) fn shared_address(
    config: &NodeConfig,
    name: &str,
    state: &ClusterState,
) -> Option<String> {
    let is_used = config.underlay.address == UnderlaySelector::Auto;
    let own = address(state.node(name).filter(|_| is_used)?)?;
    let other = state.nodes().find(|node| &*node.name != name && address(node) == Some(own))?;
    Some(format!(
        "the Node objects {name} and {} both have the address {own}, so their pods cannot reach \
         each other: give each kubelet its own address with --node-ip, or delete the Node object \
         that is obsolete",
        other.name
    ))
}

fn address(node: &Node) -> Option<IpAddr> {
    node.addresses.first().copied()
}

fn seeds(name: &str, state: &ClusterState) -> Vec<IpAddr> {
    // The nodes are sorted by name.
    let others: Vec<&Arc<Node>> = state.nodes().filter(|node| node.name.as_ref() != name).collect();
    let after = others.partition_point(|node| node.name.as_ref() < name);
    let next = others[after..].iter().chain(&others[..after]).take(NEXT_SEEDS);
    let chosen = others.iter().take(FIRST_SEEDS).chain(next);
    let mut seen = BTreeSet::new();
    let addresses = chosen.filter_map(|node| node.labelled_address().or_else(|| address(node)));
    addresses.filter(|address| seen.insert(*address)).collect()
}

impl Placement {
    /// Returns `new`, but with the current subnets if the node has pods, which keep their
    /// addresses.
    pub fn follow(&self, new: &Self, has_pods: bool) -> Self {
        let pod_cidrs = if has_pods { &self.pod_cidrs } else { &new.pod_cidrs };
        Self { pod_cidrs: pod_cidrs.clone(), ..new.clone() }
    }

    /// Returns `config` with this placement applied.
    pub fn apply(&self, config: &NodeConfig) -> NodeConfig {
        let mut config = config.clone();
        if !self.pod_cidrs.is_empty() {
            config.lease.fixed.clone_from(&self.pod_cidrs);
        }
        let seed = |address: &IpAddr| conf::Seed { host: address.to_string(), port: None };
        let known: Vec<conf::Seed> = self.seeds.iter().map(seed).collect();
        let new = known.into_iter().filter(|seed| !config.seeds.contains(seed)).collect::<Vec<_>>();
        config.seeds.extend(new);
        if let (UnderlaySelector::Auto, Some(address)) = (&config.underlay.address, self.address) {
            config.underlay.address = UnderlaySelector::Address(address);
        }
        config
    }

    /// Loads the saved placement, or returns `None` if there is none.
    ///
    /// # Errors
    /// Fails if the file cannot be read or parsed.
    pub fn load(state: &Path) -> io::Result<Option<Self>> {
        let text = match fs::read(state.join(FILE)) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        serde_json::from_slice(&text).map(Some).map_err(io::Error::other)
    }

    /// Saves the placement.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn save(&self, state: &Path) -> io::Result<()> {
        let text = serde_json::to_vec_pretty(self).map_err(io::Error::other)?;
        state_file::write(&state.join(FILE), &text).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use conf::ObjectSource;
    use conf::cluster::Change;
    use conf::cluster::parse::parse;

    use super::*;

    fn config() -> NodeConfig {
        let mut config = NodeConfig::new("prod", vec![]);
        config.objects.source = ObjectSource::Kubernetes;
        config
    }

    /// Builds nodes with an address and, unless their number is 0, a subnet.
    fn state(nodes: &[(&str, u8)]) -> ClusterState {
        let mut state = ClusterState::default();
        for (ix, (name, subnet)) in nodes.iter().enumerate() {
            let cidr = match subnet {
                0 => String::new(),
                n => format!("podCIDR: 10.244.{n}.0/24, podCIDRs: [10.244.{n}.0/24]"),
            };
            let text = format!(
                "apiVersion: v1\nkind: Node\nmetadata: {{name: {name}}}\nspec: {{{cidr}}}\n\
                 status: {{addresses: [{{type: InternalIP, address: 192.0.2.{ix}}}]}}\n"
            );
            let manifests = parse(&text);
            assert!(manifests.refused.is_empty(), "{manifests:?}");
            state.apply(manifests.accepted.into_iter().map(|found| Change::Set(found.object)));
        }
        state
    }

    fn placed(decision: Decision) -> Placement {
        match decision {
            Decision::Placed(placement) => placement,
            Decision::Waiting(why) => panic!("{why}"),
        }
    }

    #[test]
    fn assigned_pod_cidrs_become_fixed_leases() {
        let state = state(&[("a", 1), ("b", 2)]);
        let placement = placed(decide(&config(), "b", &state, Duration::ZERO));
        assert_eq!(placement.pod_cidrs, ["10.244.2.0/24".parse().unwrap()]);
        let config = placement.apply(&config());
        assert_eq!(config.lease.fixed, placement.pod_cidrs);
        assert_eq!(config.seeds[0].host, "192.0.2.0");
        assert_eq!(config.underlay.address, UnderlaySelector::Address([192, 0, 2, 1].into()));
    }

    #[test]
    fn a_node_without_a_subnet_waits_where_others_have_one() {
        let waiting = |decision| matches!(decision, Decision::Waiting(_));
        let (long, some) = (ALLOCATION_WAIT * 100, state(&[("a", 1), ("b", 0)]));
        assert!(waiting(decide(&config(), "b", &some, long)));
        let none = state(&[("a", 0), ("b", 0)]);
        assert!(waiting(decide(&config(), "b", &none, Duration::ZERO)));
        assert!(placed(decide(&config(), "b", &none, ALLOCATION_WAIT)).pod_cidrs.is_empty());
        let mut strict = config();
        strict.objects.pod_cidrs = PodCidrs::Node;
        assert!(waiting(decide(&strict, "b", &none, long)));
        let mut own = config();
        own.objects.pod_cidrs = PodCidrs::Claim;
        assert!(placed(decide(&own, "a", &some, Duration::ZERO)).pod_cidrs.is_empty());
    }

    #[test]
    fn subnet_outside_the_ranges_is_reported() {
        let mut config = config();
        config.lease.ranges = vec!["10.42.0.0/16".parse().unwrap()];
        let Decision::Waiting(why) = decide(&config, "a", &state(&[("a", 1)]), Duration::ZERO)
        else {
            panic!("expected Waiting");
        };
        assert!(why.contains("10.244.1.0/24, which is not a subnet of 10.42.0.0/16"), "{why}");
    }

    #[test]
    fn all_nodes_share_the_first_seed() {
        let names: Vec<String> = (0..40).map(|n| format!("n{n:02}")).collect();
        let nodes: Vec<(&str, u8)> = names.iter().map(|name| (name.as_str(), 1)).collect();
        let state = state(&nodes);
        for name in &names {
            let seeds = placed(decide(&config(), name, &state, Duration::ZERO)).seeds;
            assert!(seeds.len() <= FIRST_SEEDS + NEXT_SEEDS);
            assert!(seeds.contains(&[192, 0, 2, 0].into()) || name == "n00", "{name} {seeds:?}");
        }
    }

    #[test]
    fn node_with_pods_changes_address_but_keeps_subnets() {
        let place = |number: u8| Placement {
            pod_cidrs: vec![format!("10.244.{number}.0/24").parse().unwrap()],
            address: Some([192, 0, 2, number].into()),
            seeds: vec![[192, 0, 2, 100 + number].into()],
        };
        assert_eq!(place(1).follow(&place(2), false), place(2));
        let kept = Placement { pod_cidrs: place(1).pod_cidrs, ..place(2) };
        assert_eq!(place(1).follow(&place(2), true), kept);
    }

    #[test]
    fn placement_round_trips() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(Placement::load(folder.path()).unwrap(), None);
        let placement = placed(decide(&config(), "a", &state(&[("a", 1)]), Duration::ZERO));
        placement.save(folder.path()).unwrap();
        assert_eq!(Placement::load(folder.path()).unwrap(), Some(placement));
        fs::write(folder.path().join(FILE), "{").unwrap();
        assert!(Placement::load(folder.path()).is_err());
    }
}
