//! Clients that send numbered probes, and servers that report their arrival and echo them.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use model::judge::{Outcome, ProbeId};
use model::objects::Protocol;
use model::route::{Host, Route, Transport};
use model_drivers::addresses::{PORT, external, host_port};

use crate::link;
use crate::network::{Delivery, family};
use crate::packet::{Kind, PAYLOAD_LEN, Packet, Segment, Tuple};
use crate::simulation::Simulation;

/// The source ports are those of Linux, and no server listens among them.
const FIRST_PORT: u16 = 32_768;
const PORTS: u16 = 28_000;

#[derive(Debug, Default)]
pub(crate) struct Sockets {
    /// One for each route, in the order of the routes.
    pub(crate) clients: Vec<Client>,
    /// The TCP connections that each server has accepted.
    accepted: BTreeSet<(Host, Tuple)>,
    /// The addresses of the open sockets.
    bound: BTreeSet<SocketAddr>,
    port_count: u16,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Client {
    route: Route,
    destination: SocketAddr,
    /// The address of its open socket.
    source: Option<SocketAddr>,
    /// The next sequence number in both directions, because a server echoes each probe.
    sequence: u32,
    /// The probe that TCP retransmits.
    pending: Option<ProbeId>,
}

impl Simulation {
    /// Adds and removes clients, so that each route has one.
    pub(crate) fn follow_routes(&mut self) {
        let mut before = std::mem::take(&mut self.sockets.clients).into_iter().peekable();
        for &route in self.judge.routes() {
            let Some(destination) = self.addresses.destination(route) else { continue };
            while before.next_if(|client| client.route < route).is_some() {}

            let known = before.next_if(|it| it.route == route && it.destination == destination);
            let fresh = Client { route, destination, source: None, sequence: 0, pending: None };
            self.sockets.clients.push(known.unwrap_or(fresh));
        }
    }

    /// Closes the sockets of a node's own processes.
    pub(crate) fn close_sockets(&mut self, host: Host) {
        self.sockets.accepted.retain(|(server, _)| *server != host);
    }

    pub(crate) fn probe(&mut self, index: usize) {
        let mut client = self.sockets.clients[index];
        let route = client.route;
        let Some(id) = client.pending.or_else(|| self.judge.send(route)) else { return };

        let is_tcp = route.transport.protocol() == Protocol::Tcp;
        let outcome = match is_tcp {
            true => self.exchange_on_stream(route, &mut client, id),
            false => self.exchange_datagrams(route, &mut client, id),
        };

        let keeps_stream = self.judge.finish(id, &outcome);
        client.pending = (keeps_stream && outcome == Outcome::Silent).then_some(id);
        if !keeps_stream && route.transport != Transport::OpenUdp {
            self.close(route, &mut client, &outcome);
        }
        self.sockets.bound.extend(client.source);
        self.sockets.clients[index] = client;
    }

    fn exchange_datagrams(&mut self, route: Route, client: &mut Client, id: ProbeId) -> Outcome {
        let from = client.source.unwrap_or_else(|| self.bind(route, client.destination, None));
        client.source = Some(from);

        let request = Packet { from, to: client.destination, segment: None, probe: Some(id) };
        self.round_trip(route.client, request).map_or(Outcome::Silent, |_| Outcome::Answered)
    }

    fn exchange_on_stream(&mut self, route: Route, client: &mut Client, id: ProbeId) -> Outcome {
        let to = client.destination;
        if client.source.is_none() {
            let segment = Some(Segment { kind: Kind::Syn, sequence: 0, acknowledged: 0 });
            let from = self.bind(route, to, segment);
            let outcome = self.exchange_segments(route, Packet { from, to, segment, probe: None });
            if outcome != Outcome::Answered {
                return outcome;
            }
            client.source = Some(from);
            client.sequence = 1;
        }

        let outcome = self.exchange_segments(route, client.segment(Kind::Ack, Some(id)));
        if outcome == Outcome::Answered {
            client.sequence += PAYLOAD_LEN;
        }
        outcome
    }

