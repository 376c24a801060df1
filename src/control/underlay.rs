//! The underlay address, and the tunnel that is open there.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::Context as _;
use conf::cluster::Delta;
use overlay::subnet::inner_mtu;
use overlay::tunnel::{Tunnel, TunnelConfig};
use overlay::underlay::Underlay;
use overlay::vxlan::Vni;
use vswitch::runtime::engine::TunnelPort;

use super::{Control, Topic};
use crate::api::ProblemTopic;

impl Control {
    /// Takes up the underlay address: opens the tunnel there and gives every interface the right MTU.
    ///
    /// # Errors
    /// When the tunnel's sockets cannot be opened.
    pub fn set_underlay(&mut self, underlay: Underlay) -> anyhow::Result<()> {
        // The old sockets may hold the same port.
        self.engine.set_tunnel(None)?;
        self.forget_tunnel();
        let address = underlay.address;
        self.underlay = Some(underlay);
        let tunnel = self.open_tunnel(address);
        self.clear(&Topic::Node(ProblemTopic::Underlay));
        self.configure_all();
        self.set_up_host();
        self.take_up_delta(&Delta::default());
        self.follow_balancers(&BTreeSet::new());
        self.publish();
        tunnel
    }

    pub(super) fn open_tunnel(&mut self, underlay: IpAddr) -> anyhow::Result<()> {
        let vni = self.config.overlay.vni;
        let config = TunnelConfig {
            underlay,
            port: self.config.overlay.vxlan_port,
            vni: Vni::new(vni).with_context(|| format!("VNI {vni} does not fit 24 bits"))?,
            workers: self.engine.workers(),
            mtu: self.pod_mtu(),
        };
        let opened = Tunnel::open(&config).map_err(anyhow::Error::from).and_then(|tunnel| {
            let uplinks = tunnel.uplinks.into_iter().map(|uplink| Box::new(uplink) as _).collect();
            let sources = tunnel.sources.into_iter().map(|source| Box::new(source) as _).collect();
            let port = TunnelPort { sources, uplinks };
            self.engine.set_tunnel(Some(port))?;
            Ok(tunnel.status)
        });
        match opened {
            Ok(status) => {
                self.paths.set_port(Some(status.probes().clone()));
                self.tunnel = Some(status);
                self.clear(&Topic::Node(ProblemTopic::Tunnel));
                Ok(())
            }
            Err(error) => {
                self.raise(Topic::Node(ProblemTopic::Tunnel), error.to_string());
                Err(error)
            }
        }
    }

    /// MTU of pods' interfaces and of `weft0`. Until the underlay is known, that of an Ethernet.
    pub(super) fn pod_mtu(&self) -> u16 {
        const ETHERNET_MTU: u16 = 1500;
        match &self.underlay {
            Some(underlay) => inner_mtu(underlay.mtu, underlay.address),
            None => inner_mtu(ETHERNET_MTU, IpAddr::from([0; 4])),
        }
    }
}
