//! The device that has the cluster DNS address for as long as the daemon runs.
//!
//! When the daemon ends, the kernel deletes the device. The host's queries then take the route to the switch,
//! where the fast path sends them to another node, as it does the pods' queries.

use std::fmt;
use std::net::IpAddr;

use cni::link::{self, Difference, HostInterface, Netlink};
use vswitch::device::tap::Tap;
use vswitch::mac::Mac;
use vswitch::port::{PortIx, Source};

use super::HostError;

/// The device's name.
pub const NAME: &str = "weftD";

/// No packet passes the device, but IPv6 needs this much.
const MTU: u32 = 1280;

/// Dropping this deletes the device.
#[derive(Default)]
pub(super) struct DnsDevice {
    /// Keeps the device open.
    source: Option<Box<dyn Source>>,
}

impl fmt::Debug for DnsDevice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DnsDevice").finish_non_exhaustive()
    }
}

impl DnsDevice {
    /// Makes the device exist with these `addresses`. Returns the first difference that it had.
    pub(super) fn set(
        &mut self,
        netlink: &mut Netlink,
        addresses: &[IpAddr],
    ) -> Result<Option<Difference>, HostError> {
        if self.source.is_none() || netlink.find_link(NAME)?.is_none() {
            self.source = None;
            let tap = Tap::open(NAME)?;
            self.source = Some(Box::new(tap.source(PortIx::HOST)));
            tap.delete().map_err(|cause| HostError::Transient { name: NAME, cause })?;
        }

        let wanted = HostInterface {
            mac: Mac::HOST.0,
            mtu: MTU,
            addresses: addresses.to_vec(),
            ranges: Vec::new(),
            ways: Vec::new(),
            routers: Vec::new(),
        };
        let difference = link::check_host(netlink, NAME, &wanted, &[])?.into_iter().next();
        if difference.is_some() {
            link::configure_host(None, NAME, &wanted)?;
        }
        Ok(difference)
    }
}
