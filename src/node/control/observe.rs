//! Packet captures, and the traces that are built from them.
//!
//! A trace watches its probe on every node that it may reach. The origin repeats a `Watch` message
//! to those nodes, and each responds with the hops that it has seen so far.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use api::observe::{CaptureQuery, Hop, SNAP_LEN_MAX, SNAP_LEN_MIN, Trace};
use conf::cluster::Protocol;
use overlay::node_id::NodeId;
use plan::explain::Query;
use plan::inputs::peer_capabilities::PeerCapabilities;
use serde::{Deserialize, Serialize};
use vswitch::observe::{Filter, Observer, Place, Record};
use vswitch::port::PortIx;
use vswitch::tables::OBSERVERS_MAX;

use super::context::Context;
use super::node::NodeState;
use super::pods::LocalPods;
use super::report::View;

/// Maximum number of unread packets of one capture.
const RECORDS_MAX: usize = 16_384;
/// How long a node watches a probe after the last message about it.
const WATCH_TIME: Duration = Duration::from_secs(2);
/// Maximum number of other nodes that watch one probe, and of endpoint addresses in a message.
const WATCHERS_MAX: usize = 64;
const ADDRESSES_MAX: usize = 16;
/// Keeps two hops within one gossip message.
const TITLE_LEN_MAX: usize = 64;
/// The drop reason of a packet that a test's fault has lost.
const FAULT: &str = "fault";

#[derive(Debug, Default)]
pub(super) struct Observers {
    /// A capture lasts as long as its reader holds the token.
    captures: Vec<(Arc<Observer>, Weak<()>)>,
    watches: BTreeMap<u64, Watch>,
}

#[derive(Debug)]
struct Watch {
    observer: Arc<Observer>,
    until: Instant,
    own: Hops,
    /// On the origin, the reports of other nodes.
    others: BTreeMap<NodeId, Hops>,
}

/// The first packet of each direction: the request and the reply.
type Hops = [Option<Hop>; 2];

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    Watch { id: u64, port: u16, pod: Vec<IpAddr> },
    Seen { id: u64, hops: Box<Hops> },
}

/// A probe that is ready to be sent.
#[derive(Debug, Clone)]
pub(crate) struct Probe {
    pub(crate) id: u64,
    pub(crate) netns: PathBuf,
    pub(crate) protocol: Protocol,
    /// The source and the destination. The caller fills in the source port.
    pub(crate) ends: [SocketAddr; 2],
    endpoints: Vec<IpAddr>,
    nodes: BTreeMap<NodeId, String>,
    policies: BTreeMap<String, String>,
}

/// The names of the ports and nodes at one time.
#[derive(Debug, Default)]
pub(crate) struct Names {
    ports: BTreeMap<PortIx, String>,
    nodes: BTreeMap<IpAddr, String>,
}

impl Names {
    pub(crate) fn hop(&self, record: &Record) -> Hop {
        let has_policy = |place| matches!(place, Place::Port(_, true));
        let reason = record.to.err().map(|reason| reason.as_str());
        let reason = reason.or_else(|| record.is_lost.then_some(FAULT));
        Hop {
            from: self.title(record.from),
            to: record.to.ok().filter(|_| !record.is_lost).map(|place| self.title(place)),
            dropped: reason.map(str::to_owned),
            before: record.before,
            after: record.after.filter(|after| Some(*after) != record.before),
            has_policy: has_policy(record.from) || record.to.is_ok_and(has_policy),
        }
    }

    fn title(&self, place: Place) -> String {
        let title = if let Place::Port(port, _) = place {
            match self.ports.get(&port) {
                Some(name) => format!("pod {name}"),
                None if port == PortIx::HOST => "the host".to_owned(),
                None => format!("port {}", port.0),
            }
        } else if let Place::Node(ip) = place {
            format!("node {}", self.nodes.get(&ip).cloned().unwrap_or_else(|| ip.to_string()))
        } else {
            "the switch".to_owned()
        };
        title.chars().take(TITLE_LEN_MAX).collect()
    }
}

