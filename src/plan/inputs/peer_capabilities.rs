//! What a peer can do, according to the software version that it advertises. No I/O.
//!
//! That is the one field that all releases relay. Unlike an attribute, it arrives together with the node
//! itself, and changes when the node is rolled back.

use conf::EncryptionMode;
use overlay::subnet::Member;

const OWN: &str = concat!("weft/", env!("CARGO_PKG_VERSION"));
const ENCRYPTS: &str = "+wg";
const REQUIRES: &str = "+wg.only";
const AUTOMATIC: &str = "+auto";
const REMOVED: &str = ".removed";
const FAST: &str = "+ebpf";
const DIRECT: &str = ".direct";

/// What a peer's `software` says about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerCapabilities {
    /// Static peers and flannel nodes do not.
    pub runs_weft: bool,
    /// It was uninstalled and will not return.
    pub is_removed: bool,
    /// Whether it encrypts between any addresses.
    pub encrypts: bool,
    /// Whether it encrypts the tunnels that have a public address. Release 0.1.3 takes this for `off`.
    pub encrypts_public: bool,
    /// Release 0.1.3 does not encrypt to a node that has only the latter.
    pub knows_automatic_encryption: bool,
    /// Whether it refuses plaintext tunnels.
    pub requires_encryption: bool,
    /// Whether its fast path is active.
    pub has_fast_path: bool,
    /// Whether it routes pod traffic without encapsulation.
    pub routes_directly: bool,
}

impl PeerCapabilities {
    /// Returns the capabilities that `peer` advertises.
    pub fn of(peer: &Member) -> Self {
        Self::parse(&peer.software)
    }

    /// Reads the suffixes of a `software` string.
    pub fn parse(software: &str) -> Self {
        let (release, suffix) = software.split_at(software.find('+').unwrap_or(software.len()));
        Self {
            runs_weft: !software.is_empty(),
            is_removed: suffix.ends_with(REMOVED),
            encrypts: suffix.contains(ENCRYPTS),
            encrypts_public: suffix.contains(AUTOMATIC),
            knows_automatic_encryption: !(software.is_empty() || release == "weft/0.1.3"),
            requires_encryption: suffix.contains(REQUIRES),
            has_fast_path: suffix.contains(FAST),
            routes_directly: suffix.contains(DIRECT),
        }
    }
}

/// Returns the software version of a node that forwards in userspace.
pub fn userspace_software(mode: EncryptionMode) -> String {
    format!("{OWN}{}", mode_suffix(mode))
}

/// Returns the software version of a node whose kernel carries its plaintext tunnels.
pub fn fast_path_software(mode: EncryptionMode, is_direct: bool) -> String {
    format!("{OWN}{FAST}{}{}", if is_direct { DIRECT } else { "" }, mode_suffix(mode))
}

fn mode_suffix(mode: EncryptionMode) -> &'static str {
    match mode {
        EncryptionMode::Off => "",
        EncryptionMode::Auto => AUTOMATIC,
        EncryptionMode::Prefer => ENCRYPTS,
        EncryptionMode::Require => REQUIRES,
    }
}

/// Returns the software version with which an uninstalled node says that it will not return.
pub fn removed_software() -> String {
    format!("{OWN}{REQUIRES}{REMOVED}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_versions_of_other_nodes_are_understood() {
        let [foreign, strict, direct] =
            ["", "weft/0.1.3+wg.only", "weft/0.1.30+ebpf.direct"].map(PeerCapabilities::parse);
        assert!(!foreign.runs_weft && !foreign.knows_automatic_encryption);
        assert!(strict.runs_weft && strict.encrypts && strict.requires_encryption);
        assert!(!strict.knows_automatic_encryption && direct.knows_automatic_encryption);
        assert!(direct.has_fast_path && direct.routes_directly && !direct.encrypts);
    }

    #[test]
    fn own_versions_round_trip() {
        let lenient = PeerCapabilities::parse(&userspace_software(EncryptionMode::Prefer));
        assert!(lenient.encrypts && !lenient.requires_encryption);
        let fast = PeerCapabilities::parse(&fast_path_software(EncryptionMode::Off, false));
        assert!(fast.has_fast_path && !fast.routes_directly && !fast.encrypts_public);
        let longest = fast_path_software(EncryptionMode::Auto, true);
        let automatic = PeerCapabilities::parse(&longest);
        assert!(automatic.encrypts_public && automatic.routes_directly && !automatic.encrypts);
        assert!(overlay::gossip::is_software(&longest));
        assert!(PeerCapabilities::parse(&removed_software()).is_removed);
    }
}
