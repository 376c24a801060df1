//! The node itself on the network of pods: `weft0`, its routes, and the host's own table.

use std::net::IpAddr;

use vswitch::port::PortIx;

use super::{Control, Topic};
use crate::api::ProblemTopic;
use crate::compile::ranges;
use crate::host::steering::Ways;
use crate::host::{Host, nft, sysctl};

/// The host's own table (nftables).
#[derive(Debug, Default)]
pub(super) struct HostTable {
    /// What it has of the Services.
    pub(super) ways: Ways,
    /// Whether it stands, or did before this start.
    pub(super) stands: bool,
}

impl Control {
    /// Makes or adapts `weft0`, its routes and the masquerading; what does not work is a problem, and the
    /// rest goes on.
    pub(super) fn set_up_host(&mut self) {
        if self.config.secondary {
            return self.set_up_table_apart();
        }
        let underlay = self.underlay.as_ref().map(|underlay| underlay.address);
        let problem =
            underlay.and_then(|own| ranges::underlay_problem(self.objects.service_ranges(), own));
        self.set_problem(Topic::Services("underlay"), problem);
        let gateways = self.gateways();
        if gateways.is_empty() {
            return;
        }
        // The table first: it drops what others send to where ways are. Until all is known that it is made of, that of an
        // earlier run keeps connections alive.
        let is_synced = self.objects.cluster().is_synced();
        let is_known = is_synced && self.underlay.is_some();
        if !is_known {
            self.host_table.stands = self.host_table.stands || nft::stands();
        }
        if is_known || (is_synced && !self.host_table.stands) {
            self.set_up_table();
        }
        match self.try_set_up_host(&gateways) {
            Ok(()) => {
                self.clear(&Topic::Node(ProblemTopic::Host));
                self.route_balancers();
            }
            Err(error) => {
                let interface = &self.config.host.interface;
                let problem =
                    format!("{interface} cannot be set up, so this node reaches no pod: {error}");
                self.raise(Topic::Node(ProblemTopic::Host), problem);
            }
        }
        self.set_up_forwarding();
    }

    fn try_set_up_host(&mut self, gateways: &[IpAddr]) -> anyhow::Result<()> {
        let mtu = self.pod_mtu();
        if self.host.is_none() {
            let host = Host::open(&self.config.host.interface)?;
            let port = host.port(self.engine.workers());
            // The tables first: from its first frame on, the port is known.
            self.host = Some(host);
            self.publish();
            self.engine.add_port(PortIx::HOST, port)?;
        }
        if let Some(host) = &self.host {
            let mut addresses = gateways.to_vec();
            addresses.extend(self.dns.addresses.borrow().iter());
            host.configure(&addresses, &self.routed_ranges(), self.host_table.stands, mtu)?;
        }
        Ok(())
    }

    fn set_up_forwarding(&mut self) {
        let interface = self.config.host.interface.clone();
        let settings = [
            ("forwarding", sysctl::enable_forwarding(self.lease.held.v6.is_some())),
            ("rp_filter", sysctl::loosen_reverse_path_filter(&interface)),
            ("accept_local", sysctl::accept_own_addresses(&interface)),
        ];
        for (name, set) in settings {
            match set {
                Ok(()) => self.clear(&Topic::Sysctl(name)),
                Err(error) => self.raise(Topic::Sysctl(name), error.to_string()),
            }
        }
    }

    /// All that a secondary network has in the node itself.
    fn set_up_table_apart(&mut self) {
        let overlay = &self.config.overlay;
        let set = nft::apply(&nft::Ruleset {
            table: &nft::table_of(&self.config),
            untracked: &[overlay.vxlan_port, overlay.gossip_port],
            host: None,
        });
        let topic = Topic::Node(ProblemTopic::Masquerade);
        match set {
            // Then nobody has masquerading by Weft, and little is tracked.
            Ok(()) | Err(nft::Error::Missing) => self.clear(&topic),
            Err(error) => self.raise(topic, error.to_string()),
        }
    }

    fn set_up_table(&mut self) {
        self.follow_ways();
        let leases = self.leases();
        let masquerades = self.config.host.masquerade;
        let set = nft::apply(&nft::Ruleset {
            table: nft::TABLE,
            untracked: &[self.config.overlay.vxlan_port],
            host: Some(nft::HostRules {
                interface: &self.config.host.interface,
                masqueraded: if masquerades { &leases } else { &[] },
                ranges: &self.config.lease.ranges,
                dns: &self.dns.addresses.borrow(),
                gateways: &self.gateways(),
                ways: &self.host_table.ways,
            }),
        });
        self.host_table.stands |= set.is_ok();
        let problem = match set {
            Ok(()) => None,
            // Without `nft`, some things are not possible; they may not be wanted, either.
            Err(nft::Error::Missing) if !masquerades && self.host_table.ways.is_empty() => None,
            Err(error) => Some(error.to_string()),
        };
        self.set_problem(Topic::Node(ProblemTopic::Masquerade), problem);
    }

    /// Whether the node itself is on the network, as far as it is to be.
    pub(super) fn has_host(&self) -> bool {
        self.host.is_some() || self.config.secondary
    }
}
