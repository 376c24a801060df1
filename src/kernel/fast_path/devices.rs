//! The fast path's interfaces and tc filters on the host.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use aya::programs::LinkOrder;
use cni::link::{Difference, Link, LinkError, Netlink, Pair, is_host_off, keep_host_off};
use conf::NodeConfig;

use super::features::has_tcx;
use super::programs::{Hook, Programs};
use super::tcx::{self, TcxLink};

/// Only the pods' MTU and the path MTU limit packet size. Both kinds of device accept this.
const MTU: u32 = 65_000;
/// Queue length of the tunnel's TAP, which all peers share.
const QUEUE_LEN: u32 = 4096;

/// The interface indexes of a pod's host end and TAP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wiring {
    /// The host end of the veth pair.
    pub veth: u32,
    pub(super) tap: u32,
}

/// How the underlay interface gets its program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Attachment {
    /// With tcx if possible, which leaves the interface's qdisc to traffic shapers.
    WhileRunning,
    /// As a filter, which outlives the daemon.
    Lasting,
    /// As a filter, and in front of other programs.
    First,
}

/// The devices of one network. Their names and the ID of their filters derive from its name.
#[derive(Debug)]
pub(super) struct Devices {
    netlink: Netlink,
    filter: u16,
    port: u16,
    /// The name of the vxlan device without the port.
    stem: String,
    vxlan: String,
    pub(super) tap: String,
    /// The host's interface. A secondary network has none.
    host: Option<String>,
    /// The devices on which the program must run first, by index.
    own: BTreeMap<u32, OwnDevice>,
    /// The program of the underlay interface, unless that is a filter.
    underlay_link: Option<TcxLink>,
    pub(super) has_underlay_filter: bool,
}

#[derive(Debug)]
struct OwnDevice {
    name: String,
    hook: Hook,
    /// Present on the underlay if another program would otherwise come first.
    link: Option<TcxLink>,
}

impl Devices {
    pub(super) fn new(config: &NodeConfig) -> Result<Self> {
        let hash = digest(&SHA256, config.network.as_bytes());
        let [a, b, c] = *hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        let (id, port) = (format!("{a:02x}{b:02x}{c:02x}"), config.overlay.vxlan_port);
        Ok(Self {
            netlink: Netlink::open()?,
            filter: u16::from_be_bytes([a, b]).max(1),
            port,
            stem: format!("weftX{id}"),
            vxlan: format!("weftX{id}{port:04x}"),
            tap: format!("weftU{id}"),
            host: (!config.secondary).then(|| config.host.interface.clone()),
            own: BTreeMap::new(),
            underlay_link: None,
            has_underlay_filter: false,
        })
    }

    /// Creates the vxlan device without binding its port, and deletes one for another port. Returns
    /// the ID of the program that a previous daemon attached to it.
    pub(super) fn create(&mut self) -> Result<Option<u32>> {
        for link in self.netlink.links()? {
            if link.name.starts_with(&self.stem) && link.name != self.vxlan {
                self.netlink.delete_link(link.index)?;
            }
        }
        let vxlan = self.vxlan_index()?;
        Ok(self.netlink.attached_program(vxlan, self.filter)?)
    }

    /// Returns the same ID without changing anything.
    pub(super) fn predecessor(&mut self) -> Result<Option<u32>> {
        let Some(vxlan) = self.netlink.find_link(&self.vxlan)? else { return Ok(None) };
        Ok(self.netlink.attached_program(vxlan.index, self.filter)?)
    }

    /// Leaves the tunnel's port to the switch. A vxlan device that is down holds the maps for the next daemon.
    pub(super) fn close_tunnel(&mut self, programs: &Programs) -> Result<()> {
        self.detach_from_underlays(None)?;
        for name in [&self.vxlan, &self.tap] {
            if let Some(link) = self.netlink.find_link(name)?.filter(|link| link.is_up) {
                self.netlink.delete_link(link.index)?;
            }
        }
        let vxlan = self.vxlan_index()?;
        self.attach(programs, vxlan, Hook::Vxlan)
    }

