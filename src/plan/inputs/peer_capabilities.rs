//! What a peer can do, according to the software version that it advertises. No I/O.
//!
//! That is the one field that all releases relay. Unlike an attribute, it arrives together with the node
//! itself, and changes when the node is rolled back. Release 0.1.1 searches it for the suffixes below.

use conf::EncryptionMode;
use overlay::subnet::Member;

const OWN: &str = concat!("weft/", env!("CARGO_PKG_VERSION"));
const ENCRYPTS: &str = "+wg";
const REQUIRES: &str = "+wg.only";
const AUTOMATIC: &str = "+auto";
const REMOVED: &str = ".removed";
const FAST: &str = "+ebpf";
const DIRECT: &str = ".direct";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerCapabilities {
    /// Static peers and flannel nodes do not.
    pub runs_weft: bool,
    /// It was uninstalled and will not return.
    pub is_removed: bool,
    /// Whether it encrypts between any addresses.
    pub encrypts: bool,
    /// Whether it encrypts the tunnels that have a public address. Releases up to 0.1.3 take this for `off`.
    pub encrypts_public: bool,
    /// Releases up to 0.1.3 do not encrypt to a node that has only the latter.
    pub knows_automatic_encryption: bool,
    pub requires_encryption: bool,
    pub has_fast_path: bool,
    pub routes_directly: bool,
    /// The programs of 0.1.1 answer only unencapsulated UDP probes.
    pub answers_all_probes: bool,
    /// Releases up to 0.1.1 elect an announcer whether or not it can serve the address.
    pub elects_any_announcer: bool,
    /// Releases up to 0.1.1 have only the default pool, and do not advertise it.
    pub lacks_named_pools: bool,
    /// Releases up to 0.1.1 ignore EgressAddresses.
    pub has_egress_addresses: bool,
    /// Releases up to 0.1.1 have no routes to linked clusters.
    pub has_links: bool,
    /// Releases up to 0.1.1 do not answer other nodes' queries.
    pub answers_calls: bool,
    /// Releases up to 0.1.2 ignore the recorded addresses of Services.
    pub keeps_allocations: bool,
    /// Releases up to 0.1.2 elect an announcer at any site that has the address's subnet.
    pub elects_by_site: bool,
    /// Whether it can reach nodes that have an alias.
    pub crosses_nat: bool,
    /// Release 0.1.0 cannot match a shortened gossip name with a Node object or an endpoint.
    pub lacks_long_names: bool,
}

impl PeerCapabilities {
    pub fn of(peer: &Member) -> Self {
        Self::parse(&peer.software)
    }

    pub fn parse(software: &str) -> Self {
        let (release, suffix) = software.split_at(software.find('+').unwrap_or(software.len()));
        let (is_first, is_second) = (release == "weft/0.1.0", release == "weft/0.1.1");
        let is_up_to_third = is_first || is_second || release == "weft/0.1.2";
        let is_up_to_fourth = is_up_to_third || release == "weft/0.1.3";
        Self {
            runs_weft: !software.is_empty(),
            is_removed: suffix.ends_with(REMOVED),
            encrypts: suffix.contains(ENCRYPTS),
            encrypts_public: suffix.contains(AUTOMATIC),
            knows_automatic_encryption: !(software.is_empty() || is_up_to_fourth),
            requires_encryption: suffix.contains(REQUIRES),
            has_fast_path: suffix.contains(FAST),
            routes_directly: suffix.contains(DIRECT),
            answers_all_probes: suffix.contains(FAST) && !is_second,
            elects_any_announcer: is_first || is_second,
            lacks_named_pools: is_first || is_second,
            has_egress_addresses: !(software.is_empty() || is_first || is_second),
            has_links: !(software.is_empty() || is_first || is_second),
            answers_calls: !(software.is_empty() || is_first || is_second),
            keeps_allocations: !(software.is_empty() || is_up_to_third),
            elects_by_site: !is_up_to_third,
            crosses_nat: suffix.contains(REQUIRES) && !is_second,
            lacks_long_names: is_first,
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
    fn the_versions_of_the_releases_are_understood() {
        let [foreign, first, strict, direct] =
            ["", "weft/0.1.0", "weft/0.1.1+wg.only", "weft/0.1.1+ebpf.direct"]
                .map(PeerCapabilities::parse);
        assert!(!foreign.runs_weft && !foreign.elects_any_announcer);
        assert!(first.runs_weft && first.lacks_long_names && !first.encrypts);
        assert!(strict.encrypts && strict.requires_encryption);
        assert!(!strict.crosses_nat && PeerCapabilities::parse("weft/0.1.2+wg.only").crosses_nat);
        assert!(direct.has_fast_path && direct.routes_directly && !direct.answers_all_probes);
        assert!(!PeerCapabilities::parse("weft/0.1.10").elects_any_announcer);
    }

    #[test]
    fn own_versions_round_trip() {
        let lenient = PeerCapabilities::parse(&userspace_software(EncryptionMode::Prefer));
        assert!(lenient.encrypts && !lenient.requires_encryption);
        let fast = PeerCapabilities::parse(&fast_path_software(EncryptionMode::Off, false));
        assert!(fast.answers_all_probes && !fast.routes_directly && !fast.encrypts_public);
        let longest = fast_path_software(EncryptionMode::Auto, true);
        let automatic = PeerCapabilities::parse(&longest);
        assert!(automatic.encrypts_public && automatic.routes_directly && !automatic.encrypts);
        assert!(overlay::gossip::is_software(&longest));
        assert!(PeerCapabilities::parse(&removed_software()).is_removed);
    }
}
