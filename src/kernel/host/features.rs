//! The parts of the table that an old kernel or `nft` may reject.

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