    /// Attaches the program of the host's interface, and returns its index if it exists.
    pub(super) fn open_host(&mut self, programs: &Programs) -> Result<Option<u32>> {
        let Some(Link { index, .. }) = self.find_host()? else { return Ok(None) };
        let hook = Hook::Host;
        if self.netlink.attached_egress_program(index, self.filter)? != Some(programs.id(hook)) {
            self.netlink.attach_egress_program(
                index,
                self.filter,
                hook.name(),
                programs.fd(hook)?,
            )?;
        }
        Ok(Some(index))
    }

    fn find_host(&mut self) -> Result<Option<Link>, LinkError> {
        self.host.as_ref().map_or(Ok(None), |name| self.netlink.find_link(name))
    }

    /// Takes the steps that a host may refuse, so that the daemon can still choose userspace. The
    /// programs drop all tunnel packets until they are configured.
    pub(super) fn try_out(&mut self, programs: &Programs) -> Result<()> {
        let (one, other) = (format!("{}a", self.tap), format!("{}b", self.tap));
        if !self.has_link(&one)? {
            self.netlink.create_veth(&one, &other, None)?;
        }
        let index = self.netlink.link(&one)?.index;
        self.netlink.delete_link(index)?;
        let vxlan = self.vxlan_index()?;
        self.open_device(programs, self.vxlan.clone(), vxlan, Hook::Vxlan)?;
        self.bind_port(vxlan)
    }

    fn vxlan_index(&mut self) -> Result<u32, LinkError> {
        if self.netlink.find_link(&self.vxlan)?.is_none() {
            self.netlink.create_external_vxlan(&self.vxlan, self.port)?;
        }
        Ok(self.netlink.link(&self.vxlan)?.index)
    }

    /// Returns the indexes of the vxlan device and the existing TAP, and the underlay interface.
    pub(super) fn find(&mut self, underlay: &str) -> Result<(u32, u32, Link)> {
        Ok((self.vxlan_index()?, self.netlink.link(&self.tap)?.index, self.netlink.link(underlay)?))
    }

    /// Attaches the tunnel's programs and binds the UDP port.
    pub(super) fn open_tunnel(&mut self, programs: &Programs, vxlan: u32, tap: u32) -> Result<()> {
        self.open_device(programs, self.tap.clone(), tap, Hook::Send)?;
        self.open_device(programs, self.vxlan.clone(), vxlan, Hook::Vxlan)?;
        self.netlink.set_queue_len(tap, QUEUE_LEN)?;
        self.netlink.set_up(tap)?;
        self.bind_port(vxlan)
    }

    fn open_device(
        &mut self,
        programs: &Programs,
        name: String,
        index: u32,
        hook: Hook,
    ) -> Result<()> {
        keep_host_off(&name)?;
        self.netlink.set_no_arp(index)?;
        self.netlink.set_mtu(index, MTU)?;
        self.attach_own(programs, name, index, hook)
    }

    fn bind_port(&mut self, vxlan: u32) -> Result<()> {
        self.netlink.set_up(vxlan).map_err(|error| {
            anyhow!(
                "cannot receive VXLAN on UDP port {}: {error}. If another program or vxlan device has the \
                 port, find it with `ss -ulnp` or `ip -d link show type vxlan` and remove it, or set \
                 another `vxlan_port` on this node",
                self.port
            )
        })
    }

    /// Moves the underlay's program to `underlay`, or removes it.
    pub(super) fn open_underlay(
        &mut self,
        programs: &mut Programs,
        underlay: Option<&Link>,
        attachment: Attachment,
    ) -> Result<()> {
        let is_filter = attachment != Attachment::WhileRunning || !has_tcx();
        self.underlay_link = None;
        self.has_underlay_filter = is_filter && underlay.is_some();
        self.own.retain(|_, device| device.hook != Hook::Underlay);
        self.detach_from_underlays(underlay.filter(|_| is_filter).map(|link| link.index))?;
        let Some(Link { name, index, .. }) = underlay else { return Ok(()) };
        if attachment == Attachment::First {
            self.attach_own(programs, name.clone(), *index, Hook::Underlay)
        } else if is_filter {
            self.attach(programs, *index, Hook::Underlay)
        } else {
            self.underlay_link =
                Some(tcx::attach(programs, Hook::Underlay, name, LinkOrder::last())?);
            Ok(())
        }
    }