impl Observers {
    pub(super) fn running(&self) -> Vec<Arc<Observer>> {
        let captures = self.captures.iter().map(|(observer, _)| observer);
        captures.chain(self.watches.values().map(|watch| &watch.observer)).cloned().collect()
    }
}

impl View<'_> {
    /// Resolves the ends of a trace, and the nodes that its probe may reach.
    pub(super) fn plan_probe(&self, query: &Query, id: u64) -> Result<Probe, String> {
        let (protocol, ends) = self.resolve(query)?;
        let explained = self.explain(query, None)?;
        let Some(holder) = self.pods.ipam().holder(ends[0].ip()) else {
            let hint = explained.details.node.map(|node| format!(": run the trace on {node}"));
            return Err(format!(
                "{} is not a pod of this node{}",
                query.from,
                hint.unwrap_or_default()
            ));
        };
        let netns = holder
            .record
            .port
            .netns()
            .ok_or("Weft cannot send from a virtual machine: use `weft capture`")?;
        let candidates = explained.details.candidates.iter().map(|candidate| &candidate.endpoint);
        let candidates = candidates.filter_map(|text| text.parse::<SocketAddr>().ok());
        let endpoints = Vec::from_iter(candidates.chain([ends[1]]).map(|endpoint| endpoint.ip()));
        let peers = self.node.map().reachable(self.cx.identity.id).filter(|node| {
            PeerCapabilities::of(node).runs_weft
                && endpoints.iter().any(|ip| {
                    *ip == node.underlay || node.prefixes().any(|prefix| prefix.contains(*ip))
                })
        });
        let sides = [("egress", explained.answer.egress), ("ingress", explained.answer.ingress)];
        Ok(Probe {
            id,
            netns: netns.path.clone(),
            protocol,
            ends,
            nodes: peers.take(WATCHERS_MAX).map(|node| (node.id, node.name.clone())).collect(),
            endpoints: if endpoints.len() > ADDRESSES_MAX { Vec::new() } else { endpoints },
            policies: sides
                .into_iter()
                .filter_map(|(name, side)| Some((name.to_owned(), side?.reason)))
                .collect(),
        })
    }
}

/// The captures and traces, with the parts that name what they see.
pub(crate) struct Observation<'a> {
    pub(super) observers: &'a mut Observers,
    pub(super) cx: &'a mut Context,
    pub(super) node: &'a NodeState,
    pub(super) pods: &'a LocalPods,
}

