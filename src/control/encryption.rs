//! Tunnel encryption: this node's key, the peers' keys, and the state of the links.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use conf::cluster::names::reachable_address;
use conf::{EncryptionMode, ObjectSource, Settings};
use ipnetwork::IpNetwork;
use overlay::path::probe::PathState;
use overlay::state_file;
use overlay::subnet::Member;
use overlay::wireguard::{Key, Links, Rejection};
use rand::TryRng as _;
use rand::rngs::SysRng;

use super::node_addresses::{self, ADVERTISED_MAX};
use super::{Control, Topic};
use crate::api::encryption::{EncryptionStatus, LinkState, LinkStatus};

/// The private key's file in the run directory. It outlasts a restart, so peers need not wait for
/// a new public key, and it does not reach a disk. Session keys are never stored.
pub(crate) const KEY_FILE: &str = "tunnel-key";

/// Suffixes of the advertised software version. Unlike the key, which is an attribute, they arrive
/// together with the node itself, and vanish when it is rolled back to an older release.
const ENCRYPTS: &str = "+wg";
const REQUIRES: &str = "+wg.only";
const REMOVED: &str = ".removed";

/// Returns the software version with which an uninstalled node says that it will not return.
pub(crate) fn removed_software() -> String {
    format!("weft/{}{REQUIRES}{REMOVED}", env!("CARGO_PKG_VERSION"))
}

pub(super) fn software_suffix(mode: EncryptionMode) -> &'static str {
    match mode {
        EncryptionMode::Off => "",
        EncryptionMode::Prefer => ENCRYPTS,
        EncryptionMode::Require | _ => REQUIRES,
    }
}

/// Whether one of this node and `peer` requires encryption and the other has none.
pub(super) fn is_mismatch(mode: EncryptionMode, peer: &Member) -> bool {
    match mode {
        EncryptionMode::Off => peer.software.contains(REQUIRES),
        EncryptionMode::Prefer => false,
        EncryptionMode::Require | _ => !peer.software.contains(ENCRYPTS),
    }
}

/// Loads or generates the private key, unless encryption is off.
pub(super) fn open_links(config: &Settings) -> Result<Option<Arc<Links>>> {
    let (mode, path) = (config.encryption.mode, config.paths.run.join(KEY_FILE));
    if mode == EncryptionMode::Off {
        return Ok(None);
    }
    let saved = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let key = Key::try_from(saved).or_else(|_| {
        let mut key = Key::default();
        SysRng.try_fill_bytes(&mut key).context("cannot generate the tunnel's key")?;
        state_file::write_with_mode(&path, &key, 0o600)?;
        anyhow::Ok(key)
    })?;
    Ok(Some(Arc::new(Links::new(key, mode == EncryptionMode::Require))))
}

impl Control {
    pub(crate) fn links(&self) -> Option<Arc<Links>> {
        self.node.links().cloned()
    }

    /// Advertises the host's addresses, and tracks those that pods may reach only through the tunnel.
    pub(super) fn update_node_addresses(&mut self) {
        if self.cx.config.encryption.mode == EncryptionMode::Off {
            return;
        }
        let mut own = self.aliases();
        let mut problem = (own.len() > ADVERTISED_MAX).then(|| {
            format!("this host has more than {ADVERTISED_MAX} addresses; pods' traffic to the rest is not encrypted")
        });
        own.truncate(ADVERTISED_MAX);
        let own = BTreeSet::from_iter(own);
        self.cx.dirty.tables |= own != self.cx.attributes.own.addresses;
        self.cx.attributes.edit(|attributes| attributes.addresses = own);
        if self.cx.config.encryption.mode == EncryptionMode::Require {
            let path = self.cx.config.paths.state.join(node_addresses::FILE);
            let before = self.withheld(&[]);
            // Once a peer has answered, the map also has the nodes that are down.
            let is_complete = self.foreign.gossip.members.len() > 1;
            let updated = self.node_addresses.update(&path, self.addresses_of_nodes(), is_complete);
            self.cx.dirty.tables |= self.withheld(&[]) != before;
            let failure =
                updated.err().map(|why| format!("cannot use {}: {why:#}", path.display()));
            problem = failure.or(problem);
        }
        self.cx.diagnostics.set_problem(Topic::Services("encrypted nodes"), problem);
    }

