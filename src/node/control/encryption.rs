//! Tunnel encryption: this node's key, the peers' keys, and the state of the links.

use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use conf::{EncryptionMode, Settings};
use overlay::path::probe::PathState;
use overlay::state_file;
use overlay::subnet::{Member, SubnetMap};
use overlay::wireguard::{Key, Links, Rejection};
use rand::TryRng as _;
use rand::rngs::SysRng;

use super::context::Context;
use super::node::NodeState;
use api::encryption::{EncryptionStatus, LinkState, LinkStatus};
use plan::inputs::peer_capabilities::PeerCapabilities;

/// The private key's file in the run directory. It outlasts a restart, so peers need not wait for
/// a new public key, and it does not reach a disk. Session keys are never stored.
pub(crate) const KEY_FILE: &str = "tunnel-key";

/// Whether one of this node and `peer` requires encryption and the other has none.
pub(super) fn is_mismatch(mode: EncryptionMode, peer: &Member) -> bool {
    match mode {
        EncryptionMode::Off => PeerCapabilities::of(peer).requires_encryption,
        EncryptionMode::Prefer => false,
        EncryptionMode::Require | _ => !PeerCapabilities::of(peer).encrypts,
    }
}

/// Returns the live peers that require encryption, if this node has none. Nothing is sent to them.
pub(super) fn refusing_peers<'a>(
    cx: &Context,
    map: &'a SubnetMap,
) -> impl Iterator<Item = &'a Member> + use<'a> {
    let is_off = cx.config.encryption.mode == EncryptionMode::Off;
    map.reachable(cx.identity.id)
        .filter(move |peer| is_off && PeerCapabilities::of(peer).requires_encryption)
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

/// The encrypted links, with the parts that they follow.
pub(crate) struct Encryption<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) node: &'a NodeState,
}

impl Encryption<'_> {
    pub(crate) fn links(&self) -> Option<Arc<Links>> {
        self.node.links().cloned()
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
        let peers = peers.filter(|peer| PeerCapabilities::of(peer).encrypts);
        let peers =
            peers.map(|peer| (SocketAddr::new(peer.underlay, peer.vxlan_port), key_of(peer)));
        links.set_peers(peers, Instant::now());
    }

    pub(crate) fn status(&self) -> EncryptionStatus {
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
            (
                peer.id.to_string(),
                LinkStatus::builder()
                    .state(state)
                    .session_age_s(age.map(|age| age.as_secs()))
                    .build(),
            )
        };
        let dropped = |reason: Rejection| {
            (reason.name().to_owned(), links.map_or(0, |links| links.dropped(reason)))
        };
        EncryptionStatus::builder()
            .mode(mode)
            .links(self.node.map().reachable(self.cx.identity.id).map(link).collect())
            .dropped(Rejection::ALL.map(dropped).into())
            .build()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::test_parts::Parts;

    #[test]
    fn a_link_follows_the_modes_of_both_ends() {
        for (mode, peer, expected) in [
            ("off", "weft/0.1.1+wg", LinkState::Plaintext),
            ("off", "weft/0.1.1+wg.only", LinkState::Blocked),
            ("prefer", "weft/0.1.1", LinkState::Plaintext),
            ("prefer", "weft/0.1.1+wg", LinkState::Handshake),
            ("require", "weft/0.1.1", LinkState::Blocked),
        ] {
            let Parts { cx, node, .. } =
                &mut Parts::new(&format!("encryption.mode = '{mode}'")).with_peer(peer);
            let mut encryption = Encryption { cx, node };
            encryption.update_links();
            let states = encryption.status().links.into_values().map(|link| link.state);
            assert_eq!(Vec::from_iter(states), [expected], "{mode} with {peer}");
        }
    }
}
