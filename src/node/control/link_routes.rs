//! Sends the traffic of LoadBalancer IPs and egress addresses out by the link that has the address.
//! A router that checks source addresses drops it on any other.

use std::time::{Duration, Instant};

use cni::link::{LinkTraffic, Netlink};
use plan::Plan;

use super::context::Context;
use super::diagnostics::Subject;
use super::pod_routes::everything;

/// Interval between comparisons with the host's routes and rules.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct LinkRoutes {
    /// What was last applied without an error.
    applied: Option<Vec<LinkTraffic>>,
    next_check: Option<Instant>,
}

impl LinkRoutes {
    /// Applies the plan. Call this only when it has all objects, because it removes other rules.
    pub(super) fn maintain(&mut self, cx: &mut Context, now: Instant) {
        if cx.config.secondary {
            return;
        }
        let traffic = traffic(&cx.plan);
        let is_due = !traffic.is_empty() && self.next_check.is_none_or(|next| now >= next);
        if !is_due && self.applied.as_ref() == Some(&traffic) {
            return;
        }

        let result = Netlink::open().and_then(|mut netlink| netlink.route_by_link(&traffic));
        self.next_check = Some(now + CHECK_INTERVAL);
        // A host without any such address need not have policy routing.
        let error = result.err().filter(|_| !traffic.is_empty());
        self.applied = error.is_none().then_some(traffic);

        let problem = error.map(|error| {
            format!(
                "LoadBalancer IPs and egress addresses may use the wrong link: {error}. Retrying"
            )
        });
        cx.diagnostics.set_problem(Subject::LinkRoutes, problem);
    }
}

fn traffic(plan: &Plan) -> Vec<LinkTraffic> {
    let links = &plan.announcements.plans;
    let mut traffic = Vec::new();

    for (interface, link) in links {
        let addresses = link.wanted.addresses.keys().copied();
        for address in addresses.filter(|address| !plan.egress.addresses.contains_key(address)) {
            let destination = everything(address);
            traffic.push(LinkTraffic {
                source: address,
                destination,
                address,
                interface: interface.clone(),
            });
        }
    }

    for rule in &plan.egress.routes.rules.rules {
        let Some(address) = rule.held() else { continue };
        let link = links.iter().find(|(_, link)| link.wanted.addresses.contains_key(&address));
        let Some((interface, _)) = link else { continue };
        for &source in &rule.pods {
            for &destination in &rule.destinations {
                traffic.push(LinkTraffic {
                    source,
                    destination,
                    address,
                    interface: interface.clone(),
                });
            }
        }
    }
    traffic
}
