//! Network policy evaluation for each candidate endpoint of a connection.

use std::collections::BTreeSet;
use std::iter;
use std::net::{IpAddr, SocketAddr};

use conf::cluster::ObjectName;
use ipnetwork::IpNetwork;
use vswitch::policy::{Named, Question, Traffic};
use vswitch::service::Protocol;
use vswitch::tables::Route;
use vswitch::verdict::Reason;

use super::domains::Names;
use super::ends::{node_at, node_of};
use super::world::Known;
use super::{Explained, Verdict};
use crate::compile::policies::{Scope, owner, policy_mode};
use crate::policy::Evaluator;
use crate::policy::explain::PolicyAnswer;

/// Returns the names under which the source has looked up an endpoint or its Service.
type NamesOf<'n> = dyn Fn(IpAddr, Traffic) -> Names + 'n;

/// Adds policy results to `explained`. The verdict becomes `Drop` if every endpoint is denied.
/// `names` is called only for a source whose rules have domain names.
pub(super) fn add(
    known: &Known<'_>,
    (from, names): (IpAddr, &NamesOf<'_>),
    protocol: Protocol,
    endpoints: &[(IpAddr, u16)],
    explained: &mut Explained,
) {
    if explained.answer.verdict != Verdict::Forward || endpoints.is_empty() {
        return;
    }
    let governing = |address| policy_address(known, address);
    let ends = iter::once(from).chain(endpoints.iter().map(|(address, _)| *address));
    let pods = ends.filter_map(|address| owner(known.state, governing(address)));
    let pods: BTreeSet<ObjectName> = pods.map(|view| view.id.clone()).collect();
    let mode = policy_mode(&known.config.policy);
    let evaluator = Evaluator::with_mode(known.state.clone(), Scope::Pods(pods), mode);
    let subject = evaluator.tables().table().subject(governing(from));
    let rules = subject.and_then(|subject| subject.egress.as_ref());
    let has_domains = rules.is_some_and(|rules| rules.has_domains());
    let answer = |(address, port): &(IpAddr, u16)| {
        let traffic = Traffic::Port { protocol, port: *port };
        let found = has_domains.then(|| names(*address, traffic));
        let note = found.as_ref().and_then(|found| found.note.clone());
        explained.details.notes.extend(note.filter(|_| endpoints.len() == 1));
        let names: Vec<Named<'_>> = found.iter().flat_map(Names::named).collect();

        let is_own_node = is_own_node(known, governing(from), governing(*address));
        let explain = |from, to| {
            evaluator.explain_by_name(Question { from, to, traffic, is_own_node }, &names)
        };
        let answer = PolicyAnswer {
            egress: explain(governing(from), *address).egress,
            ingress: explain(from, governing(*address)).ingress,
        };
        (SocketAddr::new(*address, *port).to_string(), answer)
    };
    let answers: Vec<(String, PolicyAnswer)> = endpoints.iter().map(answer).collect();
    let denied = answers.iter().filter(|(_, answer)| !answer.passes()).count();
    for candidate in explained.details.candidates.iter_mut().filter(|one| one.chosen) {
        let found = answers.iter().find(|(endpoint, _)| *endpoint == candidate.endpoint);
        if let Some((_, answer)) = found.filter(|(_, answer)| !answer.passes()) {
            candidate.why = format!("then denied: {}", denial(answer).1);
        }
    }
    // Report an allowed endpoint if there is one, otherwise the first denial.
    let is_dropped = denied == answers.len();
    let Some((_, reported)) = answers.into_iter().find(|(_, answer)| is_dropped || answer.passes())
    else {
        return;
    };
    if is_dropped {
        let (reason, why) = denial(&reported);
        explained.answer.verdict = Verdict::Drop;
        explained.answer.endpoints.clear();
        explained.answer.reason = format!("denied by policy: {why} ({reason})");
    } else if denied > 0 {
        explained.details.notes.push(format!(
            "policies deny {denied} of the {} endpoints: connections sent to them time out",
            endpoints.len()
        ));
    }
    explained.answer.egress = Some(reported.egress);
    explained.answer.ingress = Some(reported.ingress);
}

/// Returns the address whose policies govern `address`: that of its guest on any node, if it is in a
/// routed prefix, and otherwise itself.
fn policy_address(known: &Known<'_>, address: IpAddr) -> IpAddr {
    let Some(((_, tables), live)) = known.own.zip(known.world.live.as_ref()) else {
        return address;
    };
    if !matches!(tables.route(address), Route::Node(_)) {
        return tables.policy_address(address);
    }

    let prefixes = live.plan.addresses.guest_prefixes.iter().map(|guest| guest.prefix);
    let longest = prefixes.filter(|prefix| prefix.contains(address)).max_by_key(IpNetwork::prefix);
    let guest = longest.and_then(|prefix| {
        let members = live.shared.gossip.members.values().filter(|member| member.state.is_active());
        let mut attributes = members.filter_map(|member| live.shared.attributes.get(&member.id));
        attributes.find_map(|node| node.prefix_guests.get(&prefix).copied())
    });
    guest.unwrap_or(address)
}

/// Returns the drop reason and its explanation. Egress is checked first.
fn denial(answer: &PolicyAnswer) -> (Reason, &str) {
    if answer.egress.verdict.passes() {
        return (Reason::PolicyDeniedIngress, &answer.ingress.reason);
    }
    (Reason::PolicyDeniedEgress, &answer.egress.reason)
}

/// Whether one address is a pod's and the other belongs to that pod's node, either as a host
/// address or within its subnet.
fn is_own_node(known: &Known<'_>, from: IpAddr, to: IpAddr) -> bool {
    let is_on = |pod: IpAddr, node: IpAddr| {
        let on = owner(known.state, pod).and_then(|view| node_of(known, view));
        let at = owner(known.state, node).is_none().then(|| node_at(known, node)).flatten();
        on.zip(at).is_some_and(|(on, at)| on == at)
    };
    is_on(from, to) || is_on(to, from)
}
