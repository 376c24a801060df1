//! The handling of probes and of the gossip that arrives on the tunnel's port.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::{Mesh, cookie_subject};
use crate::alias::is_alias;
use crate::seal::cookie::Cookie;
use crate::sites::probe::{Challenge, Probe, Role, Step};
use crate::sites::report::DropReason;
use crate::sites::routes::Path;
use crate::sites::wire::{self, GOSSIP, Header, Leg, PROBE, Tag};

impl Mesh {
    /// Handles a datagram. Returns the gossip in it, if any, with the gossip address of its sender.
    pub(crate) fn receive<'d>(
        &mut self,
        from: SocketAddr,
        datagram: &'d [u8],
        now: Instant,
    ) -> Result<Option<(SocketAddr, &'d [u8])>, DropReason> {
        let Header { kind, leg } = Header::read(datagram).ok_or(DropReason::Unauthentic)?;
        let sender = self.routes.sender(from).ok_or(DropReason::UnknownSender);
        match (kind, leg) {
            (GOSSIP, Leg::Direct | Leg::FromRelay(_)) => {
                let peer = match (sender?, leg) {
                    (_, Leg::FromRelay(tag)) => {
                        self.routes.tagged(tag).ok_or(DropReason::NoPath)?
                    }
                    (sender, Leg::Direct | Leg::ToRelay(_)) => sender,
                };
                let (port, gossip) =
                    datagram[wire::LEN..].split_first_chunk().ok_or(DropReason::Unauthentic)?;
                return Ok(Some((SocketAddr::new(peer, u16::from_be_bytes(*port)), gossip)));
            }
            (PROBE, Leg::Direct) => self.receive_probe(Path::Direct(from), None, datagram, now)?,
            (PROBE, Leg::FromRelay(tag)) => {
                self.receive_probe(Path::Relayed(sender?), Some(tag), datagram, now)?;
            }
            _ => return Err(DropReason::Unauthentic),
        }
        Ok(None)
    }

    fn receive_probe(
        &mut self,
        path: Path,
        tag: Option<Tag>,
        datagram: &[u8],
        now: Instant,
    ) -> Result<(), DropReason> {
        let (probe, key) = self.keys.open(datagram).ok_or(DropReason::Unauthentic)?;
        let Probe { from, challenge, .. } = probe;
        if tag.is_some_and(|tag| tag != Tag::of(from)) {
            return Err(DropReason::Unauthentic);
        }
        // A probe for a private address may reach a node of another site, and a seed may be this node.
        let is_own = probe
            .endpoint
            .is_some_and(|to| self.sent_at(challenge, from, Path::Direct(to), now).is_some());
        if is_own || probe.to.is_some_and(|to| to != self.address()) {
            return Ok(());
        }
        let sent = self.sent_at(probe.echo, from, path, now);
        if sent.is_some() && probe.step == Step::Located {
            self.learn_location(probe.endpoint, now);
        } else if let Some(sent) = sent {
            self.learn(&probe, path, sent, now)?;
            self.peers.entry(from).and_modify(|peer| peer.key = Some(key));
        } else if let Path::Relayed(_) = path {
            // Its gossip follows at once, and names it only by its tag.
            let peer = self.peer(from, now).ok_or(DropReason::Full)?;
            peer.usage.mark();
        }

        if let Path::Direct(source) = path {
            self.lost.resume(source);
        }

        let needs_proof =
            probe.punches || self.peers.get(&from).is_none_or(|peer| peer.needs_proof(path, now));
        let (step, own_challenge) = match probe.step {
            Step::Ask => (Step::Answer, needs_proof.then(|| self.challenge(from, path, now))),
            Step::Answer if challenge.is_some() => (Step::Confirm, None),
            Step::Answer | Step::Confirm | Step::Locate | Step::Located => return Ok(()),
        };
        let response = Probe {
            challenge: own_challenge,
            echo: challenge,
            punches: probe.punches,
            ..self.probe(step, from, path)
        };
        let hop = self.routes.hop(from, path).ok_or(DropReason::NoPath)?;
        self.send(&response, Some(key), hop);
        Ok(())
    }

    /// Returns when this node sent `challenge` on `path`, if it did so recently.
    pub(super) fn sent_at(
        &self,
        challenge: Option<Challenge>,
        peer: IpAddr,
        path: Path,
        now: Instant,
    ) -> Option<Instant> {
        let (Challenge { cookie, sent_ms }, (salt, address)) =
            (challenge?, cookie_subject(peer, path));
        let issued_ms = self.cookies.check(&Cookie(cookie), salt, address, self.clock_ms(now))?;
        Some(self.started + Duration::from_millis(sent_ms.clamp(issued_ms, self.clock_ms(now))))
    }

    /// Applies a probe that is known to be fresh.
    fn learn(
        &mut self,
        probe: &Probe,
        path: Path,
        sent: Instant,
        now: Instant,
    ) -> Result<(), DropReason> {
        let from = probe.from;
        // What a peer sees on a further network says nothing about this node's NAT.
        let seen_as = probe.endpoint.filter(|seen| !self.lans.addresses().contains(&seen.ip()));
        if let Path::Direct(source) = path {
            if let Some(seen) = seen_as {
                self.reflection.learn(source, seen);
                self.learn_own_place(seen.ip(), probe.is_for_seed);
            }
            // That node has just learned that it needs an alias. Its address may be another's too.
            if from == self.address() || (!is_alias(from) && from != source.ip()) {
                return Ok(());
            }
            self.seeds.entry(source).and_modify(|seed| seed.node = Some(from));
        }
        let own = self.local.socket;
        let is_usable = |endpoint: &SocketAddr| {
            let ip = endpoint.ip();
            ip.is_ipv4() == own.is_ipv4()
                && !(ip.is_loopback() || ip.is_multicast() || ip.is_unspecified())
        };
        let peer = self.peer(from, now).ok_or(DropReason::Full)?;
        let before = (peer.role, peer.endpoint(), peer.seen_as);
        peer.role = probe.role;
        if is_alias(from) {
            peer.public = probe.public.map(|endpoint| endpoint.filter(is_usable));
        }
        peer.local = Some(probe.local)
            .filter(|local| is_usable(local) && (is_alias(from) || local.ip() == from));
        let surplus = peer.confirm(path, sent, now);
        if peer.path == Some(path) {
            peer.seen_as = seen_as;
        }
        if probe.punches {
            peer.take_turns(probe.step == Step::Answer, now);
        }
        let concerns_others =
            peer.role > Role::Hidden && before != (peer.role, peer.endpoint(), peer.seen_as);
        let current = peer.path;
        self.routes.set_path(from, current);
        if let Path::Direct(source) = path
            && let Some(former) = self.routes.add_source(source, from)
            && let Some(peer) = self.peers.get_mut(&former)
        {
            peer.lose_source(source);
            self.routes.set_path(former, peer.path);
        }
        surplus.into_iter().for_each(|source| self.routes.remove_source(source));
        if concerns_others {
            self.survey();
        }
        match probe.step {
            _ if !probe.punches => {}
            Step::Answer => self.open(from, now),
            Step::Ask | Step::Confirm | Step::Locate | Step::Located => self.punch(from, now),
        }
        Ok(())
    }

    fn learn_own_place(&mut self, seen: IpAddr, is_seed: bool) {
        let is_translated = seen != self.local.socket.ip();
        if is_translated && self.memory.public.is_none() {
            // Those that have reached it so far may all be behind the same NAT.
            (self.memory.public, self.memory.is_reachable) = (Some(seen), false);
        }
        let is_from_outside = is_translated || self.memory.public.is_none();
        self.memory.is_reachable |= is_seed && is_from_outside && is_alias(self.address());
    }
}
