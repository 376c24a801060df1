//! The egress address that applies to a connection.

use std::net::{IpAddr, SocketAddr};

use vswitch::tables::{EgressPath, Route, Tables};
use vswitch::verdict::Reason;

use super::world::Known;
use super::{Explained, Verdict};
use crate::compile::egress::applying;

/// Adds the address and its holder to a connection from `pod` that is otherwise forwarded.
pub(super) fn add(known: &Known<'_>, tables: &Tables, pod: IpAddr, explained: &mut Explained) {
    let Explained { answer, details } = explained;
    let is_external = |address: &IpAddr| {
        tables.route(*address) == Route::Outside
            && !matches!(address, IpAddr::V4(v4) if v4.is_link_local())
            && !known.addresses().is_of_node(*address)
    };
    let endpoints = answer.endpoints.iter().filter_map(|text| text.parse::<SocketAddr>().ok());
    let mut external = endpoints.map(|endpoint| endpoint.ip()).filter(is_external);
    let is_pending = |to| {
        known.own.is_some_and(|(_, own)| own.egress_path(pod, to) == Some(EgressPath::Pending))
    };
    if external.clone().any(is_pending) {
        let why =
            "an EgressAddress may select the pod, whose Pod object has not arrived or was deleted";
        (answer.verdict, answer.reason) =
            (Verdict::Drop, format!("{why} ({})", Reason::PolicyPending));
        answer.endpoints.clear();
        details.source = None;
        return;
    }
    let Some(object) = external.find_map(|to| applying(known.state, pod, to)) else { return };
    let title = format!("EgressAddress {}", object.name);
    let address = object.address(pod.is_ipv4());
    let holder = known.world.live.as_ref().map(|live| {
        let holder = live.plan.egress.addresses.get(&address?)?.tenure.holder()?;
        Some(&live.plan.nodes.map.members.get(&holder)?.name)
    });
    let (verdict, why) = match (address, holder) {
        (None, _) if object.is_substitute() => (Verdict::Drop, format!("{title} is invalid")),
        (None, _) => {
            let family = if pod.is_ipv4() { "IPv4" } else { "IPv6" };
            (Verdict::Reject, format!("{title} has no {family} address"))
        }
        (Some(address), Some(None)) => {
            (Verdict::Drop, format!("no node holds {address} of {title}"))
        }
        (Some(address), holder) => {
            let place = holder.flatten().map_or("the node that holds it", String::as_str);
            details.source = Some(format!("SNAT to {address} ({title}) on {place}"));
            answer.masquerade = true;
            if answer.service.is_none() {
                answer.reason = format!("to an external host, through {place}");
            }
            return;
        }
    };
    (answer.verdict, answer.reason) = (verdict, format!("{why} ({})", Reason::NatPorts));
    answer.endpoints.clear();
    details.source = None;
}