    fn attach_own(
        &mut self,
        programs: &Programs,
        name: String,
        index: u32,
        hook: Hook,
    ) -> Result<()> {
        self.own.retain(|known, device| *known == index || device.name != name);
        self.own.entry(index).or_insert(OwnDevice { name, hook, link: None });
        self.attach(programs, index, hook)
    }

    fn attach(&mut self, programs: &Programs, index: u32, hook: Hook) -> Result<()> {
        Ok(self.netlink.attach_program(index, self.filter, hook.name(), programs.fd(hook)?)?)
    }

    fn detach_from_underlays(&mut self, except: Option<u32>) -> Result<()> {
        let own = [Pair::VETH_PREFIX, Pair::TAP_PREFIX, &self.stem, &self.tap];
        for link in self.netlink.links()? {
            if Some(link.index) != except && !own.iter().any(|name| link.name.starts_with(name)) {
                self.netlink.detach_program(link.index, self.filter)?;
            }
        }
        Ok(())
    }

    /// Describes how the tunnel differs from the result of [`Devices::open_tunnel`].
    pub(super) fn tunnel_drift(
        &mut self,
        programs: &Programs,
        underlay: Option<&str>,
    ) -> Result<Option<String>> {
        for (name, hook) in [(self.vxlan.clone(), Hook::Vxlan), (self.tap.clone(), Hook::Send)] {
            if let Some(difference) = self.difference(programs, &name, hook)? {
                return Ok(Some(difference.to_string()));
            }
        }
        let Some(link) = underlay.map(|name| self.netlink.find_link(name)).transpose()?.flatten()
        else {
            return Ok(None);
        };
        let is_attached = match self.underlay_link {
            Some(_) => tcx::attached(&link.name)?
                .iter()
                .any(|program| program.id == programs.id(Hook::Underlay)),
            None => self.has_program(programs, link.index, Hook::Underlay)?,
        };
        Ok((!is_attached).then(|| format!("the eBPF filter of {} was removed", link.name)))
    }

    fn has_program(
        &mut self,
        programs: &Programs,
        index: u32,
        hook: Hook,
    ) -> Result<bool, LinkError> {
        Ok(self.netlink.attached_program(index, self.filter)? == Some(programs.id(hook)))
    }

    fn difference(
        &mut self,
        programs: &Programs,
        name: &str,
        hook: Hook,
    ) -> Result<Option<Difference>, LinkError> {
        let (expected, found) = match self.netlink.find_link(name)? {
            None => ("present", "none"),
            Some(link) if !link.is_up => ("up", "down"),
            Some(link) if !self.has_program(programs, link.index, hook)? => {
                ("an eBPF filter", "none")
            }
            Some(_) if !is_host_off(name) => ("rp_filter=1 and IPv6 disabled", "other sysctls"),
            Some(_) => return Ok(None),
        };
        let what = format!("the host's interface {name}");
        Ok(Some(Difference { what, expected: expected.into(), found: found.into() }))
    }

    /// Creates a pod's veth pair, if it is missing, for its existing TAP.
    pub(super) fn prepare_pod(
        &mut self,
        pair: &Pair,
        netns: &Path,
        ifname: &str,
    ) -> Result<Wiring> {
        let (veth, tap) = pair.prepare_bare(&mut self.netlink, netns, ifname)?;
        Ok(Wiring { veth, tap })
    }

    pub(super) fn open_pod(
        &mut self,
        programs: &Programs,
        pair: &Pair,
        wiring: Wiring,
    ) -> Result<()> {
        let devices =
            [(wiring.tap, &pair.tap, Hook::Deliver), (wiring.veth, &pair.veth, Hook::Pod)];
        for (index, name, hook) in devices {
            self.attach_own(programs, name.clone(), index, hook)?;
            self.netlink.set_up(index)?;
        }
        Ok(())
    }

    pub(super) fn close_pod(&mut self, wiring: Wiring) {
        self.own.remove(&wiring.veth);
        self.own.remove(&wiring.tap);
    }

    /// Describes a tc filter or tcx program of another program on the ingress of a device.
    pub(super) fn foreign_program(&mut self, name: &str) -> Result<Option<String>> {
        let Some(link) = self.netlink.find_link(name)? else { return Ok(None) };
        if let Some(found) = tcx::attached(name)?.iter().find(|program| !program.is_wefts()) {
            return Ok(Some(format!("the tcx program {}", found.name)));
        }
        let priority = self.netlink.first_foreign_filter(link.index)?;
        Ok(priority.map(|priority| format!("a tc filter with priority {priority}")))
    }

