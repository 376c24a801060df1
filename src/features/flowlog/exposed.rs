//! The Service of a connection that the host has translated. The switch sees only its endpoint.

use std::collections::HashMap;
use std::net::IpAddr;

use vswitch::pipeline::metered::Metered;
use vswitch::service::{Family, Protocol, Service, ServiceTable};
use vswitch::tables::Tables;

/// The endpoints of NodePorts, host ports, external IPs and LoadBalancer IPs.
#[derive(Debug, Default)]
pub(crate) struct Exposed {
    /// That of the Service table that `names` is from.
    generation: Option<u64>,
    /// The first Service of each endpoint, by name.
    names: HashMap<(Protocol, (IpAddr, u16)), String>,
}

impl Exposed {
    /// Returns the Service that leads other machines to the connection's endpoint.
    pub(crate) fn service<'t>(
        &mut self,
        connection: &Metered,
        tables: &'t Tables,
    ) -> Option<&'t Service> {
        let protocol = connection.protocol.service().filter(|_| connection.is_forwarded(tables))?;
        let services = tables.services();
        if self.generation.replace(services.generation()) != Some(services.generation()) {
            self.read(services);
        }

        let name = self.names.get(&(protocol, connection.endpoint))?;
        services.service(name, Family::of(connection.endpoint.0))
    }

    fn read(&mut self, services: &ServiceTable) {
        let mut exposed = Vec::from_iter(services.services().filter(|it| it.is_exposed()));
        exposed.sort_by_key(|service| service.name());

        self.names.clear();
        for service in exposed.into_iter().map(Service::spec) {
            for endpoint in &service.endpoints {
                let key = (service.protocol, (endpoint.address, endpoint.port));
                self.names.entry(key).or_insert_with(|| service.name.clone());
            }
        }
    }
}
