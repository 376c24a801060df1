//! The test of whether a site's public address is this node's, as with 1:1 NAT, or a router's.
//!
//! The node opens a UDP port and sends a datagram to that port of the public address. A router has the
//! address itself, so it refuses the datagram or answers a ping, whereas a cloud's gateway returns or drops
//! both. Some gateways behave like routers, so the peers then send to that port from the outside. Only
//! 1:1 NAT delivers those datagrams.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use plan::inputs::SiteOwner;

use super::Sites;
use super::public_ping::{Echo, PublicPing};

const PAYLOAD: &[u8] = b"weft: is this address yours?";

/// How long the peers' datagrams may take, including the gossip that asks for them.
const OUTSIDE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a peer sends to a port, once a second.
const ATTEMPTS: u8 = 3;

/// Maximum number of datagrams that one poll reads.
const READS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct PublicAddress {
    own: Option<Test>,
    /// The number of datagrams sent to each peer's port.
    sent: BTreeMap<SocketAddr, u8>,
}

impl PublicAddress {
    pub(super) fn owner(&self, public: Option<IpAddr>) -> SiteOwner {
        let test = self.own.as_ref().filter(|test| Some(test.public) == public);
        test.map_or(SiteOwner::Undecided, |test| test.owner)
    }
}

#[derive(Debug)]
struct Test {
    public: IpAddr,
    private: IpAddr,
    listener: UdpSocket,
    asker: UdpSocket,
    /// `None` once its outcome is known, or the attempts have ended.
    ping: Option<PublicPing>,
    questions: u8,
    evidence: Evidence,
    owner: SiteOwner,
}

#[derive(Debug, Default, Clone, Copy)]
struct Evidence {
    /// When another machine first refused a datagram for the address, or answered a ping.
    refused: Option<Instant>,
    /// Whether one has arrived.
    is_reached: bool,
}

impl Evidence {
    /// Silence counts for the node, because the traffic is then encrypted.
    fn owner(self, now: Instant) -> SiteOwner {
        match self.refused.filter(|_| !self.is_reached) {
            None => SiteOwner::Node,
            Some(since) if now < since + OUTSIDE_TIMEOUT => SiteOwner::Undecided,
            Some(_) => SiteOwner::Router,
        }
    }
}

impl Test {
    fn start(public: IpAddr, private: IpAddr) -> io::Result<Self> {
        let listener = bind(private)?;
        let asker = bind(private)?;
        asker.connect((public, listener.local_addr()?.port()))?;

        let ping = public.is_ipv4().then(|| PublicPing::open(public, private)).transpose();
        let ping = ping.inspect_err(|error| tracing::debug!("cannot ping {public}: {error}"));

        let mut test = Self {
            public,
            private,
            listener,
            asker,
            ping: ping.ok().flatten(),
            questions: 0,
            evidence: Evidence::default(),
            owner: SiteOwner::Undecided,
        };
        test.ask();
        Ok(test)
    }

    /// A packet that the host's firewall stops counts as unanswered, so that the traffic stays encrypted.
    fn ask(&mut self) {
        self.questions += 1;

        let sent = self.asker.send(PAYLOAD).map(drop);
        let pinged = self.ping.as_ref().map_or(Ok(()), PublicPing::send);
        if let Err(error) = sent.and(pinged) {
            tracing::debug!("cannot send to this site's public address: {error}");
        }
    }

    fn poll(&mut self, now: Instant) -> io::Result<()> {
        let mut buffer = [0; PAYLOAD.len()];
        for _ in 0..READS_MAX {
            match self.listener.recv(&mut buffer) {
                Ok(len) => self.evidence.is_reached |= buffer[..len] == *PAYLOAD,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }

        let echo = self.ping.as_ref().map(PublicPing::poll).transpose()?.flatten();
        self.ping.take_if(|_| echo.is_some() || self.questions == ATTEMPTS);
        self.evidence.is_reached |= echo == Some(Echo::Returned);

        let error = self.asker.take_error()?;
        let is_refused = error.is_some_and(|error| error.kind() == ErrorKind::ConnectionRefused);
        if is_refused || echo == Some(Echo::Answered) {
            self.evidence.refused.get_or_insert(now);
        }
        self.owner = self.evidence.owner(now);

        if self.evidence.refused.is_none() && self.questions < ATTEMPTS {
            self.ask();
        }
        Ok(())
    }

    /// Returns the port that the peers should try.
    fn open_port(&self) -> Option<u16> {
        let is_in_doubt = self.evidence.refused.is_some() && !self.evidence.is_reached;
        Some(self.listener.local_addr().ok().filter(|_| is_in_doubt)?.port())
    }
}

fn bind(address: IpAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((address, 0))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

impl Sites<'_> {
    /// Advances this node's test, and helps with those of its peers.
    pub(super) fn test_public_addresses(&mut self, now: Instant) {
        let Some(private) = self.node.underlay_address() else { return };
        // The host may be between two networks. The next call tries again.
        if let Err(error) = self.test_own(private, now) {
            tracing::debug!("cannot test this site's public address: {error}");
        }
        if let Err(error) = self.test_others(private) {
            tracing::debug!("cannot test another site's public address: {error}");
        }
    }

    fn test_own(&mut self, private: IpAddr, now: Instant) -> io::Result<()> {
        let public = self.alias().and(self.state.report.public);
        let own = &mut self.state.public_address.own;
        own.take_if(|test| Some(test.public) != public || test.private != private);

        let port = own.as_ref().and_then(Test::open_port);
        self.cx.attributes.edit(|attributes| attributes.site_port = port);

        match (own.as_mut(), public) {
            (Some(test), _) => test.poll(now),
            (None, Some(public)) => Test::start(public, private).map(|test| *own = Some(test)),
            (None, None) => Ok(()),
        }
    }

    fn test_others(&mut self, private: IpAddr) -> io::Result<()> {
        let peers = self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        let ports =
            peers.filter_map(|(_, peer)| Some(SocketAddr::new(peer.site?, peer.site_port?)));
        let sent = &mut self.state.public_address.sent;
        *sent = ports.map(|port| (port, sent.get(&port).copied().unwrap_or(0))).collect();

        for (port, count) in sent.iter_mut().filter(|(_, count)| **count < ATTEMPTS) {
            *count += 1;
            bind(private)?.send_to(PAYLOAD, port)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_that_no_peer_contradicts_gives_the_address_to_a_router() {
        let start = Instant::now();
        let later = start + OUTSIDE_TIMEOUT;
        let refused = Evidence { refused: Some(start), is_reached: false };

        assert_eq!(Evidence::default().owner(later), SiteOwner::Node);
        assert_eq!(refused.owner(start), SiteOwner::Undecided);
        assert_eq!(refused.owner(later), SiteOwner::Router);
        assert_eq!(Evidence { is_reached: true, ..refused }.owner(later), SiteOwner::Node);
    }
}
