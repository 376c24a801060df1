//! The policy objects for the traffic of each workload.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use objects::cluster::linked;
use serde_json::{Value, json};

use super::selectors::Selector;
use crate::model::Party;

/// The most rules of a ClusterNetworkPolicy, and the most ports and names of one rule.
const LIST_MAX: usize = 25;
/// The last priority, so that every other admin policy takes precedence.
const PRIORITY: u16 = 1000;
const NAME_LABEL: &str = "kubernetes.io/metadata.name";
/// The addresses that do not count as the internet.
const PRIVATE: [&str; 6] = [
    "10.0.0.0/8",
    "100.64.0.0/10",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "240.0.0.0/4",
];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Peer {
    Workload(Party),
    Address(IpAddr),
    Internet,
}

/// Protocols with their ports. Port 0 needs a rule without ports.
pub(super) type Ports = BTreeSet<(Arc<str>, u16)>;

/// What one workload has to be allowed.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) ingress: BTreeMap<Peer, Ports>,
    pub(super) egress: BTreeMap<Peer, Ports>,
    pub(super) domains: BTreeMap<String, Ports>,
}

pub(super) struct Manifests<'a> {
    selectors: &'a BTreeMap<Party, Selector>,
    names: BTreeSet<(String, String)>,
    pub(super) objects: Vec<Value>,
}

impl<'a> Manifests<'a> {
    pub(super) fn new(selectors: &'a BTreeMap<Party, Selector>) -> Self {
        Self { selectors, names: BTreeSet::new(), objects: Vec::new() }
    }

    pub(super) fn deny_the_rest(&mut self, namespace: &str) {
        self.push_policy(namespace, "default-deny", json!({"podSelector": {}}));
    }

    pub(super) fn allow(&mut self, workload: &Party, traffic: &Traffic) {
        let (namespace, pods) = (&workload.namespace, self.selectors[workload].to_json());
        let by_name = by_ports(&traffic.domains)
            .into_iter()
            .flat_map(|(ports, names)| domain_rules(ports, &names));
        for rules in Vec::from_iter(by_name).chunks(LIST_MAX) {
            let metadata = self.metadata("", &format!("{namespace}.{}", workload.name));
            let subject = json!({"pods": {"namespaceSelector": namespace_selector(namespace), "podSelector": pods}});
            self.objects.push(json!({
                "apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy", "metadata": metadata,
                "spec": {"tier": "Admin", "priority": PRIORITY, "subject": subject, "egress": rules},
            }));
        }
        let mut spec = json!({"podSelector": pods});
        for (direction, field, peers) in
            [("ingress", "from", &traffic.ingress), ("egress", "to", &traffic.egress)]
        {
            let rule = |(ports, peers): (&Ports, Vec<&Peer>)| {
                let mut rule = json!({field: Vec::from_iter(peers.iter().flat_map(|peer| self.peer(namespace, peer)))});
                if has_only_ports(ports) {
                    rule["ports"] = ports
                        .iter()
                        .map(|(protocol, port)| json!({"protocol": protocol, "port": port}))
                        .collect();
                }
                rule
            };
            if !peers.is_empty() {
                spec[direction] = by_ports(peers).into_iter().map(rule).collect();
            }
        }
        self.push_policy(namespace, &workload.name, spec);
    }

    fn push_policy(&mut self, namespace: &str, name: &str, mut spec: Value) {
        let mut metadata = self.metadata(namespace, name);
        metadata["namespace"] = namespace.into();
        spec["policyTypes"] = json!(["Ingress", "Egress"]);
        self.objects.push(json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec}));
    }

    /// Chooses a valid name that no other suggestion has.
    fn metadata(&mut self, namespace: &str, wanted: &str) -> Value {
        let wanted = format!("observed-{wanted:.200}").to_lowercase();
        let words = |label: &str| {
            let words = label.split(|letter: char| !letter.is_ascii_alphanumeric());
            Vec::from_iter(words.filter(|word| !word.is_empty())).join("-")
        };
        // A dot keeps shop.prod-api apart from shop-prod.api, which another run may suggest.
        let stem = Vec::from_iter(wanted.split('.').map(words).filter(|label| !label.is_empty()))
            .join(".");
        let mut names =
            [stem.clone()].into_iter().chain((2..).map(|number| format!("{stem}-{number}")));
        json!({"name": names.find(|name| self.names.insert((namespace.to_owned(), name.clone())))})
    }

    fn peer(&self, namespace: &str, peer: &Peer) -> Vec<Value> {
        match peer {
            Peer::Workload(workload) => {
                let mut peer = json!({"podSelector": self.selectors[workload].to_json()});
                if workload.namespace != namespace {
                    peer["namespaceSelector"] = namespace_selector(&workload.namespace);
                }
                vec![peer]
            }
            Peer::Address(address) => {
                let len = if address.is_ipv4() { 32 } else { 128 };
                vec![json!({"ipBlock": {"cidr": format!("{address}/{len}")}})]
            }
            Peer::Internet => vec![
                json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": PRIVATE}}),
                json!({"ipBlock": {"cidr": "2000::/3"}}),
            ],
        }
    }
}

fn namespace_selector(namespace: &str) -> Value {
    match linked::cluster_of(namespace) {
        Some((cluster, name)) => {
            json!({"matchLabels": {linked::CLUSTER: cluster, NAME_LABEL: name}})
        }
        None => json!({"matchLabels": {NAME_LABEL: namespace}}),
    }
}

/// Groups the peers that can share a rule.
fn by_ports<T>(peers: &BTreeMap<T, Ports>) -> BTreeMap<&Ports, Vec<&T>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    peers.iter().for_each(|(peer, ports)| groups.entry(ports).or_default().push(peer));
    groups
}

fn has_only_ports(ports: &Ports) -> bool {
    ports.iter().all(|(_, port)| *port != 0)
}

fn domain_rules(ports: &Ports, names: &[&String]) -> Vec<Value> {
    let protocols = Vec::from_iter(ports.iter().map(
        |(protocol, port)| json!({protocol.to_lowercase(): {"destinationPort": {"number": port}}}),
    ));
    let rule = |names, protocols| {
        let mut rule = json!({"action": "Accept", "to": [{"domainNames": names}]});
        if has_only_ports(ports) {
            rule["protocols"] = json!(protocols);
        }
        rule
    };
    names
        .chunks(LIST_MAX)
        .flat_map(|names| protocols.chunks(LIST_MAX).map(move |protocols| rule(names, protocols)))
        .collect()
}
