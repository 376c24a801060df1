//! The frames between a container and its [gateway](crate::tables::NextHop).
//!
//! They pass unchanged, as on a bridge. Policies take them for traffic between the two containers, so a
//! client reaches no port behind its gateway that it may not reach at the gateway itself.

use std::net::IpAddr;

use super::routing::Next;
use super::sender::{Sender, is_martian, is_of_pods};
use super::{Round, Switch};
use crate::flows::Tuple;
use crate::frame::Frame;
use crate::pipeline::policy;
use crate::port::PortIx;
use crate::tables::{PortEntry, Route};
use crate::verdict::{Egress, Reason};
use crate::wire::{ETHERNET_LEN, Headers, Ip, Network};

impl Switch {
    /// Forwards a frame that is addressed to its sender's gateway. Any other is dropped for `reason`.
    #[cold]
    #[inline(never)]
    pub(super) fn send_to_gateway(
        &self,
        round: &Round<'_, '_>,
        frame: &mut Frame,
        sender: Sender<'_>,
        headers: &Headers,
        reason: Reason,
    ) -> Result<Egress, Reason> {
        let tables = round.context.tables;
        let (Reason::NotForRouter, Sender::Port(client), Network::Ip(ip)) =
            (reason, sender, &headers.network)
        else {
            return Err(reason);
        };
        let gateway = tables.gateway_of(client, headers.destination).ok_or(reason)?;
        if !client.addresses.contains(&ip.source) {
            return Err(Reason::Spoofed);
        }

        let destination = tables.port(gateway).and_then(|entry| address_for(entry, ip));
        let between = Ip { destination: destination.ok_or(reason)?, ..*ip };
        self.bridge(round, frame, sender, gateway, &between)
    }

    /// Forwards what a gateway passes on to its client. Any other packet is dropped for `reason`.
    #[cold]
    #[inline(never)]
    pub(super) fn send_to_client(
        &self,
        round: &Round<'_, '_>,
        frame: &mut Frame,
        sender: Sender<'_>,
        ip: &Ip,
        reason: Reason,
    ) -> Result<Egress, Reason> {
        let tables = round.context.tables;
        let (Sender::Port(gateway), Route::Port(client)) = (sender, tables.route(ip.destination))
        else {
            return Err(reason);
        };
        let is_external = !is_of_pods(tables, ip.source) && !is_martian(tables, ip.source);
        if !is_external || !tables.has_next_hop(client, gateway) {
            return Err(reason);
        }

        let between = Ip { source: address_for(gateway, ip).ok_or(reason)?, ..*ip };
        self.bridge(round, frame, sender, client, &between)
    }

    /// Addresses a frame to `port`, if the policies allow a packet with the header `between`.
    fn bridge(
        &self,
        round: &Round<'_, '_>,
        frame: &mut Frame,
        sender: Sender<'_>,
        port: PortIx,
        between: &Ip,
    ) -> Result<Egress, Reason> {
        let egress = Egress::Port(port);
        let next = Next::find(round.context.tables, egress)?;
        frame.set_len(ETHERNET_LEN + between.len);

        let gate = sender.gate().and(next.gate);
        if !gate.is_open() {
            let hit = Tuple::of(between).and_then(|tuple| self.flows.find(&tuple, round.ticks));
            let packet = policy::Packet { frame, ip: between, translated: None, hit: hit.as_ref() };
            self.pass(round, gate, &packet)?;
        }

        next.address(frame.data_mut());
        Ok(egress)
    }
}

/// Returns the port's address in the family of `ip`.
fn address_for(port: &PortEntry, ip: &Ip) -> Option<IpAddr> {
    port.addresses.iter().copied().find(|own| own.is_ipv4() == ip.source.is_ipv4())
}