impl Observation<'_> {
    /// Starts a capture, which lasts until the token is dropped.
    pub(crate) fn start_capture(
        &mut self,
        query: &CaptureQuery,
    ) -> Result<(Arc<Observer>, Arc<()>), String> {
        let mut filter = Filter::default();
        (filter.range, filter.port, filter.is_dropped) = (query.address, query.port, query.dropped);
        filter.pod = query
            .pod
            .as_deref()
            .map(|name| self.addresses_of(name))
            .transpose()?
            .unwrap_or_default();
        let snap_len = query.snaplen.unwrap_or(SNAP_LEN_MAX).max(SNAP_LEN_MIN) as usize;
        let observer = self.new_observer(filter, snap_len, RECORDS_MAX)?;
        let token = Arc::new(());
        self.observers.captures.push((Arc::clone(&observer), Arc::downgrade(&token)));
        Ok((observer, token))
    }

    fn new_observer(
        &mut self,
        filter: Filter,
        snap_len: usize,
        records: usize,
    ) -> Result<Arc<Observer>, String> {
        self.expire();
        if self.observers.running().len() >= OBSERVERS_MAX {
            return Err(format!("this node already runs {OBSERVERS_MAX} captures and traces"));
        }
        Ok(Arc::new(Observer::new(filter, snap_len, records)))
    }

    pub(super) fn expire(&mut self) {
        let now = Instant::now();
        self.observers.captures.retain(|(_, token)| token.strong_count() > 0);
        self.observers.watches.retain(|_, watch| now < watch.until);
    }

    /// Ends all captures and traces, which returns their pods to the fast path.
    pub(super) fn end_all(&mut self) {
        *self.observers = Observers::default();
    }

    /// Resolves `NAMESPACE/NAME`, or a name that only one pod has.
    fn addresses_of(&self, name: &str) -> Result<Vec<IpAddr>, String> {
        let pods = self.pods.pod_map().iter().map(|entry| &entry.pod);
        let found = Vec::from_iter(pods.filter(|pod| pod.name == name || pod.title() == name));
        match found.as_slice() {
            [] => Err(format!("there is no pod {name:.80?}: see `weft pods`")),
            [first, ..] if found.iter().any(|pod| pod.title() != first.title()) => {
                Err(format!("several pods are named {name}: use NAMESPACE/NAME"))
            }
            _ => Ok(found.iter().flat_map(|pod| &pod.addresses).copied().collect()),
        }
    }

    pub(crate) fn names(&self) -> Names {
        let ports = self.pods.attached().iter().map(|(attachment, attached)| {
            let pod = self.pods.ipam().get(attachment).and_then(|held| held.record.pod.as_ref());
            (
                attached.port,
                pod.map_or_else(
                    || attachment.to_string(),
                    |pod| format!("{}/{}", pod.namespace, pod.name),
                ),
            )
        });
        let nodes = self
            .node
            .map()
            .reachable(self.cx.identity.id)
            .map(|peer| (peer.underlay, peer.name.clone()));
        Names { ports: ports.collect(), nodes: nodes.collect() }
    }

    /// Watches a probe here, and asks the other nodes for their hops. Returns whether all have
    /// responded before.
    pub(crate) fn watch_probe(&mut self, probe: &Probe) -> Result<bool, String> {
        let (id, port) = (probe.id, probe.ends[0].port());
        for node in probe.nodes.keys() {
            self.send_message(*node, &Message::Watch { id, port, pod: probe.endpoints.clone() });
        }
        let watch = self.watch(id, port, vec![probe.ends[0].ip()])?;
        Ok(watch.others.len() == probe.nodes.len())
    }

    /// Ends a trace whose sender saw `result`.
    pub(crate) fn finish_probe(
        &mut self,
        probe: Probe,
        result: Result<String, String>,
    ) -> Result<Trace, String> {
        let name = self.cx.identity.name.clone();
        let Watch { own, others, until, .. } =
            self.watch(probe.id, probe.ends[0].port(), Vec::new())?;
        *until = Instant::now();
        let remote = |direction: usize| {
            others
                .iter()
                .filter_map(|(id, hops)| {
                    Some((probe.nodes.get(id)?.clone(), hops[direction].clone()?))
                })
                .collect::<Vec<_>>()
        };
        let local = |direction: usize| own[direction].clone().map(|hop| (name.clone(), hop));
        let request = Vec::from_iter(local(0).into_iter().chain(remote(0)));
        let is_delivered = request
            .last()
            .and_then(|(_, hop)| hop.to.as_ref())
            .is_some_and(|to| !to.starts_with("node "));
        let silent = probe.nodes.iter().filter(|(id, _)| !others.contains_key(id));
        Ok(Trace {
            protocol: probe.protocol.to_string(),
            ends: probe.ends,
            reply: remote(1).into_iter().chain(local(1)).collect(),
            silent_nodes: silent.map(|(_, name)| name.clone()).collect(),
            success: result.is_ok() && (is_delivered || probe.protocol == Protocol::Tcp),
            result: result.unwrap_or_else(|why| why),
            policies: probe.policies,
            request,
        })
    }

    /// Handles another node's direct message. Returns the response, which must wait until the new
    /// tables are published, because the origin then sends its probe.
    pub(super) fn receive_message(&mut self, from: NodeId, text: &str) -> Option<Message> {
        match serde_json::from_str(text) {
            Ok(Message::Watch { id, port, pod }) => match self.watch(id, port, pod) {
                Ok(watch) => {
                    let hops = Box::new(watch.own.clone());
                    return Some(Message::Seen { id, hops });
                }
                // The origin reports this node as silent.
                Err(why) => tracing::debug!(%from, "cannot watch a probe: {why}"),
            },
            Ok(Message::Seen { id, hops }) => {
                if let Some(watch) = self.observers.watches.get_mut(&id) {
                    watch.others.insert(from, *hops);
                }
            }
            Err(error) => tracing::debug!(%from, "ignoring an unknown message: {error}"),
        }
        None
    }

    pub(super) fn send_message(&self, to: NodeId, message: &Message) {
        let text = serde_json::to_string(message).expect("a message has no maps");
        // Without gossip, the node does not respond.
        _ = self.cx.attributes.channels.outgoing.send((to, text));
    }

    /// Starts or continues watching the probe with the source `port`.
    fn watch(&mut self, id: u64, port: u16, pod: Vec<IpAddr>) -> Result<&mut Watch, String> {
        let until = Instant::now() + WATCH_TIME;
        if !self.observers.watches.contains_key(&id) {
            let mut filter = Filter::default();
            (filter.pod, filter.port) = (pod, Some(port));
            let observer = self.new_observer(filter, 0, 64)?;
            self.observers
                .watches
                .insert(id, Watch { observer, until, own: [None, None], others: BTreeMap::new() });
        }
        let names = self.names();
        let watch = self.observers.watches.get_mut(&id).ok_or("the trace has expired")?;
        watch.until = until;
        while let Some(hop) = watch.observer.take(|record| names.hop(record)) {
            let is_reply = hop.before.is_some_and(|[source, _]| source.port() != port);
            watch.own[usize::from(is_reply)].get_or_insert(hop);
        }
        Ok(watch)
    }
}

