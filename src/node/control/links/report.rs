//! The status and the problems of the links and the imports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::links::{GatewayStatus, ImportStatus, LinkPhase, LinkStatus, LinkedRange, LinksStatus};
use clusterset::catalog::{EXPORTS_MAX, Export};
use clusterset::gateway::DropReason;
use clusterset::imports::Import;
use clusterset::link::{Gateway, Link};
use clusterset::table::BYTES_MAX;
use conf::ObjectSource;
use conf::cluster::{ClusterState, ObjectName};
use ipnetwork::IpNetwork;
use overlay::alias::{is_alias, is_private};
use plan::inputs::peer_capabilities::PeerCapabilities;

use super::Links;
use crate::control::diagnostics::Subject;

/// How long something may be wrong before it is a problem. Setting up a link takes less.
const PATIENCE: Duration = Duration::from_secs(3);

/// RFC 8200 §5.
const IPV6_MTU_MIN: u16 = 1280;

impl Links<'_> {
    pub(crate) fn status(&self) -> LinksStatus {
        let (links, shared) =
            (self.state.table.links().values(), self.state.gateway.shared.as_ref());
        let dropped = DropReason::ALL.map(|(reason, name)| {
            (name.to_owned(), shared.map_or(0, |shared| shared.dropped(reason)))
        });
        let mut all = Vec::from_iter(links.clone().map(|link| self.link_status(link)));
        all.sort_by(|one, other| one.cluster.cmp(&other.cluster));
        LinksStatus {
            cluster: links.map(|link| link.own.name.clone()).next(),
            links: all,
            imports: self.state.imports.all().len(),
            dropped: dropped.into(),
        }
    }

    fn link_status(&self, link: &Link) -> LinkStatus {
        let gateway = |(gateway, endpoint): (&Gateway, _)| {
            let state = self
                .gateways()
                .live(link)
                .find(|(member, _)| member.name == gateway.node)
                .and_then(|(_, state)| state);
            let (via, mtu) = state.map_or((None, None), |state| (state.via, state.mtu));
            GatewayStatus { node: gateway.node.clone(), endpoint, via, mtu }
        };
        let ranges = link.peer.iter().flat_map(|peer| &peer.ranges);
        let (state, problem) = self.diagnose(link);
        LinkStatus {
            id: link.id.to_string(),
            cluster: link.peer.as_ref().map(|peer| peer.name.clone()),
            state,
            ranges: ranges
                .map(|range| LinkedRange { remote: range.remote, local: range.local })
                .collect(),
            gateways: link
                .own
                .gateways
                .iter()
                .zip(self.endpoints(&link.own.gateways))
                .map(gateway)
                .collect(),
            exports: self.state.table.catalog(link.id).map_or(0, |catalog| catalog.exports()),
            problem,
        }
    }

    fn diagnose(&self, link: &Link) -> (LinkPhase, Option<String>) {
        let Some(peer) = &link.peer else { return (LinkPhase::Invited, None) };
        let (name, again) = (
            &peer.name,
            format!("Run `weft link remove {}`, and link the clusters again", link.id),
        );
        if let Some(why) = self.cx.plan.links.clashes.get(&link.id) {
            return (
                LinkPhase::Down,
                Some(format!("the link to {name} is not in effect, because {why}. {again}")),
            );
        }
        let carriers = Vec::from_iter(self.gateways().carriers(link).map(|member| &member.name));
        let refusal = self.gateways().live(link).find_map(|(_, state)| state?.refusal.as_ref());
        if let Some(why) = refusal.filter(|_| carriers.is_empty()) {
            return (LinkPhase::Refused, Some(format!("{name} has refused the link: {why}")));
        }
        let describe = |gateway: &Gateway| {
            let node = &gateway.node;
            match self.gateways().live(link).find(|(member, _)| member.name == *node) {
                None if !self.node.map().members.values().any(|it| it.name == *node) => {
                    format!("no known node has the name {node}")
                }
                None => format!("{node} is not alive"),
                Some((_, Some(state))) if state.via.is_some() => format!("{node} is unreachable"),
                Some(_) => format!("{node} gets no answer"),
            }
        };
        // Such a gateway cannot reach a cluster that is behind NAT too, and no firewall rule helps.
        let is_hidden = |gateway: &Gateway| {
            let member = self.gateways().member(gateway);
            link.has_automatic_gateways && member.is_some_and(|member| is_alias(member.underlay))
        };
        let failed = link.own.gateways.iter().filter(|gateway| !carriers.contains(&&gateway.node));
        let failed = failed.filter(|gateway| carriers.is_empty() || !is_hidden(gateway));
        let failed = Vec::from_iter(failed.map(describe)).join(", ");
        let current =
            self.with_current_addresses(link).peer.into_iter().flat_map(|peer| peer.endpoints);
        let current = Vec::from_iter(current.flatten());
        let tried = Vec::from_iter(current.iter().map(ToString::to_string));
        let check = match &tried[..] {
            [] => format!(
                "Check that {name} reaches UDP port {} of this cluster's gateways",
                self.cx.config.links.port
            ),
            tried => format!("Check that UDP is open to {}", tried.join(" and ")),
        };
        let replace = "`weft link gateways` replaces a gateway";
        if carriers.is_empty() {
            let phase = if link.is_unconfirmed() { LinkPhase::Connecting } else { LinkPhase::Down };
            let behind_nat = match current.iter().all(|endpoint| is_private(endpoint.ip())) {
                true => format!(
                    " If {name} is behind NAT, a gateway of either cluster needs a public address, \
                     which you can give as NODE=ADDRESS."
                ),
                false => String::new(),
            };
            return (
                phase,
                Some(format!(
                    "the link to {name} is down: {failed}. {check}, and that {name} has not removed the link.{behind_nat} {replace}"
                )),
            );
        }
        let is_new = |range: &&_| !link.own.ranges.contains(range);
        let rejected = self.state.table.catalog(link.id).map_or(0, |catalog| catalog.rejected());
        let states = self
            .gateways()
            .live(link)
            .filter_map(|(_, state)| state.filter(|state| state.via.is_some()));
        let mtu = states.map(|state| state.mtu).min().flatten();
        let has_ipv6 = link.local_ranges().any(|range| range.is_ipv6())
            && link.own.ranges.iter().any(IpNetwork::is_ipv6);
        let problem = if mtu.is_none() {
            Some(format!(
                "the path to {name} drops packets of 1280 bytes, so larger transfers stall. Raise its MTU"
            ))
        } else if let Some(mtu) = mtu.filter(|mtu| has_ipv6 && *mtu < IPV6_MTU_MIN) {
            Some(format!(
                "the link to {name} has an MTU of {mtu}, so larger IPv6 transfers stall. Raise the path's MTU to 1400"
            ))
        } else if !failed.is_empty() {
            Some(format!("the link to {name} lacks a gateway: {failed}. {check}. {replace}"))
        } else if let Some(range) = self.cx.config.lease.ranges.iter().find(is_new) {
            Some(format!(
                "the pod range {range} is newer than the link to {name}, and does not cross it. {again}"
            ))
        } else if rejected > 0 {
            Some(format!(
                "{rejected} exports, endpoints or pods of {name} are ignored, because they are invalid or outside its agreed ranges"
            ))
        } else {
            None
        };
        (LinkPhase::Up, problem)
    }

    /// Lists the imports, and the ServiceExports that have none.
    pub(crate) fn services(&self) -> Vec<ImportStatus> {
        let (state, imports) = (self.cluster.shared().read(), self.state.imports.all());
        let status = |id| {
            let import = imports.get(id);
            let invalid =
                self.state.exports.get(id).and_then(|object| Export::of(&state, object).err());
            let addresses =
                import.map(|import| import.addresses(&state).to_vec()).unwrap_or_default();
            let notes = [
                invalid.map(|invalid| format!("not exported: {}", invalid.describe())),
                import.and_then(|import| self.why_no_address(import)).map(str::to_owned),
                import.and_then(|import| import.describe_conflict()),
                self.state
                    .exports
                    .contains_key(id)
                    .then(|| self.unsent_endpoints(&state, id))
                    .flatten(),
                import.is_none().then(|| "this cluster has no link".to_owned()),
            ];
            let ports = import.into_iter().flat_map(|import| &import.service.ports);
            ImportStatus {
                name: id.to_string(),
                derived: import.map(|import| import.derived_id().to_string()),
                headless: import.is_some_and(|import| import.service.is_headless),
                addresses,
                ports: ports.map(|port| format!("{}/{}", port.number, port.protocol)).collect(),
                endpoints: import.map(|import| ready_endpoints(import)).unwrap_or_default(),
                note: notes.into_iter().flatten().next(),
            }
        };
        BTreeSet::from_iter(imports.keys().chain(self.state.exports.keys()))
            .into_iter()
            .map(status)
            .collect()
    }

    fn unsent_endpoints(&self, state: &ClusterState, id: &ObjectName) -> Option<String> {
        let (view, ranges) =
            (state.service(&id.namespace, &id.name)?, &self.cx.config.lease.ranges);
        let mut addresses = view.endpoints.endpoints.iter().map(|endpoint| endpoint.address);
        let outside =
            addresses.find(|address| !ranges.iter().any(|range| range.contains(*address)))?;
        Some(format!(
            "the other clusters do not get endpoints outside the pod ranges, such as {outside}"
        ))
    }

    /// Describes an export that has endpoints, of which the other clusters get none.
    fn unusable_export(&self) -> Option<String> {
        let state = self.cluster.shared().read();
        let ranges = &self.cx.config.lease.ranges;
        let is_pod = |address| ranges.iter().any(|range| range.contains(address));

        self.state.exports.keys().find_map(|id| {
            let view = state.service(&id.namespace, &id.name)?;
            if view.endpoints.endpoints.iter().any(|endpoint| is_pod(endpoint.address)) {
                return None;
            }
            let why = self.unsent_endpoints(&state, id)?;
            Some(format!("the export {id} is empty, because {why}. Export a Service that selects pods without hostNetwork"))
        })
    }

    fn why_no_address(&self, import: &Import) -> Option<&'static str> {
        if import.service.is_headless || !import.addresses(&self.cluster.shared().read()).is_empty()
        {
            None
        } else if !import.has_address() {
            Some("it has none of this cluster's IP families")
        } else if self.cx.config.objects.source == ObjectSource::Kubernetes {
            Some(
                "its derived Service is missing. Unless its namespace is being deleted, see `weft status` on the holder of the Lease kube-system/weft",
            )
        } else {
            Some("the Service range has no free address")
        }
    }

    /// Returns the names of the active nodes whose release has no links.
    pub(super) fn old_nodes(&self) -> impl Iterator<Item = &str> {
        let old = self.node.map().members.values().filter(|member| {
            let capabilities = PeerCapabilities::of(member);
            member.state.is_active() && capabilities.runs_weft && !capabilities.has_links
        });
        old.map(|member| member.name.as_str())
    }

    fn problem(&self) -> Option<String> {
        let (links, gateway) = (self.state.table.links().values(), &self.state.gateway);
        let mut diagnoses = Vec::from_iter(links.clone().map(|link| self.diagnose(link)));
        diagnoses.sort_by_key(|(phase, _)| *phase == LinkPhase::Up);
        let old = Vec::from_iter(self.old_nodes().filter(|_| links.len() > 0).take(5)).join(", ");
        let mut imports =
            self.state.imports.all().iter().filter(|(_, import)| import.has_address());
        let unserved = imports.find_map(|(id, import)| {
            Some(format!(
                "the import {id} has no address, because {}",
                self.why_no_address(import)?
            ))
        });
        let others = [
            self.unusable_export().filter(|_| links.clone().any(|link| link.peer.is_some())),
            (!old.is_empty()).then(|| format!("{old} cannot reach the linked clusters: upgrade to Weft 0.1.2 or later")),
            (gateway.omitted() > 0).then(|| {
                format!("{} exports, endpoints or pods are not sent to the linked clusters, which take {EXPORTS_MAX} exports and 4 MiB", gateway.omitted())
            }),
            gateway.is_table_full.then(|| format!("the linked clusters' endpoints are outdated, because their catalogs exceed {} MiB", BYTES_MAX >> 20)),
            unserved,
        ];
        let all = [gateway.error.clone()]
            .into_iter()
            .chain(diagnoses.into_iter().map(|(_, problem)| problem))
            .chain(others);
        Some(Vec::from_iter(all.flatten().take(3)).join("; ")).filter(|text| !text.is_empty())
    }

    pub(super) fn report(&mut self, now: Instant) {
        let problem = self.problem();
        let since = problem.as_ref().map(|_| self.state.troubled_since.unwrap_or(now));
        self.state.troubled_since = since;
        let is_lasting = since.is_some_and(|since| since + PATIENCE <= now);
        self.cx.diagnostics.set_problem(Subject::Links, problem.filter(|_| is_lasting));
    }
}

fn ready_endpoints(import: &Import) -> BTreeMap<String, usize> {
    let mut counts =
        BTreeMap::from_iter(import.clusters.iter().map(|cluster| (cluster.to_string(), 0)));
    for (cluster, slice) in &import.slices {
        *counts.entry(cluster.to_string()).or_default() +=
            slice.endpoints.iter().filter(|endpoint| endpoint.ready).count();
    }
    counts
}