    /// Puts the programs first on Weft's own devices. Classic filters are read only if they
    /// `may_have_changed`; the kernel announces no change of tcx programs.
    pub(super) fn stay_first(
        &mut self,
        programs: &mut Programs,
        may_have_changed: bool,
    ) -> Result<()> {
        let mut result = Ok(());
        for (index, device) in &mut self.own {
            let moved = device.move_first(&mut self.netlink, *index, programs, may_have_changed);
            // A deleted device is repaired elsewhere.
            if moved.is_err() && self.netlink.find_link(&device.name)?.is_some() {
                result = moved;
            }
        }
        result
    }

    /// Returns the differences from the result of [`Devices::open_pod`].
    pub(super) fn check_pod(
        &mut self,
        programs: &Programs,
        pair: &Pair,
    ) -> Result<Vec<Difference>, LinkError> {
        let (veth, tap) = (
            self.difference(programs, &pair.veth, Hook::Pod)?,
            self.difference(programs, &pair.tap, Hook::Deliver)?,
        );
        Ok(veth.into_iter().chain(tap).collect())
    }

    pub(super) fn has_link(&mut self, name: &str) -> Result<bool, LinkError> {
        Ok(self.netlink.find_link(name)?.is_some())
    }

    /// Returns the total of the packets that the tunnel's devices have dropped.
    pub(super) fn lost_packets(&mut self) -> Result<u64> {
        let (vxlan, tap) =
            (self.netlink.lost_packets(&self.vxlan)?, self.netlink.tx_dropped(&self.tap)?);
        Ok(vxlan.unwrap_or(0) + tap.unwrap_or(0))
    }
}

impl OwnDevice {
    fn move_first(
        &mut self,
        netlink: &mut Netlink,
        index: u32,
        programs: &mut Programs,
        reads_filters: bool,
    ) -> Result<()> {
        let name = &self.name;
        let own = programs.id(self.hook);
        // The programs of other networks on the same underlay leave this network's packets alone.
        let is_shared = self.hook == Hook::Underlay;
        let attached = tcx::attached(name)?;
        let first =
            attached.iter().find(|program| program.id == own || !(is_shared && program.is_wefts()));
        let is_behind = match first {
            Some(first) => first.id != own,
            None => reads_filters && netlink.first_foreign_filter(index)?.is_some(),
        };
        if is_behind {
            ensure!(
                has_tcx(),
                "{name} has a tc filter of another program, which may keep packets from Weft's. \
                 Remove it, or use Linux 6.6 or later"
            );
            // A program can be attached only once.
            if is_shared {
                self.link = None;
                self.link = Some(tcx::attach(programs, self.hook, name, LinkOrder::first())?);
            } else {
                if attached.iter().any(|program| program.id == own) {
                    tcx::detach_lasting(name, index, None)?;
                }
                tcx::attach_lasting(programs.fd(self.hook)?, name, index)?;
                tcx::detach_lasting(name, index, Some(own))?;
            }
        }
        Ok(())
    }
}

/// Removes a network's programs and tunnel devices, which frees its UDP port. `pairs` are the pods
/// that may have programs.
pub fn remove(config: &NodeConfig, pairs: impl IntoIterator<Item = Pair>) -> Result<()> {
    let mut devices = Devices::new(config)?;
    for name in pairs.into_iter().flat_map(|pair| [pair.veth, pair.tap]) {
        if let Some(link) = devices.netlink.find_link(&name)? {
            devices.netlink.detach_program(link.index, devices.filter)?;
            tcx::detach_lasting(&name, link.index, None)?;
        }
    }
    if let Some(host) = devices.find_host()? {
        devices.netlink.detach_egress_program(host.index, devices.filter)?;
    }
    let mut links = devices.netlink.links()?;
    links.retain(|link| link.name.starts_with(&devices.stem) || link.name == devices.tap);
    if !links.is_empty() {
        devices.detach_from_underlays(None)?;
    }
    let delete =
        |link: &Link| devices.netlink.delete_link(link.index).with_context(|| link.name.clone());
    links.iter().try_for_each(delete)
}
