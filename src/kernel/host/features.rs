//! The parts of the table that an old kernel or `nft` may reject.

use super::nft;

/// How each statement that writes to a packet's header begins its value.
const REWRITES: [&str; 9] = [
    "@th,48,16 set ",
    "saddr set ",
    "daddr set ",
    "sport set ",
    "dport set ",
    "size set ",
    "dscp set ",
    "ttl set ",
    "hoplimit set ",
];

/// Whether the kernel refuses such statements, as some do in a user namespace.
pub(super) fn refuses_rewrites() -> bool {
    let script = "table inet weft-probe { chain probe { ip daddr set 192.0.2.1; }; }\n";
    matches!(nft::check(script), Err(nft::Error::Refused { .. }))
}

/// Removes the rules that have one.
pub(super) fn without_rewrites(script: &str) -> String {
    let rewrites = |line: &str| REWRITES.iter().any(|statement| line.contains(statement));
    script.split_inclusive('\n').filter(|line| !rewrites(line)).collect()
}

/// Those that a table has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Features {
    pub(super) udp_replies: bool,
    pub(super) source_validation: bool,
    pub(super) conntrack_labels: bool,
    pub(super) endpoint_view: bool,
    pub(super) socket_lookups: bool,
}

impl Features {
    pub(super) const ALL: Self = Self {
        udp_replies: true,
        source_validation: true,
        conntrack_labels: true,
        endpoint_view: true,
        socket_lookups: true,
    };

    /// Returns the other combinations, from the most to the least desirable.
    pub(super) fn reduced() -> impl Iterator<Item = Self> {
        (1..32).map(|missing: u8| Self {
            socket_lookups: missing & 1 == 0,
            endpoint_view: missing & 2 == 0,
            conntrack_labels: missing & 4 == 0,
            udp_replies: missing & 8 == 0,
            source_validation: missing & 16 == 0,
        })
    }
}
