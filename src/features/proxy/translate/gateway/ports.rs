//! The proxy's own port for each port of a Gateway, and whether clients can reach it.

use std::collections::{BTreeMap, BTreeSet};

use objects::cluster::gateway::{Address, ListenerProtocol};
use objects::cluster::{ClusterState, ObjectName};

use super::parents::Gateway;
use super::status::Problem;
use crate::routing::listener::Gateways;
use crate::routing::port::{GatewayPort, Port};
use crate::routing::table::host_key;
use crate::translate::objects::GatewayObjects;
use crate::translate::options::Binding;

pub(super) const UNAVAILABLE: &str = "PortUnavailable";
pub(super) const PENDING: &str = "Pending";

const NO_PROXY: &str = "the Gateway's Service has no ready proxy on a node without the label \
    node.kubernetes.io/exclude-from-external-load-balancers";

/// Builds the Gateways' part of the table.
pub(super) struct Layout<'a> {
    pub(super) binding: Binding,
    pub(super) objects: &'a GatewayObjects,
    pub(super) state: &'a ClusterState,
    /// Whether another Service has a port that a Gateway wants.
    pub(super) has_rival: bool,
    pub(super) table: Gateways,
    /// The ports that the proxy must open, apart from those for Ingresses.
    pub(super) wanted: BTreeSet<Port>,
}

/// How clients reach a Gateway.
#[derive(Debug, Default)]
pub(super) struct Reach {
    pub(super) addresses: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// The ports that its Service must have.
    pub(super) service_ports: BTreeSet<Port>,
    pub(super) address_problem: Option<Problem>,
    pub(super) ports: BTreeMap<Port, Result<(), Problem>>,
}

impl Layout<'_> {
    /// Adds a Gateway. It loses any port that an earlier one has.
    pub(super) fn add(&mut self, gateway: &Gateway) -> Reach {
        let mut reach = Reach::default();
        if gateway.rejection.is_some() {
            return reach;
        }
        for slot in gateway.parents.iter().flat_map(|parent| &parent.slots) {
            let Some(listener) = &slot.listener else { continue };
            let at = GatewayPort { gateway: gateway.id().clone(), port: slot.port() };
            if self.binding == Binding::Offline
                && !reach.ports.contains_key(&at.port)
                && self.table.listeners.keys().any(|other| other.port == at.port)
            {
                reach.warnings.push(format!(
                    "an older Gateway has {} too, which works only on Kubernetes",
                    at.port
                ));
            }
            let bound = reach
                .ports
                .entry(at.port)
                .or_insert_with(|| self.bind(&at, listener.settings.protocol));
            if !bound.as_ref().is_err_and(|problem| problem.reason == UNAVAILABLE) {
                self.table
                    .listeners
                    .entry(at)
                    .or_default()
                    .insert(host_key(&slot.spec.hostname).into(), listener.clone());
            }
        }
        if self.binding == Binding::Services {
            let is_free = |port: &Port| self.rival(gateway.id(), *port).is_none();
            reach.service_ports = reach.ports.keys().copied().filter(is_free).collect();
            self.has_rival |= reach.service_ports.len() < reach.ports.len();
            let exposure = self.objects.exposures.get(gateway.id());
            reach.addresses =
                exposure.map(|exposure| exposure.addresses.clone()).unwrap_or_default();
            reach.address_problem = address_problem(gateway, &reach.addresses);
        }
        reach
    }

    fn bind(&mut self, at: &GatewayPort, protocol: ListenerProtocol) -> Result<(), Problem> {
        match self.binding {
            Binding::Offline => {
                // This yields the warnings about hosts that Ingresses would take on a node.
                if [80, 443].map(Port::tcp).contains(&at.port) {
                    self.table.local.entry(at.port).or_insert_with(|| at.clone());
                }
                Ok(())
            }
            Binding::Node { http, https }
                if !at.port.is_udp && [http, https].contains(&Some(at.port.number)) =>
            {
                let (flag, fits) = match http == Some(at.port.number) {
                    true => ("--http", protocol == ListenerProtocol::Http),
                    false => ("--https", protocol.is_tls()),
                };
                if !fits {
                    return Err(Problem::new(
                        UNAVAILABLE,
                        format!("Ingresses use {} for another protocol; see {flag}", at.port),
                    ));
                }
                self.claim(at.port, at)
            }
            Binding::Node { .. } => self.open(at.port, at),
            Binding::Services => {
                if let Some(rival) = self.rival(&at.gateway, at.port) {
                    return Err(Problem::new(
                        UNAVAILABLE,
                        format!("Service {rival} has {} on the same address", at.port),
                    ));
                }
                let exposure = self.objects.exposures.get(&at.gateway);
                let target = exposure.and_then(|exposure| exposure.targets.get(&at.port));
                let target = target.ok_or_else(|| {
                    Problem::new(PENDING, "the Gateway's Service does not have the port yet")
                })?;
                self.open(Port { number: target.number, ..at.port }, at)?;
                target.is_ready.then_some(()).ok_or_else(|| Problem::new(PENDING, NO_PROXY))
            }
        }
    }

    /// Returns the Service that already has a port on an address that the Gateway shares.
    fn rival(&self, gateway: &ObjectName, port: Port) -> Option<&ObjectName> {
        let own =
            self.objects.exposures.get(gateway).filter(|own| !own.targets.contains_key(&port))?;
        let mut services = self.state.services().map(|view| &view.service);
        let rival = services.find(|other| {
            other.load_balancer.ingress.iter().any(|ip| own.addresses.contains(&ip.to_string()))
                && other
                    .ports
                    .iter()
                    .any(|taken| (taken.port, taken.protocol) == (port.number, port.protocol()))
        });
        rival.map(|service| &service.id)
    }

    fn open(&mut self, local: Port, at: &GatewayPort) -> Result<(), Problem> {
        self.wanted.insert(local);
        match self.objects.unavailable.get(&local) {
            Some(why) => Err(Problem::new(UNAVAILABLE, format!("cannot listen on {local}: {why}"))),
            None => self.claim(local, at),
        }
    }

    fn claim(&mut self, local: Port, at: &GatewayPort) -> Result<(), Problem> {
        match self.table.local.entry(local).or_insert_with(|| at.clone()) {
            owner if owner == at => Ok(()),
            owner => Err(Problem::new(
                UNAVAILABLE,
                format!("Gateway {} has {local}; to share it, use a ListenerSet", owner.gateway),
            )),
        }
    }
}

fn address_problem(gateway: &Gateway, assigned: &[String]) -> Option<Problem> {
    for address in &gateway.spec.addresses {
        if let Address::Ip(ip) = address
            && !assigned.contains(&ip.to_string())
        {
            let message = format!(
                "the load balancer has not assigned {ip}; it must be free, in the pool, and the only address of its family"
            );
            return Some(Problem::new("AddressNotUsable", message));
        }
    }
    let message = "no load balancer has assigned an address; check that the pool (the Helm value loadBalancerPool) has a free one";
    assigned.is_empty().then(|| Problem::new("AddressNotAssigned", message))
}
