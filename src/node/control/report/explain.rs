//! Explanations from the live state, including the health of this node's tunnels.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use conf::cluster::Protocol;
use plan::explain::onward::{self, Arrival, Onward};
use plan::explain::world::{Live, Topology};
use plan::explain::{self, Explained, Known, Names, Query, Resolved, Shared, Verdict};

use super::View;
use crate::control::context::now_unix_s;
use crate::control::diagnostics::Subject;

impl View<'_> {
    pub(in crate::control) fn explain(
        &self,
        query: &Query,
        resolved: Option<Resolved>,
    ) -> Result<Explained, String> {
        let mut explained = self.with_known(resolved, |known| explain::explain(known, query))?;
        let Explained { answer, details } = &mut explained;
        let down =
            |endpoint: &String| self.dead_tunnel(details.node.as_deref()?, endpoint.parse().ok()?);
        let down = Vec::from_iter(answer.endpoints.iter().filter_map(down));
        if let (Verdict::Forward, Some(node)) = (answer.verdict, down.first()) {
            let text = format!(
                "the tunnel between {} and {node} is down (`weft nodes`)",
                self.cx.identity.name
            );
            match down.len() == answer.endpoints.len() {
                true => (answer.verdict, answer.reason) = (Verdict::Drop, text),
                false => details
                    .notes
                    .push(format!("{} of the endpoints are unreachable: {text}", down.len())),
            }
        }
        let state = self.cluster.shared().read();
        let service = answer.service.as_deref().filter(|_| answer.endpoints.is_empty());
        let service = service.and_then(|name| name.split(':').next()?.split_once('/'));
        let view = service.and_then(|(namespace, name)| state.service(namespace, name));
        details.notes.extend(view.and_then(|view| explain::why_no_endpoints(&state, view)));
        Ok(explained)
    }

    pub(in crate::control) fn resolve(
        &self,
        query: &Query,
    ) -> Result<(Protocol, [SocketAddr; 2]), String> {
        self.with_known(None, |known| explain::resolve(known, query))
    }

    /// Returns the other node, if the way from the node `from` to `to` is one of this node's tunnels
    /// and is down.
    fn dead_tunnel(&self, from: &str, to: SocketAddr) -> Option<&str> {
        let (own, map) = (self.cx.identity.id, self.node.map());
        let mut members = map.members.values().filter(|member| member.state.is_active());
        let source = members.clone().find(|member| member.name == from)?;
        let target = members.find(|member| {
            member.underlay == to.ip() || member.prefixes().any(|net| net.contains(to.ip()))
        })?;
        let other =
            [(source, target), (target, source)].into_iter().find(|(one, _)| one.id == own)?.1;
        self.cx.diagnostics.is_open(Subject::Data(other.underlay)).then_some(&other.name)
    }

    /// Returns the inputs from which the plans of other nodes are made.
    fn shared_inputs(&self) -> Shared {
        let mut attributes = self.cx.attributes.others.clone();
        attributes.insert(self.cx.identity.id, self.cx.attributes.own.clone());
        Shared {
            config: Arc::clone(&self.cx.config),
            gossip: Arc::clone(&self.foreign.gossip),
            attributes,
            flannel: self.foreign.flannel.clone(),
            links: self.links.records().clone(),
            removed_links: self.links.removed_ranges(now_unix_s()),
            now: Instant::now(),
        }
    }

    pub(in crate::control) fn onward(&self, explained: &Explained) -> Option<Onward> {
        self.with_known(None, |known| onward::next(known, explained))
    }

    pub(in crate::control) fn explain_arrival(
        &self,
        arrival: &Arrival,
    ) -> Result<Option<Explained>, String> {
        self.with_known(None, |known| onward::arrive(known, arrival))
    }

    fn with_known<T>(
        &self,
        resolved: Option<Resolved>,
        evaluate: impl FnOnce(&Known<'_>) -> T,
    ) -> T {
        let state = self.cluster.shared().read();
        let mut world = Topology::of_map(self.node.map(), &state);
        world.add_unnamed(self.pods.pod_map());
        world.add(&self.cx.identity.name);
        world.domains = Names { resolved, flows: Some(Arc::clone(self.engine.flows())) };
        world.live = Some(Live { shared: self.shared_inputs(), plan: Arc::clone(&self.cx.plan) });
        let tables = self.engine.tables();
        let own = Some((self.cx.identity.name.as_str(), &*tables));
        evaluate(&Known { config: &self.cx.config, state: &state, world: &world, own })
    }
}
