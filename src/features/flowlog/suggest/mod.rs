//! The least policies that allow the recorded traffic, and what they may get wrong.

mod implied;
mod manifests;
mod selectors;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use objects::cluster::linked;
use objects::text::escape_line;
use serde::Serialize;
use serde_json::Value;

use self::implied::Services;
use self::manifests::{Manifests, Peer, Traffic};
use self::selectors::{Workloads, identity};
use crate::directory::ServiceEntry;
use crate::history::TRACEROUTE_PORTS;
use crate::model::{Edge, EdgeTotal, Kind, Party, Verdict};
use crate::query::Report;
use crate::tracker::EPHEMERAL_MIN;

/// Maximum number of items under a heading of the comments. JSON has all.
const ITEMS_SHOWN: usize = 20;

const MISSED: &str = "What the observation may have missed";
const DENIED: &str = "Left out, because policies deny it today";
const REFUSED: &str = "Left out, because the server never accepted a connection";
const NO_ENDPOINT: &str = "Left out, because the Service had no endpoint at the time";
const STRAY: &str =
    "Left out, because it looks like traceroute, or like late replies from an external server";
const PORTLESS: &str =
    "Left out, because only a rule for all ports can allow it; --portless adds such rules";
const UNNAMED: &str = "Left out, because the other end is unknown or exceeds the limit on edges";
const SILENT: &str = "These workloads have no recorded traffic, and are allowed none";
const WIDER: &str = "The policies allow more than was observed";
const IMPLIED: &str = "Allowed although not observed, as another endpoint of a Service or as DNS over the other protocol";
const GUESSED: &str =
    "Selected by labels that do not name the application; make sure that new pods start with them";
const UNLABELED: &str =
    "New pods may get the access of these; give each a label such as app=NAME, and record again";
const BY_ADDRESS: &str = "Allowed by an address, which may change";
const RANDOM_PORT: &str =
    "Allowed on a port that may be random, as with FTP, TFTP or RTP; widen it with endPort";
const NEEDS_CRD: &str = "On Kubernetes, install the experimental ClusterNetworkPolicy CRD first, or these lose their domain names";
const OWN_NODE: &str =
    "Allowed without a rule, but only while both are on one node, as with the kubelet's probes";

const LITERAL_ADDRESS: &str =
    "a pod that uses a server's name and also its literal address: only the name is allowed";

/// What to write policies for.
#[derive(Debug, Default)]
pub struct Options {
    /// If empty, all namespaces with traffic whose names do not begin with `kube-` or `weft-`.
    pub namespaces: Vec<String>,
    /// Whether ICMP and other protocols without ports get a rule.
    pub portless: bool,
    /// The NetworkPolicies that exist, as their namespaces and names.
    pub existing: Vec<(String, String)>,
    /// The Services, all of whose endpoints their clients must reach.
    pub services: Vec<ServiceEntry>,
}

impl Options {
    fn covers(&self, Party { kind, namespace, .. }: &Party) -> bool {
        let is_of_system = namespace.starts_with("kube-") || namespace.starts_with("weft-");
        *kind == Kind::Workload
            && linked::cluster_of(namespace).is_none()
            && (self.namespaces.contains(namespace)
                || (self.namespaces.is_empty() && !is_of_system))
    }
}

/// The result of [`suggest`].
#[derive(Debug, Default, Serialize)]
pub struct Suggestion {
    /// The objects, in an order in which they can be applied.
    pub policies: Vec<Value>,
    /// Remarks by their heading.
    pub notes: BTreeMap<&'static str, BTreeSet<String>>,
    /// Whether working traffic gets no rule because it has exceeded the limit on edges.
    pub is_partial: bool,
}

