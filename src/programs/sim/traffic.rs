//! Ping, UDP and TCP helpers for connectivity tests.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::cluster::Cluster;
use super::place::{Family, Place};

/// How often both ends are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Interval between echo requests, slightly above smoltcp's neighbor discovery rate limit.
const PING_INTERVAL: Duration = Duration::from_millis(1050);

/// How long [`Cluster::udp`] waits.
const UDP_WAIT: Duration = Duration::from_secs(5);

const UDP_PORTS: (u16, u16) = (5000, 6000);
const TCP_PORT: u16 = 80;

/// A datagram as seen by its receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heard {
    /// The source address seen by the receiver.
    pub from: SocketAddr,
    /// Its payload.
    pub payload: Vec<u8>,
}

/// The result of a TCP transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    /// The bytes that the receiver read.
    pub received: Vec<u8>,
    /// Time until the transfer completed or timed out.
    pub took: Duration,
}

impl Cluster {
    /// Sends about one echo request per second until one is answered. Returns its round-trip time,
    /// or `None` if no reply arrives within `time_max`.
    ///
    /// Allow at least two seconds: smoltcp resolves one neighbor per second and drops replies in
    /// the meantime.
    ///
    /// # Panics
    /// If `from` has no address of the family of `to`.
    pub fn ping(
        &mut self,
        from: impl Into<Place>,
        to: IpAddr,
        time_max: Duration,
    ) -> Option<Duration> {
        let from = from.into();
        let start = self.elapsed();
        let mut sent = Vec::new();
        loop {
            let replies = self.host(from).take_echo_replies();
            let answered = sent.iter().find(|(sequence, _)| replies.contains(&(to, *sequence)));
            if let Some((_, at)) = answered {
                return Some(self.elapsed() - *at);
            }
            if self.elapsed() - start >= time_max {
                return None;
            }
            if sent.last().is_none_or(|(_, at)| self.elapsed() - *at >= PING_INTERVAL) {
                self.ping_sequence = self.ping_sequence.wrapping_add(1);
                let sequence = self.ping_sequence;
                self.host(from).ping(to, sequence);
                sent.push((sequence, self.elapsed()));
            }
            self.run_for(POLL_INTERVAL);
        }
    }

    /// Sends one datagram and returns it as received by `to`, waiting up to five seconds.
    ///
    /// # Panics
    /// If either end has no address in `family`.
    pub fn udp(
        &mut self,
        from: impl Into<Place>,
        to: impl Into<Place>,
        family: Family,
        payload: &[u8],
    ) -> Option<Heard> {
        let (from, to) = (from.into(), to.into());
        let (source_port, port) = UDP_PORTS;
        let target = SocketAddr::new(self.address_of(to, family), port);
        let server = self.host(to).udp_bind(port);
        let client = self.host(from).udp_bind(source_port);
        let mut heard = None;
        if self.host(from).udp_send(client, target, payload) {
            let end = self.elapsed() + UDP_WAIT;
            while heard.is_none() && self.elapsed() < end {
                self.run_for(POLL_INTERVAL);
                heard = self.host(to).udp_receive(server);
            }
        }
        self.host(to).udp_close(server);
        self.host(from).udp_close(client);
        heard.map(|(from, payload)| Heard { from, payload })
    }

    /// Connects and sends `data`. Returns once `to` has read all of it or `time_max` has elapsed.
    ///
    /// # Panics
    /// If either end has no address in `family`.
    pub fn tcp(
        &mut self,
        from: impl Into<Place>,
        to: impl Into<Place>,
        family: Family,
        data: &[u8],
        time_max: Duration,
    ) -> Transfer {
        let (from, to) = (from.into(), to.into());
        let target = SocketAddr::new(self.address_of(to, family), TCP_PORT);
        let server = self.host(to).tcp_listen(TCP_PORT);
        let client = self.host(from).tcp_connect(target);
        let start = self.elapsed();
        let (mut sent, mut received) = (0, Vec::new());
        while received.len() < data.len() && self.elapsed() - start < time_max {
            if self.host(from).tcp_is_connected(client) {
                sent += self.host(from).tcp_send(client, &data[sent..]);
            }
            self.run_for(POLL_INTERVAL);
            received.extend(self.host(to).tcp_receive(server));
        }
        let took = self.elapsed() - start;
        self.host(from).tcp_close(client);
        self.host(to).tcp_close(server);
        self.run_for(POLL_INTERVAL);
        Transfer { received, took }
    }

    fn address_of(&self, place: Place, family: Family) -> IpAddr {
        let address = self.address(place, family);
        address.unwrap_or_else(|| panic!("{place:?} has no {family:?} address"))
    }
}
