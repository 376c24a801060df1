//! Logging of the packets that policies deny.

use std::collections::BTreeMap;
use std::iter;
use std::net::IpAddr;
use std::time::Instant;

use api::events::{Code, EventLog};
use plan::explain::describe_lookup;
use vswitch::flows::FlowTable;
use vswitch::pipeline::domains::{Client, LookedUp};
use vswitch::policy::denial::Denial;
use vswitch::policy::{Direction, RuleName};
use vswitch::tables::Tables;

use crate::control::diagnostics::Diagnostics;

/// Maximum number of denials logged individually per collection.
const DENIALS_LOGGED: usize = 10;

/// Maximum number of isolating policies named in one log line.
const POLICIES_NAMED: usize = 8;

/// Logs the denials since the last call. Similar denials are aggregated.
pub(in crate::control) fn log_denials(
    diagnostics: &mut Diagnostics,
    tables: &Tables,
    flows: &FlowTable,
    mut observe: impl FnMut(&Denial),
) {
    let mut grouped: BTreeMap<DenialKey, (Denial, u64)> = BTreeMap::new();
    for denial in iter::from_fn(|| flows.denials().take()) {
        observe(&denial);
        let packets = denial.packets;
        let (_, sum) = grouped.entry(key(&denial)).or_insert((denial, 0));
        *sum += packets;
    }
    let mut suppressed = flows.denials().take_lost();
    for (ix, (denial, packets)) in
        interleaved(grouped.into_values(), |(denial, _)| denial.from).enumerate()
    {
        if ix < DENIALS_LOGGED {
            let client = Client::find(tables, flows, denial.from);
            let names = client.map(|client| client.names(denial.to, Instant::now()));
            log_denial(&diagnostics.events, &denial, names.iter().flatten().next(), packets);
        } else {
            suppressed += packets;
        }
    }
    diagnostics.denials_suppressed += suppressed;
    if suppressed > 0 {
        let text = format!("{suppressed} more packets were denied or audited");
        diagnostics.events.emit(Code::PolicyDenialsUntold, text, &[("packets", &suppressed)]);
    }
}

/// Orders `items` so that every sender's first item precedes any sender's second, and so on.
fn interleaved<T>(
    items: impl Iterator<Item = T>,
    sender: impl Fn(&T) -> IpAddr,
) -> impl Iterator<Item = T> {
    let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
    let rank = |item| {
        let count = counts.entry(sender(&item)).or_default();
        *count += 1;
        (*count, item)
    };
    let mut ranked: Vec<(usize, T)> = items.map(rank).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, item)| item)
}

fn log_denial(events: &EventLog, denial: &Denial, lookup: Option<&LookedUp>, packets: u64) {
    let Denial { direction, from, to, protocol, port, is_audited, .. } = denial;
    let own = &*denial.subject.name;
    let peer = denial.peer.as_ref().map(|peer| &*peer.name);
    let (from_pod, to_pod) = match direction {
        Direction::Egress => (Some(own), peer),
        Direction::Ingress => (peer, Some(own)),
    };
    let name = |pod: Option<&str>, address| match pod {
        Some(pod) => format!("{pod} ({address})"),
        None => format!("{address}"),
    };
    let what = match port {
        0 => protocol.to_string(),
        port => format!("{protocol} {port}"),
    };
    let policies: Vec<&str> =
        denial.isolating().iter().take(POLICIES_NAMED).map(|policy| policy.as_str()).collect();
    let policies = match &denial.rule {
        Some(rule) => rule.policy.as_str().to_owned(),
        None => policies.join(" "),
    };
    let why = match &denial.rule {
        Some(rule) => format!("rule {} of {} denies it", rule.rule, title(rule)),
        None => format!("no rule of the policies that isolate {own} accepts it ({policies})"),
    };
    let verb = if *is_audited { "would be denied" } else { "denied" };
    let looked_up =
        lookup.map(|lookup| format!(" ({})", describe_lookup(lookup))).unwrap_or_default();
    let to_name = lookup.map_or("", |lookup| &lookup.name);
    let text = format!(
        "{direction} {verb}: {} to {}{looked_up}, {what}: {why}",
        name(from_pod, from),
        name(to_pod, to)
    );
    let rule = denial.rule.as_ref().map(|rule| rule.rule.to_string()).unwrap_or_default();
    let (from_pod, to_pod) = (from_pod.unwrap_or_default(), to_pod.unwrap_or_default());
    let about: [(&str, &dyn ToString); 11] = [
        ("direction", direction),
        ("from", from),
        ("from_pod", &from_pod),
        ("to", to),
        ("to_pod", &to_pod),
        ("to_name", &to_name),
        ("protocol", protocol),
        ("port", port),
        ("policy", &policies),
        ("rule", &rule),
        ("packets", &packets),
    ];
    let code = if *is_audited { Code::PolicyAudited } else { Code::PolicyDenied };
    let about = about.iter().filter(|(_, value)| !value.to_string().is_empty());
    events.emit(code, text, &about.copied().collect::<Vec<_>>());
}

fn title(rule: &RuleName) -> String {
    format!("{} ({} tier)", rule.policy, rule.policy.tier())
}

type DenialKey = (bool, Direction, String, String, String, u16, String);

/// Returns the key by which denials are aggregated.
fn key(denial: &Denial) -> DenialKey {
    let peer = match (&denial.peer, denial.direction) {
        (Some(peer), _) => peer.name.to_string(),
        (None, Direction::Egress) => denial.to.to_string(),
        (None, Direction::Ingress) => denial.from.to_string(),
    };
    let rule = denial.rule.as_ref().map(|rule| rule.to_string()).unwrap_or_default();
    let (protocol, port) = (denial.protocol.to_string(), denial.port);
    let own = denial.subject.name.to_string();
    (denial.is_audited, denial.direction, own, peer, protocol, port, rule)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quiet_sender_is_logged_before_a_busy_one_repeats() {
        let order: Vec<u8> =
            interleaved([1, 1, 1, 2].into_iter(), |n| [10, 0, 0, *n].into()).collect();
        assert_eq!(order, [1, 2, 1, 1]);
    }
}