/// Writes policies for the edges of `report`. Their selectors exclude the other `current` workloads.
pub fn suggest(report: &Report, current: &[Party], options: &Options) -> Suggestion {
    let mut suggestion = Suggestion::default();
    let mut traffic = BTreeMap::new();
    let working = report.edges.iter().filter(|total| total.answered);
    let working = BTreeSet::from_iter(working.map(|total| title(&total.edge)));
    for total @ EdgeTotal { edge, .. } in &report.edges {
        let is_covered = options.covers(&edge.client)
            || options.covers(&edge.server)
            || edge.server.kind == Kind::Other;
        let is_summed = [edge.client.kind, edge.server.kind].contains(&Kind::Other);
        suggestion.is_partial |= is_covered && is_summed && total.answered;
        match omission(total, options) {
            _ if !is_covered || edge.server.kind == Kind::Dns => {}
            Some(DENIED | REFUSED) if working.contains(&title(edge)) => {}
            Some(heading) => suggestion.note(heading, title(edge)),
            None => suggestion.allow(total, options, &mut traffic),
        }
    }

    let implied = implied_edges(report, options, &working);
    for total in &implied {
        suggestion.note(IMPLIED, title(&total.edge));
        suggestion.allow(total, options, &mut traffic);
    }

    let observed = report
        .edges
        .iter()
        .chain(&implied)
        .flat_map(|total| [&*total.edge.client, &*total.edge.server]);
    suggestion.write(&traffic, &Workloads::new(observed.chain(current)));

    let namespaces = BTreeSet::from_iter(traffic.keys().map(|workload| &workload.namespace));
    for workload in current.iter().filter(|workload| namespaces.contains(&workload.namespace)) {
        if !traffic.contains_key(&identity(workload)) {
            suggestion.note(SILENT, workload.to_string());
        }
    }
    for (namespace, name) in
        options.existing.iter().filter(|(namespace, _)| namespaces.contains(namespace))
    {
        let is_replaced = |policy: &Value| {
            policy["metadata"]["namespace"] == **namespace && policy["metadata"]["name"] == **name
        };
        if !suggestion.policies.iter().any(is_replaced) {
            suggestion
                .note(WIDER, format!("whatever the existing policy {namespace}/{name} allows"));
        }
    }
    if let Some(since) = report.nodes.values().map(|coverage| coverage.since).max() {
        let rare = "rare jobs, and startup and failover traffic";
        suggestion.note(MISSED, format!("anything that has not happened since {since:.0}: {rare}"));
    }
    report.gaps().into_iter().for_each(|gap| suggestion.note(MISSED, gap));
    suggestion
}

/// Returns the edges that follow from the allowed ones, and are not `working` already.
fn implied_edges(report: &Report, options: &Options, working: &BTreeSet<String>) -> Vec<EdgeTotal> {
    let services = Services::new(&options.services);
    let mut all = BTreeMap::new();
    for total in report.edges.iter().filter(|total| total.edge.server.kind != Kind::Dns) {
        if !matches!(omission(total, options), None | Some(OWN_NODE)) {
            continue;
        }

        for edge in services.implied_by(&total.edge) {
            let is_covered = options.covers(&edge.client) || options.covers(&edge.server);
            let implied = EdgeTotal { edge, ..total.clone() };
            if is_covered && omission(&implied, options).is_none() {
                all.insert(title(&implied.edge), implied);
            }
        }
    }
    all.retain(|title, _| !working.contains(title));
    all.into_values().collect()
}

/// Returns why an edge gets no rule.
fn omission(
    EdgeTotal { edge, answered, .. }: &EdgeTotal,
    options: &Options,
) -> Option<&'static str> {
    let is_unnamed = |party: &Party| matches!(party.kind, Kind::Unknown | Kind::Other);
    let is_direct_from_outside =
        matches!(edge.client.kind, Kind::Internet | Kind::Address) && edge.service.is_none();
    let reasons = [
        (edge.verdict == Verdict::Denied, DENIED),
        (edge.server.kind == Kind::Service, NO_ENDPOINT),
        (!answered && &*edge.protocol == "TCP", REFUSED),
        (!answered && is_direct_from_outside && edge.port >= EPHEMERAL_MIN, STRAY),
        (!answered && TRACEROUTE_PORTS.contains(&edge.port), STRAY),
        (is_unnamed(&edge.client) || is_unnamed(&edge.server), UNNAMED),
        (edge.own_node && edge.client.kind == Kind::Node, OWN_NODE),
        (edge.port == 0 && !options.portless, PORTLESS),
    ];
    reasons.into_iter().find_map(|(applies, heading)| applies.then_some(heading))
}

fn title(edge: &Edge) -> String {
    format!("{} to {} {}", edge.client, edge.server, edge.port_text()).trim_end().to_owned()
}

impl Suggestion {
    fn note(&mut self, heading: &'static str, item: String) {
        self.notes.entry(heading).or_default().insert(item);
    }

