//! The sizes of the kernel's tables for Services and policy verdicts.

/// The number of entries in each table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Capacities {
    pub(super) frontends: u32,
    pub(super) endpoints: u32,
    pub(super) maglev_chunks: u32,
    pub(super) source_ranges: u32,
    pub(super) sessions: u32,
    /// Their map is larger, because it also lists the endpoints that need no verdict.
    pub(super) verdicts: u32,
}

impl Capacities {
    /// Returns the full sizes, reduced to `entries_max`. A daemon shares its predecessor's maps only
    /// if their sizes are equal, so the full sizes must stay those of `bpf/maps.h`.
    pub(super) fn new(entries_max: u32) -> Self {
        Self {
            frontends: entries_max.min(65_536),
            endpoints: entries_max.min(131_072),
            maglev_chunks: entries_max.min(65_536),
            source_ranges: entries_max.min(65_536),
            sessions: entries_max.min(32_768),
            verdicts: entries_max.min(32_768),
        }
    }
}
