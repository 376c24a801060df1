//! The underlay address and the VXLAN tunnel that is bound to it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Instant;

use anyhow::Context as _;
use api::ProblemTopic;
use overlay::buffers::{RECEIVE_BUFFER, SEND_BUFFER};
use overlay::tunnel::{Transport, Tunnel, TunnelConfig, TunnelStatus};
use overlay::underlay::Underlay;
use overlay::vxlan::Vni;
use overlay::wireguard::PlaintextScope;
use plan::inputs::encrypts_all;
use plan::paths::mtu;
use plan::paths::tunnels::Session;
use vswitch::runtime::engine::{Engine, TunnelPort};

use super::NodeState;
use crate::control::context::Context;
use crate::control::diagnostics::Subject;

impl NodeState {
    /// Moves the tunnel to `underlay`. If opening fails, [`NodeState::reopen_tunnel`] retries.
    pub(in crate::control) fn set_underlay(
        &mut self,
        cx: &mut Context,
        engine: &Engine,
        underlay: Underlay,
    ) -> anyhow::Result<()> {
        // The old sockets may be bound to the same port.
        engine.set_tunnel(None)?;
        self.forget_tunnel();
        let address = underlay.address;
        self.underlay = Some(underlay);
        self.encrypts_all = encrypts_all(&cx.config, Some(address));
        cx.diagnostics.clear(Subject::Node(ProblemTopic::Underlay));
        self.open_tunnel(cx, engine, address)
    }

    pub(in crate::control) fn set_tunnel_device(&mut self, device: Option<String>) {
        self.tunnel_device = device;
    }

    /// Opens the tunnel if it is closed and the underlay address is known, or if it has to listen on a further network.
    pub(in crate::control) fn reopen_tunnel(&mut self, cx: &mut Context, engine: &Engine) {
        if let (Some(tunnel), Some(sites)) = (&self.tunnel, &self.sites)
            && !sites.lan_addresses().is_subset(tunnel.lan_addresses())
        {
            match engine.set_tunnel(None) {
                Ok(()) => self.forget_tunnel(),
                Err(error) => tracing::warn!("cannot listen on a further network: {error}"),
            }
        }
        if let (None, Some(address)) = (&self.tunnel, self.underlay_address())
            && let Err(error) = self.open_tunnel(cx, engine, address)
        {
            tracing::debug!("the tunnel is still closed: {error:#}");
        }
    }

    fn open_tunnel(
        &mut self,
        cx: &mut Context,
        engine: &Engine,
        underlay: IpAddr,
    ) -> anyhow::Result<()> {
        let vni = cx.config.overlay.vni;
        let config = TunnelConfig {
            underlay,
            port: cx.config.overlay.vxlan_port,
            vni: Vni::new(vni).with_context(|| format!("VNI {vni} does not fit 24 bits"))?,
            workers: engine.workers(),
            mtu: self.pod_mtu(),
        };
        let opened = self.open_port(cx, engine, &config);
        match opened {
            Ok(status) => {
                self.paths.set_port(Some(status.probes().clone()));
                self.tunnel = Some(status);
                cx.diagnostics.clear(Subject::Node(ProblemTopic::Tunnel));
                Ok(())
            }
            Err(error) => {
                cx.diagnostics.raise(Subject::Node(ProblemTopic::Tunnel), error.to_string());
                Err(error)
            }
        }
    }