    fn allow(
        &mut self,
        EdgeTotal { edge, counts, .. }: &EdgeTotal,
        options: &Options,
        traffic: &mut BTreeMap<Party, Traffic>,
    ) {
        let port = || (Arc::clone(&edge.protocol), edge.port);
        if options.covers(&edge.client) {
            let Traffic { egress, domains, .. } =
                traffic.entry(identity(&edge.client)).or_default();
            if let Some(peer) = self.peer(&edge.server, edge) {
                egress.entry(peer).or_default().insert(port());
            } else {
                for name in edge.server.aliases.iter().chain([&edge.server.name]) {
                    domains.entry(name.clone()).or_default().insert(port());
                }
                for alias in &edge.server.aliases {
                    self.note(
                        WIDER,
                        format!("{alias}, which has the same address, for {}", title(edge)),
                    );
                }
                self.note(NEEDS_CRD, edge.client.to_string());
                self.note(MISSED, LITERAL_ADDRESS.to_owned());
            }
        }
        if options.covers(&edge.server)
            && let Some(peer) = self.peer(&edge.client, edge)
        {
            traffic
                .entry(identity(&edge.server))
                .or_default()
                .ingress
                .entry(peer)
                .or_default()
                .insert(port());
        }
        if edge.port >= EPHEMERAL_MIN && edge.service.is_none() && counts.connections <= 1 {
            self.note(RANDOM_PORT, title(edge));
        }
        if edge.port == 0 {
            self.note(WIDER, format!("all ports, for {}", title(edge)));
        }
    }

    /// Returns `None` for a domain name.
    fn peer(&mut self, party: &Party, edge: &Edge) -> Option<Peer> {
        if party.kind == Kind::Workload {
            return Some(Peer::Workload(identity(party)));
        }
        if party.kind == Kind::Internet {
            self.note(WIDER, format!("every public address, for {}", title(edge)));
            return Some(Peer::Internet);
        }
        party.address.map(Peer::Address).inspect(|_| self.note(BY_ADDRESS, title(edge)))
    }

    fn write(&mut self, traffic: &BTreeMap<Party, Traffic>, workloads: &Workloads<'_>) {
        let peers = traffic
            .values()
            .flat_map(|traffic| traffic.ingress.keys().chain(traffic.egress.keys()));
        let peers = peers.filter_map(|peer| {
            if let Peer::Workload(workload) = peer { Some(workload) } else { None }
        });
        let mut selectors = BTreeMap::new();
        for workload in BTreeSet::from_iter(peers.chain(traffic.keys())) {
            let selector = workloads.selector(workload);
            if let Some(first) = selector.also.first() {
                let others = match selector.also.len() - 1 {
                    0 => first.clone(),
                    more => format!("{first} and {more} more"),
                };
                self.note(WIDER, format!("no lasting label separates {workload} from {others}"));
            }
            for key in workloads.varying_labels(workload) {
                self.note(WIDER, format!("all pods of {workload} get the same access, although their label {key} differs"));
            }
            if let guesses @ [_, ..] = &selector.guesses(workload)[..] {
                self.note(GUESSED, format!("{workload}: {}", guesses.join(", ")));
            }
            if !selector.has_labels() {
                self.note(UNLABELED, workload.to_string());
            }
            selectors.insert(workload.clone(), selector);
        }
        let mut manifests = Manifests::new(&selectors);
        traffic.iter().for_each(|(workload, traffic)| manifests.allow(workload, traffic));
        for namespace in BTreeSet::from_iter(traffic.keys().map(|workload| &workload.namespace)) {
            manifests.deny_the_rest(namespace);
        }
        self.policies = manifests.objects;
    }

    /// Returns the policies, after the notes as comments.
    ///
    /// # Errors
    /// None in practice, because JSON values can be written as YAML.
    pub fn yaml(&self) -> Result<String, String> {
        let mut text = "# Policies for the observed traffic. Nothing was applied. Try them in audit mode first:\n\
                        # list their namespaces in `audit_namespaces` under [policy].\n".to_owned();
        for (heading, items) in &self.notes {
            text += &format!("#\n# {heading}:\n");
            text.extend(
                items.iter().take(ITEMS_SHOWN).map(|item| format!("#   {}\n", escape_line(item))),
            );
            if items.len() > ITEMS_SHOWN {
                text +=
                    &format!("#   and {} more, which `-o json` lists\n", items.len() - ITEMS_SHOWN);
            }
        }
        for policy in &self.policies {
            text.extend([
                "---\n",
                &serde_saphyr::to_string(policy).map_err(|error| error.to_string())?,
            ]);
        }
        Ok(text)
    }
}

#[cfg(test)]
mod tests;
