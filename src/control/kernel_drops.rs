//! What the kernel drops before the switch sees it. These packets never came in, so they are no part of
//! the conservation law; they are counted beside it.

use super::device::Device;
use super::{Control, capabilities};

/// Ports that are asked at a time, so that many of them cost no more than a few. With more, the figures
/// of each are some seconds old.
const PORTS_MAX: usize = 64;

/// Packets that the kernel dropped since the daemon was started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct KernelDrops {
    pub(super) tunnel: u64,
    pub(super) host: u64,
    /// Of all ports, also those that were removed since.
    pub(super) ports: u64,
    /// Which port is asked next.
    next: usize,
}

impl Control {
    /// Takes up what the kernel has dropped since the last call.
    pub(super) fn collect_kernel_drops(&mut self) {
        let drops = &mut self.kernel_drops;
        if let Some(tunnel) = &self.tunnel {
            drops.tunnel += tunnel.buffers().take_drops();
        }
        if let Some(host) = &mut self.host {
            drops.host += host.take_kernel_drops();
        }
        if drops.next >= self.attached.len() {
            drops.next = 0;
        }
        for attached in self.attached.values_mut().skip(drops.next).take(PORTS_MAX) {
            let new = attached.device.take_kernel_drops();
            attached.kernel_dropped += new;
            drops.ports += new;
        }
        drops.next += PORTS_MAX;
    }

    /// Takes up what is left to be told by a device that is no port any more.
    pub(super) fn retire(&mut self, mut device: Device) -> Device {
        self.kernel_drops.ports += device.take_kernel_drops();
        self.capabilities.past_fallbacks.ports += device.gso_refused();
        let chains = self.capabilities.past_fallbacks.chains.iter_mut();
        chains.zip(capabilities::chains_refused(&device)).for_each(|(past, new)| *past += new);
        device
    }

    /// Takes up what is left to be told by the tunnel, which is closed.
    pub(super) fn forget_tunnel(&mut self) {
        self.paths.set_port(None);
        if let Some(tunnel) = self.tunnel.take() {
            self.capabilities.past_fallbacks.tunnel += capabilities::fallbacks_of(&tunnel);
        }
    }

    /// Takes up what is left to be told by the node's own interface, which vanished.
    pub(super) fn forget_host(&mut self) {
        if let Some(host) = self.host.take() {
            self.capabilities.past_fallbacks.host += host.tap().gso_refused();
        }
    }
}
