//! Bringing the switch, the host and the other nodes in line with the plan.
//!
//! Each step compares its part of the plan with what it has last applied.

use std::mem;
use std::sync::Arc;
use std::time::Instant;

use api::ProblemTopic;
use vswitch::port::PortIx;

use super::startup::Stage;
use super::{Control, Subject, stored};

impl Control {
    /// Applies the plan, as far as the stage of the startup allows.
    pub(super) fn apply(&mut self, now: Instant) {
        if self.stage == Stage::Loading {
            return;
        }
        let plan = Arc::clone(&self.cx.plan);

        // What protects a packet comes before the tables that send it.
        stored::save_addresses(&mut self.cx);
        self.data_path().steer();
        self.node.limit_plaintext(&plan.tunnels.plaintext);
        self.node.set_sessions(&plan.tunnels.sessions, now);
        self.host.tighten_guard(&plan.host);
        self.host.guard_released(&mut self.cx);
        self.host.set_egress(&mut self.cx, &plan.egress.routes.rules, &self.node.leases());
        self.publish();
        self.attach_host();

        // Other nodes send their traffic once they see a claim or an address.
        self.cx.attributes.set(&plan.attributes);
        self.egress().save();
        self.cx.diagnostics.set_planned(&plan);
        if self.stage == Stage::Attaching {
            return;
        }

        let has_configured = self.host.apply(&mut self.cx, &mut self.cluster);
        if has_configured && self.is_reattached {
            self.data_path().open_host();
            self.publish();
        }

        self.cluster.announcer().apply(&plan.announcements, self.node.underlay());
        self.bgp().apply();
    }

    /// Gives the tables to the workers and the kernel, if they or the kernel's routes have changed.
    fn publish(&mut self) {
        let tables = Arc::clone(self.cx.plan.tables());
        let is_current = Arc::ptr_eq(&tables, &self.engine.tables())
            && self.cx.plan.kernel == self.kernel_routes;
        if !mem::take(&mut self.cx.dirty.kernel) && is_current {
            return;
        }
        self.kernel_routes = self.cx.plan.kernel.clone();

        self.pods.adopt_connections(&tables, self.engine.flows());
        self.lookups.set_tables(&tables, self.is_reattached);
        self.engine.publish(Arc::clone(&tables));
        if let Some(log) = &self.flow_log {
            log.tables.store(tables);
        }

        // The previous daemon's routes stay until its pods are back.
        if self.is_reattached {
            self.data_path().publish_to_kernel();
        }
    }

    /// Adds the port of a newly opened `weft0` to the switch.
    fn attach_host(&mut self) {
        if self.is_reattached
            && let Some(port) = self.host.take_port(self.sinks_per_port())
            && let Err(error) = self.add_port(PortIx::HOST, port)
        {
            self.host.close(&self.cx);
            let problem =
                format!("cannot attach {} to the switch: {error}", self.cx.config.host.interface);
            self.raise(Subject::Node(ProblemTopic::Host), problem);
        }
    }
}
