//! A simulated daemon's call of [`plan()`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::LeasePhase;
use overlay::underlay::Underlay;
use plan::inputs::attributes::Advertised;
use plan::inputs::host::Host;
use plan::inputs::ports::Ports;
use plan::inputs::stored::Stored;
use plan::inputs::{Identity, Inputs, Probes};
use plan::plan;
use vswitch::tables::Tables;

use super::Machine;

/// The interval of a daemon's periodic work.
const TICK: Duration = Duration::from_secs(1);

impl Machine {
    /// Plans, and gives the switch its tables if they have changed.
    pub(super) fn publish(&mut self, now: Instant) {
        self.compile_objects(now);
        let Some(daemon) = &mut self.daemon else { return };
        daemon.run.caught_up = now;
        daemon.phase = LeasePhase::of(&daemon.gossip.lease_state());

        let local = &self.local;
        let underlay = Underlay {
            address: local.underlay,
            interface: "eth0".to_owned(),
            mtu: local.underlay_mtu,
        };
        let host = Host {
            underlay: Some(underlay),
            has_interface: self.has_host_port,
            addresses: self.lease.gateways().into_iter().chain([local.underlay]).collect(),
            validates_sources: true,
            ..Host::default()
        };

        let inputs = Inputs {
            config: &self.config,
            identity: &Identity { id: local.id, name: local.name.clone(), boot_id: String::new() },
            run: daemon.run,
            unix_s: 0,
            lease: self.lease,
            phase: daemon.phase,
            gossip: daemon.gossip.map(),
            attributes: &Advertised::default(),
            flannel: &[],
            links: &BTreeMap::new(),
            removed_links: &[],
            state: &self.objects.state,
            compiled: &self.objects.compiled,
            ports: &Ports { pods: self.pods.values().cloned().collect(), ..Ports::default() },
            host: &host,
            probes: &Probes::default(),
            stored: &Stored::default(),
        };
        let next = plan(&inputs, &daemon.plan, now);

        if !Arc::ptr_eq(next.tables(), daemon.plan.tables()) {
            daemon.switch.set_tables(Tables::clone(next.tables()));
        }
        daemon.replan_at = next.paths().awaits_any().then(|| now + TICK);
        daemon.plan = next;
        daemon.needs_poll = true;
    }
}
