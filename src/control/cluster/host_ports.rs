//! Host ports as entries of the Service table.

use super::ClusterView;
use crate::compile::host_ports::{HostPort, HostPortError, Owner};
use crate::control::context::Context;

impl ClusterView {
    /// Replaces the host ports of `owner`, unless one of `ports` is taken.
    pub(in crate::control) fn set_host_ports(
        &mut self,
        cx: &mut Context,
        owner: &Owner,
        ports: Vec<HostPort>,
    ) -> Result<(), HostPortError> {
        let table = self.service_tables.set_host_ports(&self.shared.read(), owner, ports)?;
        self.set_services(cx, table);
        Ok(())
    }

    /// Replaces the host ports of `owner`. Conflicting ports are recorded but not served.
    pub(in crate::control) fn restore_host_ports(
        &mut self,
        cx: &mut Context,
        owner: &Owner,
        ports: Vec<HostPort>,
    ) {
        let table = self.service_tables.restore_host_ports(&self.shared.read(), owner, ports);
        self.set_services(cx, table);
    }
}
