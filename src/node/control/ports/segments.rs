//! The members of L2 segments on this node and on the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, anyhow, ensure};
use api::ports::{PortSpec, SegmentStatus};
use cni::link::keep_host_off;
use conf::cluster::names;
use plan::paths::tunnels::Protection;
use vswitch::device::veth::Veth;
use vswitch::port::{PortIx, Source as _};

use super::PortTable;
use super::file::SavedPort;
use crate::control::diagnostics::Subject;
use ::segments::{Members, SEGMENTS_MAX, Segments, vni_of};

impl PortTable<'_> {
    /// Lists the segments that have members on this node.
    pub(crate) fn segments(&self) -> Vec<SegmentStatus> {
        self.ports
            .segments
            .as_ref()
            .map(|segments| segments.status(Instant::now()))
            .unwrap_or_default()
    }

    /// Number of received datagrams that belong to no local segment.
    pub(crate) fn segment_strays(&self) -> u64 {
        self.ports.segments.as_ref().map_or(0, Segments::strays)
    }

    pub(super) fn check_member(&self, spec: &PortSpec, segment: &str) -> Result<()> {
        names::dns1123_label(segment).map_err(|why| anyhow!("invalid segment name: {why}"))?;
        ensure!(
            !self.cx.config.secondary,
            "a secondary network has no segments: use the primary network's daemon"
        );
        let is_bare = spec.mac.is_none()
            && spec.name.is_none()
            && spec.addresses.is_empty()
            && spec.prefixes.is_empty();
        ensure!(
            is_bare,
            "Weft assigns no name or address in a segment, and learns its MAC addresses"
        );

        ensure!(
            !self.is_routed(&spec.device),
            "{0} is a port of the routed network: run `weft port remove {0}` first",
            spec.device
        );
        let all: BTreeSet<_> =
            self.ports.saved.values().filter_map(|port| port.spec.segment.as_deref()).collect();
        ensure!(
            all.contains(segment) || all.len() < SEGMENTS_MAX,
            "a node has at most {SEGMENTS_MAX} segments"
        );
        let twin =
            all.into_iter().find(|other| *other != segment && vni_of(other) == vni_of(segment));
        twin.map_or(Ok(()), |other| {
            Err(anyhow!("the segment {other} has the same VNI: choose another name"))
        })
    }

    pub(super) fn open_member(&mut self, port: &mut SavedPort) -> Result<()> {
        let device = port.spec.device.clone();
        if !self.ports.members.contains_key(&device) {
            port.had_ipv6 |= self.node.check_host_device(self.cx, &device)?;
            let veth = Veth::open(&device)?;
            keep_host_off(&device)?;
            self.ports.members.insert(device, Arc::new(veth));
        }
        self.configure_members(Some(port));
        Ok(())
    }

    pub(super) fn close_removed_members(&mut self) {
        self.ports.members.retain(|_, veth| veth.source(PortIx::HOST).check().is_ok());
    }

    /// Passes the members to the bridges and to the other nodes.
    pub(in crate::control) fn configure_segments(&mut self) {
        self.configure_members(None);
    }

    /// The same, including a member that is not saved yet.
    fn configure_members(&mut self, new: Option<&SavedPort>) {
        let mut wanted = BTreeMap::<String, Members>::new();
        for (device, veth) in &self.ports.members {
            let port = self.ports.saved.get(device).or(new);
            if let Some(segment) = port.and_then(|port| port.spec.segment.clone()) {
                wanted.entry(segment).or_default().devices.push(Arc::clone(veth));
            }
        }
        let peers = self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        for (node, attributes) in
            peers.filter(|(node, _)| !Protection::is_mismatch(self.cx.config.encryption.mode, node))
        {
            for (_, members) in
                wanted.iter_mut().filter(|(name, _)| attributes.segments.contains(*name))
            {
                members.nodes.insert(node.underlay, (attributes.segment_port, node.name.clone()));
            }
        }
        let port = if wanted.is_empty() { 0 } else { self.cx.config.segments.port };
        self.cx.attributes.edit(|own| {
            (own.segments, own.segment_port) = (wanted.keys().cloned().collect(), port);
        });
        let problem = self
            .run_segments(wanted)
            .err()
            .map(|error| format!("L2 segments do not work: {error:#}. Retrying"));
        self.cx.diagnostics.set_problem(Subject::Segments, problem);
    }

    fn run_segments(&mut self, wanted: BTreeMap<String, Members>) -> Result<()> {
        let running = self.ports.segments.take().filter(Segments::is_running);
        if wanted.is_empty() {
            return Ok(());
        }
        let running = running.map_or_else(|| Segments::start(self.node.links().cloned()), Ok)?;
        let segments = self.ports.segments.insert(running);
        segments.set_wire(self.cx.wire.clone());
        segments.configure(wanted, Instant::now())?;
        let Some(underlay) = self.node.underlay_address() else { return Ok(()) };
        let address = SocketAddr::new(underlay, self.cx.config.segments.port);
        let bound = segments.bind(address, self.node.tunnel_device());
        bound.with_context(|| format!("cannot bind {address} (`port` under [segments])"))
    }
}
