//! Tunnel encryption: this node's key, and the state of the links.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use api::encryption::{EncryptionStatus, LinkState, LinkStatus};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use conf::EncryptionMode;
use overlay::path::probe::PathState;
use overlay::state_file;
use overlay::subnet::Member;
use overlay::wireguard::{Key, Links, Rejection};
use plan::paths::tunnels::Protection;
use rand::TryRng as _;
use rand::rngs::SysRng;

use super::context::Context;
use super::node::NodeState;
use super::pod_routes::{Bypasses, Watched};

/// The private key's file in the run directory. It outlasts a restart, so peers need not wait for
/// a new public key, and it does not reach a disk. Session keys are never stored.
pub(crate) const KEY_FILE: &str = "tunnel-key";

/// Loads or generates the private key and advertises the public one, unless encryption is off.
pub(super) fn open_links(cx: &mut Context) -> Result<Option<Arc<Links>>> {
    let mode = cx.config.encryption.mode;
    let path = cx.config.paths.run.join(KEY_FILE);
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

    let links = Links::new(key, mode == EncryptionMode::Require);
    cx.attributes.edit(|own| own.tunnel_key = BASE64_STANDARD.encode(links.public_key()));
    Ok(Some(Arc::new(links)))
}

/// Looks up the routes of the next few pods to a node that they must reach through the tunnel.
pub(super) fn check_pod_routes(cx: &Context, ipam: &ipam::Ipam, bypasses: &mut Bypasses) {
    let watched_by = |address: IpAddr| {
        let node = cx.plan.tunnels.watched.filter(|node| node.is_ipv4() == address.is_ipv4());
        Vec::from_iter(
            node.map(|node| Watched { destination: node.into(), owner: node.to_string() }),
        )
    };
    bypasses.check(ipam, watched_by);
}

/// The encrypted links, with the parts that they follow.
pub(crate) struct Encryption<'a> {
    pub(super) cx: &'a Context,
    pub(super) node: &'a NodeState,
}

impl Encryption<'_> {
    pub(crate) fn links(&self) -> Option<Arc<Links>> {
        self.node.links().cloned()
    }

    pub(crate) fn status(&self) -> EncryptionStatus {
        let (mode, links) = (self.cx.config.encryption.mode, self.node.links());
        let paths = self.node.paths().reports();
        let (map, id) = (self.node.map(), self.cx.identity.id);
        let advertised = map.members.get(&id).map(|own| own.underlay);
        let address = advertised.or_else(|| self.node.underlay_address());
        let protection = |peer: &Member| Protection::between(mode, address, peer);

        let mut plaintext = BTreeMap::<_, Vec<_>>::new();
        for peer in map.reachable(id) {
            if let Protection::Plaintext(cause) = protection(peer) {
                plaintext.entry(cause).or_default().push(peer.name.clone());
            }
        }
        plaintext.values_mut().for_each(|names| names.sort());

        let link = |peer: &Member| {
            let is_down = paths.get(&peer.id).is_some_and(|path| path.state == PathState::Down);
            let age = links.and_then(|links| links.session_age(peer.underlay));
            let state = match age {
                Some(_) if is_down => LinkState::Blocked,
                Some(_) => LinkState::Encrypted,
                None => match protection(peer) {
                    Protection::Mismatch => LinkState::Blocked,
                    Protection::Encrypted => LinkState::Handshake,
                    Protection::Plaintext(_) => LinkState::Plaintext,
                },
            };
            (peer.id.to_string(), LinkStatus { state, session_age_s: age.map(|age| age.as_secs()) })
        };
        let dropped = |reason: Rejection| {
            (reason.name().to_owned(), links.map_or(0, |links| links.dropped(reason)))
        };
        EncryptionStatus {
            mode,
            links: map.reachable(id).map(link).collect(),
            plaintext,
            dropped: Rejection::ALL.map(dropped).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use plan::paths::tunnels::Session;

    use super::*;
    use crate::control::test_parts::Parts;

    #[test]
    fn a_link_follows_the_modes_of_both_ends() {
        for (mode, peer, expected) in [
            ("auto", "weft/0.1.3", LinkState::Plaintext),
            ("auto", "weft/9+auto", LinkState::Handshake),
            ("off", "weft/0.1.1+wg", LinkState::Plaintext),
            ("off", "weft/0.1.1+wg.only", LinkState::Blocked),
            ("prefer", "weft/0.1.1", LinkState::Plaintext),
            ("prefer", "weft/0.1.1+wg", LinkState::Handshake),
            ("require", "weft/0.1.1", LinkState::Blocked),
        ] {
            let Parts { cx, node, .. } =
                &mut Parts::new(&format!("encryption.mode = '{mode}'")).with_peer(peer);
            let session = Session { to: ([192, 0, 2, 2], 4789).into(), key: None };
            let sessions = Vec::from_iter((expected == LinkState::Handshake).then_some(session));
            node.set_sessions(&sessions, Instant::now());
            let encryption = Encryption { cx, node };
            let states = encryption.status().links.into_values().map(|link| link.state);
            assert_eq!(Vec::from_iter(states), [expected], "{mode} with {peer}");
        }
    }
}