#[cfg(test)]
mod tests {
    use vswitch::frame::{FRAME_LEN_MAX, Ingress};
    use vswitch::mac::Mac;
    use vswitch::tables::{Node, TablesBuilder};
    use vswitch::verdict::Reason;

    use super::*;
    use crate::control::test_parts::Parts;

    #[test]
    fn a_capture_keeps_whole_frames_by_default() {
        let Parts { cx, node, pods, .. } = &mut Parts::new("");
        let mut observation = Observation { observers: &mut Observers::default(), cx, node, pods };
        let (observer, _token) = observation.start_capture(&CaptureQuery::default()).unwrap();

        let own = Node {
            vtep_mac: Mac([2; 6]),
            gateway_v4: None,
            gateway_v6: None,
            underlay: None,
            vxlan_port: 4789,
            gossip_port: 7946,
        };
        let tables = TablesBuilder::new(1, own, &[]).build();
        let tables = tables.with_observers(vec![Arc::clone(&observer)]);

        let frame = vec![7; FRAME_LEN_MAX];
        tables.observe_drop(&frame, Ingress::Switch, Reason::TooBig);
        assert_eq!(observer.take(|record| record.bytes.clone()), Some(frame));
    }

    #[test]
    fn a_node_watches_a_limited_number_of_probes() {
        let Parts { cx, node, pods, .. } = &mut Parts::new("");
        let origin = cx.identity.id;
        let mut observation = Observation { observers: &mut Observers::default(), cx, node, pods };
        let request = r#"{"Watch": {"id": 7, "port": 80, "pod": []}}"#;
        let query = serde_json::from_str("{}").unwrap();
        let captures =
            Vec::from_iter((0..OBSERVERS_MAX).map(|_| observation.start_capture(&query).unwrap()));
        assert!(observation.receive_message(origin, request).is_none());
        drop(captures);
        assert!(matches!(
            observation.receive_message(origin, request),
            Some(Message::Seen { id: 7, .. })
        ));
        assert_eq!(observation.observers.running().len(), 1);
    }
}
