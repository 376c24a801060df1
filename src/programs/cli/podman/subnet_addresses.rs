//! The address that the daemon gives a container in its network's subnet, which podman has to know for
//! `/etc/hosts`.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use cni::link::Netlink;
use ipnetwork::IpNetwork;

/// How long a container waits for it. In a full subnet, it starts without one.
const TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns the interface's address in those of the `subnets` that have the family of its `real` one.
pub(super) fn wait_for(
    netns: &Path,
    interface: &str,
    real: IpAddr,
    subnets: &[IpNetwork],
) -> Result<Option<IpNetwork>> {
    let subnets = Vec::from_iter(subnets.iter().filter(|it| it.is_ipv4() == real.is_ipv4()));
    if subnets.is_empty() {
        return Ok(None);
    }

    let mut netlink = Netlink::open_in(netns)?;
    let index = netlink.link(interface)?.index;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let mut all = netlink.addresses(Some(index))?.into_iter().map(|held| held.address);
        let found = all.find(|own| subnets.iter().any(|subnet| subnet.contains(own.ip())));
        if found.is_some() || Instant::now() >= deadline {
            return Ok(found);
        }

        #[expect(clippy::disallowed_methods, reason = "the interval between polls")]
        std::thread::sleep(POLL_INTERVAL);
    }
}