    /// Returns the host's addresses that other nodes would reach beside the tunnel.
    fn aliases(&self) -> Vec<IpAddr> {
        let ranges =
            [&self.cx.config.lease.ranges, self.cluster.service_tables().ranges()].concat();
        let is_alias = |address: &IpAddr| {
            reachable_address(&address.to_string()).is_ok()
                && Some(*address) != self.node.underlay_address()
                && !ranges.iter().any(|range| range.contains(*address))
        };
        self.host.addresses().iter().copied().filter(is_alias).collect()
    }

    /// Returns every known address of the nodes that have not been removed.
    fn addresses_of_nodes(&self) -> BTreeSet<IpAddr> {
        let cluster = self.cluster();
        let state = cluster.read();
        let lists_nodes =
            self.cx.config.objects.source == ObjectSource::Kubernetes && self.cluster.is_synced();
        let is_removed = |member: &Member| {
            !member.state.is_active()
                && (member.software.ends_with(REMOVED)
                    || (lists_nodes && state.node(&member.name).is_none()))
        };
        let mut addresses =
            BTreeSet::from_iter(state.nodes().flat_map(|node| node.addresses.iter().copied()));
        for member in self.foreign.gossip.members.values().filter(|member| !is_removed(member)) {
            addresses.insert(member.underlay);
            let attributes = self.cx.attributes.others.get(&member.id);
            addresses.extend(attributes.iter().flat_map(|it| &it.addresses).take(ADVERTISED_MAX));
        }
        addresses
    }

    /// Returns the underlay address of the peer that has each further address, if this node encrypts.
    pub(super) fn address_owners(&self) -> BTreeMap<IpAddr, IpAddr> {
        if self.node.links().is_none() {
            return BTreeMap::new();
        }
        let peers = self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        let peers = peers.filter(|(peer, _)| peer.software.contains(ENCRYPTS));
        node_addresses::owners(
            peers.map(|(peer, it)| (peer.underlay, &it.addresses)),
            self.host.addresses(),
        )
    }

    /// Returns the addresses that pods must not reach through the host, which would bypass required
    /// encryption: those of the nodes that are `absent`, and all others of known nodes.
    pub(super) fn withheld(&self, absent: &[IpNetwork]) -> Vec<IpNetwork> {
        if self.cx.config.encryption.mode != EncryptionMode::Require {
            return Vec::new();
        }
        [absent, &self.node_addresses.withheld(self.host.addresses())].concat()
    }

    /// Advertises the public key, and keeps one link per live peer that encrypts.
    pub(super) fn update_links(&mut self) {
        let Some(links) = self.node.links() else { return };
        self.cx.attributes.edit(|own| own.tunnel_key = BASE64_STANDARD.encode(links.public_key()));
        let key_of = |peer: &Member| {
            let text = &self.cx.attributes.others.get(&peer.id)?.tunnel_key;
            BASE64_STANDARD.decode(text).ok()?.try_into().ok()
        };
        let peers = self.node.map().reachable(self.cx.identity.id);
        let peers = peers.filter(|peer| peer.software.contains(ENCRYPTS));
        let peers =
            peers.map(|peer| (SocketAddr::new(peer.underlay, peer.vxlan_port), key_of(peer)));
        links.set_peers(peers, Instant::now());
    }

    pub(crate) fn encryption_status(&self) -> EncryptionStatus {
        let (mode, links) = (self.cx.config.encryption.mode, self.node.links());
        let paths = self.node.paths().reports();
        let link = |peer: &Member| {
            let is_down = paths.get(&peer.id).is_some_and(|path| path.state == PathState::Down);
            let age = links.and_then(|links| links.session_age(peer.underlay));
            let state = match age {
                Some(_) if is_down => LinkState::Blocked,
                Some(_) => LinkState::Encrypted,
                None if is_mismatch(mode, peer) => LinkState::Blocked,
                None if links.is_some_and(|links| links.encrypts(peer.underlay)) => {
                    LinkState::Handshake
                }
                None => LinkState::Plaintext,
            };
            (peer.id.to_string(), LinkStatus { state, session_age_s: age.map(|age| age.as_secs()) })
        };
        let dropped = |reason: Rejection| {
            (reason.name().to_owned(), links.map_or(0, |it| it.dropped(reason)))
        };
        EncryptionStatus {
            mode,
            links: self.node.map().reachable(self.cx.identity.id).map(link).collect(),
            dropped: Rejection::ALL.map(dropped).into(),
        }
    }
}
