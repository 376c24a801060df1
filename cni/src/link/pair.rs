//! A pod whose interface is one end of a veth pair, for plugins that do their work on the other end.
//!
//! ```text
//!  pod  │ host
//!       │         ┌─▶ weftM… ─▶─┐
//! eth0 ═╪═ weftV… ┤   macvlan   ├ weftT… ═ the switch
//!       │  veth   └──────◀──────┘ TAP
//! ```
//!
//! The disciplines and filters of the host's end are those plugins'. The macvlan gets what they have let through, and
//! the switch has a TAP as with every pod (docs/decisions/0017-a-veth-pair-on-request.md).

use std::path::Path;

use super::sysctl::{is_host_off, keep_host_off};
use super::{Difference, LinkError, Netlink};
use crate::netns::Netns;

/// The MTU of the host's interfaces, in bytes: the most that a TAP takes. Only that of the pod's end counts.
const MTU: u32 = 65_521;

/// The names of the three interfaces that the host has for such a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pair {
    /// The host's end.
    pub veth: String,
    macvlan: String,
    /// What the switch opens.
    pub tap: String,
}

impl Pair {
    /// How the name of the host's end begins: with a capital, as none that people choose.
    pub const VETH_PREFIX: &str = "weftV";

    /// The names that go with `id`, which no other pair of the host may have.
    pub fn new(id: [u8; 5]) -> Self {
        let id = id.map(|byte| format!("{byte:02x}")).concat();
        Self {
            veth: format!("{}{id}", Self::VETH_PREFIX),
            macvlan: format!("weftM{id}"),
            tap: format!("weftT{id}"),
        }
    }

    /// Makes what is missing between the TAP, which has to exist, and the interface `ifname` in the namespace at
    /// `netns`. May be repeated.
    ///
    /// # Errors
    /// When the namespace is not there, or the kernel refuses something. What was made stays until [`Pair::remove`].
    pub fn connect(&self, netns: &Path, ifname: &str) -> Result<(), LinkError> {
        let mut netlink = Netlink::open()?;
        if netlink.find_link(&self.veth)?.is_none() {
            netlink.create_veth(&self.veth, ifname, Some(&Netns::open(netns)?))?;
        }
        let veth = prepare(&mut netlink, &self.veth)?;
        if netlink.find_link(&self.macvlan)?.is_none() {
            netlink.create_passthru(&self.macvlan, veth)?;
        }
        let macvlan = prepare(&mut netlink, &self.macvlan)?;
        let tap = prepare(&mut netlink, &self.tap)?;
        netlink.redirect(macvlan, tap)?;
        netlink.redirect(tap, veth)?;
        [tap, veth, macvlan].into_iter().try_for_each(|index| netlink.set_up(index))
    }

    /// What is not as [`Pair::connect`] has left it.
    ///
    /// # Errors
    /// When the kernel does not say.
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

    /// Whether somebody has deleted either end, which takes the macvlan with it.
    ///
    /// # Errors
    /// When the kernel does not say.
    pub fn is_gone(&self) -> Result<bool, LinkError> {
        Ok(Netlink::open()?.find_link(&self.macvlan)?.is_none())
    }

    /// Deletes all of it that is there. The macvlan and the pod's end go with the host's.
    ///
    /// # Errors
    /// When the kernel refuses.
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

/// Makes an interface a mere wire, and returns its index.
fn prepare(netlink: &mut Netlink, name: &str) -> Result<u32, LinkError> {
    let index = netlink.link(name)?.index;
    keep_host_off(name)?;
    netlink.set_no_arp(index)?;
    netlink.set_mtu(index, MTU)?;
    Ok(index)
}