    fn exchange_segments(&mut self, route: Route, request: Packet) -> Outcome {
        match self.round_trip(route.client, request).and_then(|reply| reply.segment) {
            Some(Segment { kind: Kind::Reset, .. }) => Outcome::Failed("it was reset".to_owned()),
            Some(_) => Outcome::Answered,
            None => Outcome::Silent,
        }
    }

    /// Closes the client's socket. A reset ends its TCP connection.
    fn close(&mut self, route: Route, client: &mut Client, outcome: &Outcome) {
        let is_connected = route.transport.protocol() == Protocol::Tcp
            && client.source.is_some()
            && !matches!(outcome, Outcome::Failed(_));
        if is_connected {
            self.round_trip(route.client, client.segment(Kind::Reset, None));
        }
        if let Some(source) = client.source.take() {
            self.sockets.bound.remove(&source);
        }
    }

    fn bind(&mut self, route: Route, to: SocketAddr, segment: Option<Segment>) -> SocketAddr {
        let address = match route.client {
            Host::Pod(pod) => self.addresses.of_pod(pod, family(to.ip())).unwrap(),
            Host::Node(node) => self.machines[&node].kernel.source_for(&Packet {
                from: to,
                to,
                segment,
                probe: None,
            }),
            Host::External => external(family(to.ip())),
            Host::LinkedPod => link::POD,
        };

        loop {
            self.sockets.port_count = (self.sockets.port_count + 1) % PORTS;
            let source = SocketAddr::new(address, FIRST_PORT + self.sockets.port_count);
            if !self.sockets.bound.contains(&source) {
                return source;
            }
        }
    }

    /// Sends a request, and returns the reply that reaches its socket.
    fn round_trip(&mut self, client: Host, request: Packet) -> Option<Packet> {
        let is_reply = |delivery: &Delivery| {
            let packet = delivery.packet;
            delivery.host == client && packet.from == request.to && packet.to == request.from
        };

        let mut delivery = self.transmit(client, request)?;
        if !is_reply(&delivery) {
            let reply = self.serve(delivery)?;
            delivery = self.transmit(delivery.host, reply)?;
        }
        is_reply(&delivery).then_some(delivery.packet)
    }

    /// Returns the host's answer to a packet.
    fn serve(&mut self, Delivery { host, packet }: Delivery) -> Option<Packet> {
        let port = packet.to.port();
        let is_listening = port == PORT || matches!(host, Host::Pod(pod) if port == host_port(pod));
        let Some(segment) = packet.segment else {
            return is_listening.then(|| self.echo(host, packet, None));
        };

        let connection = (host, packet.tuple());
        let answer = |kind, acknowledged| {
            Some(Segment { kind, sequence: segment.acknowledged, acknowledged })
        };
        match segment.kind {
            Kind::Reset => {
                self.sockets.accepted.remove(&connection);
                None
            }
            Kind::Syn if is_listening => {
                self.sockets.accepted.insert(connection);
                Some(packet.reply(answer(Kind::SynAck, 1), None))
            }
            Kind::Ack if self.sockets.accepted.contains(&connection) => {
                Some(self.echo(host, packet, answer(Kind::Ack, segment.sequence + PAYLOAD_LEN)))
            }
            Kind::Syn | Kind::SynAck | Kind::Ack => {
                Some(packet.reply(answer(Kind::Reset, segment.sequence + 1), None))
            }
        }
    }

    fn echo(&mut self, server: Host, packet: Packet, segment: Option<Segment>) -> Packet {
        let address = packet.from.ip();
        let owners = self.addresses.owners(address, server);
        self.judge.arrived(packet.probe.unwrap(), server, address, &owners);
        packet.reply(segment, packet.probe)
    }
}

impl Client {
    fn segment(&self, kind: Kind, probe: Option<ProbeId>) -> Packet {
        let segment = Segment { kind, sequence: self.sequence, acknowledged: self.sequence };
        Packet { from: self.source.unwrap(), to: self.destination, segment: Some(segment), probe }
    }
}
