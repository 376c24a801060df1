//! The names that several parts of the nftables rules share.

/// Name of the primary network's table, in the `inet` family.
pub const TABLE: &str = "weft";

/// The first chain of the output hook. Tunnel packets leave it early, so rules for them have to be inserted.
pub(super) const FIRST_OUT: &str = "first_out";

/// The chain for the switch's packets to the host itself. It runs after the host's filter rules, which
/// commonly drop loopback addresses on other interfaces.
pub(super) const TO_HOST: &str = "own_in";
