//! The metrics of tunnel encryption.

use api::encryption::{EncryptionStatus, LinkState};
use plumbing::metrics::Sample;

use crate::control::Control;

pub(super) fn sample(control: Option<&mut Control>) -> Sample {
    let encryption = control.map(|control| control.encryption().status()).unwrap_or_default();
    Sample::new(move |out| {
        let EncryptionStatus { links, dropped, .. } = &encryption;
        out.gauges(
            "weft_encryption_links",
            "Links to live peers, by state",
            LinkState::ALL.map(|state| {
                let count = links.values().filter(|link| link.state == state).count();
                ([("state", state.name().to_owned())], count as f64)
            }),
        )?;
        out.counters(
            "weft_encryption_dropped",
            "Datagrams dropped by tunnel encryption, by reason",
            dropped.iter().map(|(reason, count)| ([("reason", reason.clone())], *count)),
        )
    })
}
