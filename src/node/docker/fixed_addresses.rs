//! The fixed addresses of a Docker container whose interface does not have them yet.
//!
//! A server may bind such an address as its first step. Docker starts it without waiting for the daemon
//! before version 28, and before the Engine describes the container after a boot. The loopback interface
//! therefore has the address from the creation of the namespace until the container's interface has it.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::Result;
use cni::link::{ExistingInterface, LinkError, Netlink};
use cni::netns;
use share::tasks::run_blocking;

use super::sandbox::pause;
use crate::control::SharedControl;

const LOOPBACK_INDEX: u32 = 1;

#[derive(Debug, Clone)]
pub(super) struct FixedAddresses {
    pub(super) sandbox: PathBuf,
    pub(super) mac: ipam::Mac,
    pub(super) addresses: Vec<IpAddr>,
}

impl FixedAddresses {
    /// Holds them for as long as `endpoint` needs that. Returns once they exist, if the namespace does.
    pub(super) async fn hold(self, control: &SharedControl, endpoint: String) -> Result<()> {
        if self.addresses.is_empty() {
            return Ok(());
        }

        let endpoints = control.with(|control| control.docker().subscribe()).await?;
        let is_attached = move || endpoints.borrow().iter().any(|own| own.id == endpoint);
        let mut is_holding = self.poll(true).await;

        tokio::spawn(async move {
            let since = Instant::now();
            while is_holding {
                pause(since).await;
                is_holding = self.poll(is_attached()).await;
            }
        });
        Ok(())
    }

    /// Returns whether another call is needed.
    async fn poll(&self, is_attached: bool) -> bool {
        if !netns::is_netns(&self.sandbox) {
            return is_attached;
        }

        let own = self.clone();
        let updated = async { anyhow::Ok(run_blocking(move || own.update(is_attached)).await??) };
        updated.await.unwrap_or_else(|why| {
            // Before version 28, Docker disables IPv6 until it has moved the interface.
            tracing::debug!("cannot hold the fixed addresses {:?}: {why:#}", self.addresses);
            is_attached
        })
    }

    /// Returns whether the loopback interface still has to hold any.
    fn update(&self, is_attached: bool) -> Result<bool, LinkError> {
        let interface = ExistingInterface::find(&self.sandbox, self.mac.0)?;
        let assigned = interface.map_or(Ok(Vec::new()), |mut interface| interface.addresses())?;
        let is_held = |address: &IpAddr| is_attached && !assigned.contains(address);

        let mut netlink = Netlink::open_in(&self.sandbox)?;
        for address in &self.addresses {
            if is_held(address) {
                netlink.add_address(LOOPBACK_INDEX, (*address).into())?;
            } else {
                netlink.delete_address(LOOPBACK_INDEX, (*address).into())?;
            }
        }
        Ok(self.addresses.iter().any(is_held))
    }
}
