//! What the tables say about a connection in the flow log.

use std::net::IpAddr;
use std::time::Instant;

use super::policy::{Ends, Stage};
use crate::flows::{FlowProtocol, FlowTable};
use crate::policy::{Direction, PolicyVerdict};
use crate::service::{Family, Service};
use crate::tables::{Route, Tables};

/// A connection without its source port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Metered {
    /// The source before SNAT.
    pub client: IpAddr,
    /// The destination before DNAT.
    pub frontend: (IpAddr, u16),
    /// The destination after DNAT.
    pub endpoint: (IpAddr, u16),
    /// The protocol.
    pub protocol: FlowProtocol,
    /// Whether the client's packets come from another node.
    pub is_from_tunnel: bool,
    /// The policies that drop them here, if any.
    pub denied: Option<Direction>,
    /// Whether its Service has no endpoint for it. `endpoint` then repeats `frontend`.
    pub lacks_endpoint: bool,
}

impl Metered {
    /// Whether this node is the first one in the cluster that sees both the client and the endpoint.
    pub fn begins_here(&self, tables: &Tables) -> bool {
        if tables.is_linked(self.client) {
            // The replies may take another gateway.
            return self.ends_here(tables);
        }
        !self.is_from_tunnel || self.is_for_service() || tables.is_on_foreign_node(self.client)
    }

    /// Whether no other node of the cluster gets its packets next.
    pub fn ends_here(&self, tables: &Tables) -> bool {
        !matches!(tables.route(self.endpoint.0), Route::Node(_))
    }

    /// Whether it is between this node and one of its pods.
    pub fn is_with_own_node(&self, tables: &Tables) -> bool {
        let is_own =
            |node, pod| tables.is_own(node) && !matches!(tables.route(pod), Route::Node(_));
        is_own(self.client, self.endpoint.0) || is_own(self.endpoint.0, self.client)
    }

    /// Whether it goes to this node's DNS server.
    pub fn is_for_dns(&self, tables: &Tables) -> bool {
        tables.services().answered().contains(&self.endpoint.0)
    }

    fn is_for_service(&self) -> bool {
        self.lacks_endpoint || self.frontend != self.endpoint
    }

    /// Returns the Service that the client has addressed.
    pub fn service<'t>(&self, tables: &'t Tables) -> Option<&'t Service> {
        let protocol = self.protocol.service().filter(|_| self.is_for_service())?;
        let services = tables.services();
        let (address, port) = self.frontend;
        let by_address = services.frontend(address, port, protocol).map(|(service, _)| service);
        by_address.or_else(|| services.node_port(Family::of(address), port, protocol))
    }

    /// Whether it is another machine's that the host has forwarded, as after the DNAT of a frontend.
    pub fn is_forwarded(&self, tables: &Tables) -> bool {
        let is_external =
            tables.route(self.client) == Route::Outside && !tables.is_own(self.client);
        !self.is_from_tunnel
            && !self.is_for_service()
            && (is_external || tables.is_other_host(self.client))
    }

    /// Evaluates the rules of both ends, whichever node enforces them. Nothing is counted.
    pub fn evaluate<'t>(
        &self,
        tables: &'t Tables,
        flows: &'t FlowTable,
        now: Instant,
    ) -> PolicyVerdict<'t> {
        let Self { client: from, endpoint: (to, port), protocol, .. } = *self;
        let frontend = (self.frontend.0 != to).then(|| self.frontend.into());
        let ends = Ends {
            from,
            to,
            protocol,
            port,
            frontend,
            is_translated: false,
            is_masqueraded: false,
        };
        let stage = Stage { tables, flows, now: flows.ticks(now) };
        stage.both_sides(&ends, self.is_with_own_node(tables), self.denied.is_none())
    }
}
