//! The operations of the Docker driver that attach or detach an endpoint.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Result;
use api::containers::Container;
use ipam::{Allocation, Attachment};

use super::docker::{Docker, DockerEndpoint, Joined};
use super::published::PortRequest;
use super::restarts::Candidates;
use crate::control::pods::AttachError;

/// What [`Endpoints`] needs of the node.
pub(in crate::control) trait EndpointHost {
    fn records(&mut self) -> Docker<'_>;

    /// Opens the switch port of an existing device.
    fn open(&mut self, held: &Allocation) -> Result<(), AttachError>;

    /// Closes a switch port and releases its addresses.
    fn close(&mut self, attachment: &Attachment) -> Result<(), AttachError>;

    /// Sets the routes of the interfaces that have entered their namespace.
    fn configure(&mut self);
}

pub(crate) struct Endpoints<'a> {
    pub(in crate::control) host: &'a mut dyn EndpointHost,
}

impl Endpoints<'_> {
    /// See [`Docker::offer_address`]. A stale endpoint may still hold the address.
    pub(crate) fn offer_address(
        &mut self,
        wanted: Option<IpAddr>,
        is_ipv4: bool,
        candidates: &Candidates,
    ) -> Result<IpAddr> {
        self.release_stale()?;
        self.host.records().offer_address(wanted, is_ipv4, candidates)
    }

    /// Creates a blocked endpoint on the Docker network `network`.
    pub(crate) fn create(
        &mut self,
        (network, endpoint): (&str, &str),
        addresses: (Vec<IpAddr>, Option<ipam::Mac>),
        ports: Vec<PortRequest>,
    ) -> Result<DockerEndpoint> {
        self.delete(endpoint)?;
        let held = self.host.records().allocate((network, endpoint), addresses, ports)?;
        let created = self.host.records().create_veth(&held);
        match created.and_then(|()| Ok(self.host.open(&held)?)) {
            Ok(()) => Ok(DockerEndpoint::of(&held)),
            Err(error) => self.delete(endpoint).and(Err(error)),
        }
    }

    /// Records an endpoint's namespace and container.
    pub(crate) fn join(
        &mut self,
        endpoint: &str,
        sandbox: PathBuf,
        container: Option<&Container>,
    ) -> Result<Joined> {
        let held = self.host.records().start_join(endpoint, sandbox)?;
        if let Some(container) = container {
            self.identify(endpoint, container)?;
        }
        self.host.records().finish_join(&held)
    }

    /// Applies a container's name, labels and aliases, and releases the endpoints of its earlier runs.
    pub(crate) fn identify(&mut self, endpoint: &str, container: &Container) -> Result<()> {
        let Some(held) = self.host.records().find(endpoint) else { return Ok(()) };
        if held.record.pod.is_none() {
            for earlier in self.host.records().of_earlier_runs(&held, container) {
                self.delete(&earlier)?;
            }
        }
        Ok(self.host.records().0.name(held, container)?)
    }

    /// Takes over an interface that Docker has moved into its container.
    pub(crate) fn place(&mut self, endpoint: &str) -> Result<()> {
        let placed = self.host.records().place(endpoint);
        self.host.configure();
        self.host.records().notify();
        placed
    }

    /// Releases an endpoint, if it exists. Another endpoint of its container inherits its ports.
    pub(crate) fn delete(&mut self, endpoint: &str) -> Result<()> {
        let Some(held) = self.host.records().start_delete(endpoint) else { return Ok(()) };
        self.host.close(&held.attachment)?;
        self.host.records().finish_delete(held)
    }

    /// Releases the endpoints that Docker has abandoned.
    pub(in crate::control) fn release_stale(&mut self) -> Result<()> {
        self.host.records().stale()?.iter().try_for_each(|endpoint| self.delete(endpoint))
    }
}