    fn open_port(
        &self,
        cx: &mut Context,
        engine: &Engine,
        config: &TunnelConfig,
    ) -> anyhow::Result<TunnelStatus> {
        let mut transport = match (self.links.clone(), self.sites.clone()) {
            (Some(links), Some(sites)) => Transport::Sites(links, sites),
            (Some(links), None) => Transport::Encrypted(links),
            (None, _) => Transport::Plain,
        };
        if let (Some(fast_path), Some(underlay)) = (&mut cx.fast_path, &self.underlay)
            && !cx.config.encryption.mode.ignores_addresses()
        {
            // After a failure, the workers may still hold the tunnel's TAP.
            engine.set_tunnel(None)?;
            let is_bound = self.tunnel_device.is_some();
            let source = fast_path.open_tunnel(underlay, is_bound)?;
            transport = match self.links.clone() {
                Some(links) => Transport::Mixed(source, links),
                None => Transport::Kernel(source),
            };
        }

        let is_mixed = matches!(transport, Transport::Mixed(..));
        let tunnel = Tunnel::open_as(config, self.tunnel_device.as_deref(), transport)?;
        if let Some(fast_path) = cx.fast_path.as_mut().filter(|_| is_mixed) {
            fast_path.set_tunnel_sockets(&tunnel.sockets())?;
        }

        let uplinks = tunnel.uplinks.into_iter().map(|uplink| match &cx.fast_path {
            Some(fast_path) => fast_path.uplink(Box::new(uplink)),
            None => Box::new(uplink),
        });
        let sources = tunnel.sources.into_iter().map(|source| Box::new(source) as _).collect();
        engine.set_tunnel(Some(TunnelPort { sources, uplinks: uplinks.collect() }))?;
        Ok(tunnel.status)
    }

    /// The UDP ports that the tunnel holds, but does not receive on.
    pub(in crate::control) fn source_ports(&self) -> BTreeSet<u16> {
        self.tunnel.as_ref().map(|tunnel| tunnel.source_ports().clone()).unwrap_or_default()
    }

    /// The only device through which the tunnel may send.
    pub(in crate::control) fn tunnel_device(&self) -> Option<&str> {
        self.tunnel_device.as_deref()
    }

    pub(in crate::control) fn add_kernel_drops(&mut self, packets: u64) {
        self.kernel_drops += packets;
    }

    /// Drops the status of a closed tunnel and keeps its counters.
    pub(in crate::control) fn forget_tunnel(&mut self) {
        self.paths.set_port(None);
        if let Some(tunnel) = self.tunnel.take() {
            self.past_fallbacks += fallbacks_of(&tunnel);
        }
    }

    pub(in crate::control) fn collect_kernel_drops(&mut self) {
        if let Some(tunnel) = &self.tunnel {
            self.kernel_drops += tunnel.buffers().take_drops();
        }
    }

    /// Retries enlarging the tunnel's socket buffers if the kernel limited them.
    pub(in crate::control) fn grow_buffers(&self) {
        if let Some(tunnel) = &self.tunnel {
            let buffers = tunnel.buffers();
            if buffers.receive() < RECEIVE_BUFFER || buffers.send() < SEND_BUFFER {
                buffers.grow();
            }
        }
    }

    pub(in crate::control) fn tunnel(&self) -> Option<&TunnelStatus> {
        self.tunnel.as_ref()
    }

    pub(in crate::control) fn kernel_drops(&self) -> u64 {
        self.kernel_drops
    }

    /// Returns how often the tunnel fell back from UDP GSO since startup.
    pub(in crate::control) fn gso_fallbacks(&self) -> u64 {
        self.past_fallbacks + self.tunnel.as_ref().map_or(0, fallbacks_of)
    }

    /// Describes why the pods' MTU cannot carry IPv6, if they have IPv6 addresses.
    pub(in crate::control) fn mtu_problem(&self) -> Option<String> {
        mtu::problem(self.underlay.as_ref()?, self.encrypts_all, self.lease.held)
    }

    /// Returns the MTU of pod interfaces and `weft0`.
    pub(in crate::control) fn pod_mtu(&self) -> u16 {
        mtu::of_pods(self.underlay.as_ref(), self.encrypts_all)
    }

    /// Limits where datagrams go without a session.
    pub(in crate::control) fn limit_plaintext(&self, scope: &PlaintextScope) {
        if let Some(links) = &self.links {
            links.limit_plaintext(scope);
        }
    }

    /// Keeps one encrypted link per session.
    pub(in crate::control) fn set_sessions(&mut self, sessions: &[Session], now: Instant) {
        if let Some(links) = self.links.as_ref().filter(|_| sessions != self.sessions) {
            links.set_peers(sessions.iter().map(|session| (session.to, session.key)), now);
            self.sessions = sessions.to_vec();
        }
    }
}

fn fallbacks_of(tunnel: &TunnelStatus) -> u64 {
    tunnel.fallbacks().iter().map(|worker| worker.count()).sum()
}
