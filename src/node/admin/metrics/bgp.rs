//! The metrics of BGP sessions.

use api::bgp::BgpSession;
use plumbing::metrics::Sample;

use crate::control::Control;

pub(super) fn sample(control: Option<&mut Control>) -> Sample {
    let sessions = control.map(|control| control.bgp().status().sessions).unwrap_or_default();
    Sample::new(move |out| {
        let by_router = |value: fn(&BgpSession) -> usize| {
            sessions.iter().map(move |session| {
                ([("router", session.router.to_string())], value(session) as f64)
            })
        };
        out.gauges(
            "weft_bgp_session_up",
            "1 if the BGP session is established",
            by_router(|session| session.established.into()),
        )?;
        out.gauges(
            "weft_bgp_announced_prefixes",
            "Prefixes announced to the router",
            by_router(|session| session.announced),
        )
    })
}
