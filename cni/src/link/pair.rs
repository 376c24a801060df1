//! Pod attachment through a veth pair, for chained plugins that configure the host end.
//!
//! ```text
//!  pod  │ host
//!       │         ┌─▶ weftM… ─▶─┐
//! eth0 ═╪═ weftV… ┤   macvlan   ├ weftT… ═ the switch
//!       │  veth   └──────◀──────┘ TAP
//! ```
//!
//! The qdiscs and filters on the host end belong to those plugins. The macvlan receives the frames
//! that they let through, and the switch uses a TAP as for any other pod
//! (docs/decisions/0017-a-veth-pair-on-request.md).

use std::path::Path;

use super::sysctl::{is_host_off, keep_host_off};
use super::{Difference, LinkError, Netlink};
use crate::netns::Netns;

/// MTU of the host-side interfaces: the maximum for a TAP. Only the pod end limits packet size.
const MTU: u32 = 65_521;

/// Names of the three host-side interfaces of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pair {
    /// The host's end.
    pub veth: String,
    macvlan: String,
    /// The TAP that the switch opens.
    pub tap: String,
}

impl Pair {
    /// Name prefix of the host end. The capital letter avoids clashes with user-chosen names.
    pub const VETH_PREFIX: &str = "weftV";

    /// Name prefix of the TAP.
    pub const TAP_PREFIX: &str = "weftT";

    /// Derives the names from `id`, which must be unique on the host.
    pub fn new(id: [u8; 5]) -> Self {
        let id = id.map(|byte| format!("{byte:02x}")).concat();
        Self {
            veth: format!("{}{id}", Self::VETH_PREFIX),
            macvlan: format!("weftM{id}"),
            tap: format!("{}{id}", Self::TAP_PREFIX),
        }
    }

    /// Connects the existing TAP to the interface `ifname` in the namespace at `netns`, creating
    /// any missing interfaces. Idempotent.
    ///
    /// # Errors
    /// Fails if the namespace does not exist or the kernel rejects a request. Interfaces created so
    /// far remain until [`Pair::remove`].
    pub fn connect(&self, netns: &Path, ifname: &str) -> Result<(), LinkError> {
        let mut netlink = Netlink::open()?;
        let veth = self.prepare_veth(&mut netlink, netns, ifname)?;
        if netlink.find_link(&self.macvlan)?.is_none() {
            netlink.create_passthru(&self.macvlan, veth)?;
        }
        let macvlan = prepare(&mut netlink, &self.macvlan)?;
        let tap = prepare(&mut netlink, &self.tap)?;
        netlink.redirect(macvlan, tap)?;
        netlink.redirect(tap, veth)?;
        [tap, veth, macvlan].into_iter().try_for_each(|index| netlink.set_up(index))
    }

    /// Like [`Pair::connect`], but leaves the host end and the TAP unconnected, for eBPF programs
    /// to redirect between them. Returns their indexes. The caller sets them up.
    ///
    /// # Errors
    /// As [`Pair::connect`].
    pub fn prepare_bare(
        &self,
        netlink: &mut Netlink,
        netns: &Path,
        ifname: &str,
    ) -> Result<(u32, u32), LinkError> {
        let veth = self.prepare_veth(netlink, netns, ifname)?;
        let tap = prepare(netlink, &self.tap)?;
        if let Some(macvlan) = netlink.find_link(&self.macvlan)? {
            netlink.delete_link(macvlan.index)?;
        }
        if netlink.is_redirected(tap)? {
            netlink.delete_ingress_qdisc(tap)?;
        }
        Ok((veth, tap))
    }

    fn prepare_veth(
        &self,
        netlink: &mut Netlink,
        netns: &Path,
        ifname: &str,
    ) -> Result<u32, LinkError> {
        if netlink.find_link(&self.veth)?.is_none() {
            netlink.create_veth(&self.veth, ifname, Some(&Netns::open(netns)?))?;
        }
        prepare(netlink, &self.veth)
    }

    /// Returns the differences from the state that [`Pair::connect`] sets up.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn check(&self) -> Result<Vec<Difference>, LinkError> {
        let mut netlink = Netlink::open()?;
        let mut differences = Vec::new();
        for name in [&self.veth, &self.macvlan, &self.tap] {
            let (expected, found) = match netlink.find_link(name)? {
                None => ("present", "none"),
                Some(link) if !link.is_up => ("up", "down"),
                Some(link) if *name != self.veth && !netlink.is_redirected(link.index)? => {
                    ("an ingress filter", "none")
                }
                Some(_) if !is_host_off(name) => ("rp_filter=1 and IPv6 disabled", "other sysctls"),
                Some(_) => continue,
            };
            let what = format!("the host's interface {name}");
            differences.push(Difference { what, expected: expected.into(), found: found.into() });
        }
        Ok(differences)
    }

    /// Returns whether either end was deleted, which also deletes the macvlan.
    ///
    /// # Errors
    /// Fails if the netlink query fails.
    pub fn is_gone(&self) -> Result<bool, LinkError> {
        Ok(Netlink::open()?.find_link(&self.macvlan)?.is_none())
    }

    /// Deletes the remaining interfaces. Deleting the host end also deletes the macvlan and the pod
    /// end.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn remove(&self) -> Result<(), LinkError> {
        let mut netlink = Netlink::open()?;
        for name in [&self.veth, &self.tap] {
            if let Some(link) = netlink.find_link(name)? {
                netlink.delete_link(link.index)?;
            }
        }
        Ok(())
    }
}

/// Configures an interface to pass frames only, and returns its index.
fn prepare(netlink: &mut Netlink, name: &str) -> Result<u32, LinkError> {
    let index = netlink.link(name)?.index;
    keep_host_off(name)?;
    netlink.set_no_arp(index)?;
    netlink.set_mtu(index, MTU)?;
    Ok(index)
}
