//! The inputs of the plan, gathered from the parts.

use std::sync::Arc;
use std::time::Instant;

use api::ProblemTopic;
use plan::compile::container_view;
use plan::compile::egress::Attached;
use plan::inputs::host::Host;
use plan::inputs::ports::Ports;
use plan::inputs::{Inputs, Probes};
use plan::{Plan, plan};

use super::context::now_unix_s;
use super::{Control, Subject, containers};

impl Control {
    /// Makes the next plan.
    pub(super) fn plan(&self, now: Instant) -> Plan {
        let unix_s = now_unix_s();
        let ports = self.gather_ports();
        let inputs = Inputs {
            config: &self.cx.config,
            identity: &self.cx.identity,
            run: self.run,
            unix_s,
            lease: self.node.lease(),
            phase: self.node.phase(),
            gossip: &self.foreign.gossip,
            attributes: &self.cx.attributes,
            flannel: &self.foreign.flannel,
            links: self.links.records(),
            removed_links: &self.links.removed_ranges(unix_s),
            state: &self.cluster.shared().read(),
            compiled: self.cluster.compiled(),
            ports: &ports,
            host: &self.gather_host(),
            probes: &self.gather_probes(),
            stored: &self.cx.stored,
        };
        plan(&inputs, &self.cx.plan, now)
    }

    pub(super) fn gather_host(&self) -> Host {
        Host {
            underlay: self.node.underlay().cloned(),
            has_lost_underlay: self.cx.diagnostics.is_open(Subject::Node(ProblemTopic::Underlay)),
            tunnel_device: self.node.tunnel_device().map(str::to_owned),
            has_fast_path: self.cx.fast_path.is_some(),
            ..self.host.observed()
        }
    }

    fn gather_ports(&self) -> Ports {
        let ipam = self.pods.ipam();
        let allocations = ipam.iter().map(|held| Attached {
            addresses: held.addresses().collect(),
            namespace: held.record.pod.as_ref().map(|pod| pod.namespace.clone()),
        });

        let mut subnets = container_view::of_host(ipam, &self.cluster.shared().read());
        let idle = self.docker.idle_subnets.all();
        let all = subnets.iter().map(|view| view.subnet).chain(idle).collect();
        let routed = self.host.routed_among(&self.cx, all);

        subnets.retain(|view| !routed.contains(&view.subnet));
        let idle = self.docker.idle_subnets.all();
        let idle_subnets = idle.filter(|subnet| !routed.contains(subnet)).collect();

        Ports {
            pods: self.pods.table_entries(),
            allocations: allocations.collect(),
            unidentified: self.docker.late.blocked(ipam).collect(),
            containers: self.docker.containers(ipam),
            named: self.cluster.named_pods(ipam),
            bypasses: self.unencrypted_pods.found().cloned().collect(),
            routable: containers::routable(&self.cx.config, ipam),
            subnets,
            idle_subnets,
            confined: containers::confined(ipam),
            proxied: containers::proxied_ports(ipam, &self.docker, self.host.docker_user_rules()),
            veths: self.pods.fast_veths(),
            rate_limited: self.pods.rate_limited(),
            next_hops: self.pods.next_hops(),
            guests: self.ports.guests(&self.cx.config, &self.pods),
            link: self.links.port(),
            has_segments: self.ports.has_segments(),
            observers: self.observers.running(),
        }
    }

    fn gather_probes(&self) -> Probes {
        Probes {
            paths: self.node.paths().reports(),
            sites: Arc::clone(&self.sites.report),
            site_owner: self.sites.site_owner(),
            on_link: self.sites.on_link.clone(),
            of_other_machines: self.sites.of_other_machines.clone(),
            answering: self.node.answering.clone(),
            holders: self.cluster.announcer().holders().clone(),
        }
    }
}
