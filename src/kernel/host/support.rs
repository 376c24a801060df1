//! The test of which parts of the table an old kernel or `nft` accepts.

use plan::outputs::ruleset::{Ruleset, Support};

use super::nft;

/// The table in which the rules are tested. Nothing is committed.
const TABLE: &str = "weft-probe";

/// The optional parts, from the most to the least desirable.
const PARTS: [fn(Support) -> Support; 4] = [
    |others| Support { source_validation: true, ..others },
    |others| Support { udp_replies: true, ..others },
    |others| Support { conntrack_labels: true, ..others },
    |others| Support { socket_lookups: true, ..others },
];

/// Tests each part with its real rules, which `ruleset` returns. The result is `None` if a table without
/// any of them is refused too.
pub(super) fn probe(
    rewrites: bool,
    ruleset: impl Fn(Support) -> Ruleset,
) -> Result<Option<Support>, nft::Error> {
    let is_accepted =
        |support| match nft::check(&nft::declaration("inet", TABLE, &ruleset(support))) {
            Err(nft::Error::Refused { .. }) => Ok(false),
            checked => checked.map(|()| true),
        };

    let mut support = Support {
        rewrites,
        source_validation: false,
        udp_replies: false,
        conntrack_labels: false,
        socket_lookups: false,
    };
    if !is_accepted(support)? {
        return Ok(None);
    }

    for with_part in PARTS {
        if is_accepted(with_part(support))? {
            support = with_part(support);
        }
    }
    Ok(Some(support))
}
