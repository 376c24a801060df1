//! The names that several parts of the nftables rules share.

/// Name of the primary network's table, in the `inet` family.
pub const TABLE: &str = "weft";
