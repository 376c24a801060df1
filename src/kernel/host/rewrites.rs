//! The statements that write to a packet's header, which some kernels refuse in a user namespace.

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

/// Whether the kernel refuses such statements.
pub(super) fn refuses_rewrites() -> bool {
    let script = "table inet weft-probe { chain probe { ip daddr set 192.0.2.1; }; }\n";
    matches!(nft::check(script), Err(nft::Error::Refused { .. }))
}

/// Removes the rules that have one from a container's script.
pub(super) fn without_rewrites(script: &str) -> String {
    let rewrites = |line: &str| REWRITES.iter().any(|statement| line.contains(statement));
    script.split_inclusive('\n').filter(|line| !rewrites(line)).collect()
}
