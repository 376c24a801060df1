//! One announcer per interface, with their reports merged.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{pending, poll_fn};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::task::Poll;

use overlay::node_id::NodeId;
use plan::announcements::election::{Incumbents, Plan, Plans};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Report, replace, run_with};

/// The channels of one interface's announcer, which ends when they are dropped.
struct Channels {
    plan: watch::Sender<Arc<Plan>>,
    report: watch::Receiver<Report>,
}

/// Announces on all interfaces for the node `me` until the `plans` channel closes. The nodes that
/// are `handing_over` keep their addresses although they do not answer.
pub async fn run_all(
    me: NodeId,
    mut plans: watch::Receiver<Plans>,
    mut incumbents: watch::Receiver<Incumbents>,
    mut handing_over: watch::Receiver<BTreeSet<NodeId>>,
    report: watch::Sender<Report>,
) {
    let (mut links, mut tasks) = (BTreeMap::<String, Channels>::new(), JoinSet::new());
    plans.mark_changed();
    loop {
        tokio::select! {
            changed = plans.changed() => {
                if changed.is_err() {
                    return;
                }
                let plans = plans.borrow_and_update();
                links.retain(|interface, _| plans.contains_key(interface));
                for (interface, plan) in plans.iter() {
                    let plan = without_probes(plan, me, &handing_over.borrow());
                    let link = links.entry(interface.clone()).or_insert_with(|| {
                        let (plan, planned) = watch::channel(Arc::clone(&plan));
                        let (reporter, report) = watch::channel(Report::default());
                        let incumbents = incumbents.clone();
                        tasks.spawn(async move { run_with(me, planned, &incumbents, reporter).await });
                        Channels { plan, report }
                    });
                    link.plan.send_if_modified(|old| replace(old, plan));
                }
            }
            Ok(()) = handing_over.changed() => plans.mark_changed(),
            Ok(()) = incumbents.changed() => {
                links.values().for_each(|link| link.plan.send_modify(|_| {}));
            }
            () = any_report(&mut links) => {}
            Some(ended) = tasks.join_next() => {
                if let Err(error) = ended && error.is_panic() {
                    resume_unwind(error.into_panic());
                }
            }
        }
        let (mut holders, mut problems) = (BTreeMap::new(), Vec::new());
        for link in links.values_mut() {
            let report = link.report.borrow_and_update();
            holders.extend(&report.holders);
            problems.extend(report.problem.clone());
        }
        let problem = (!problems.is_empty()).then(|| problems.join("; "));
        report.send_if_modified(|old| replace(old, Report { holders, problem }));
    }
}

/// Returns `plan` without the underlay addresses of the `spared` nodes, so that no probe is sent to them.
fn without_probes(plan: &Arc<Plan>, me: NodeId, spared: &BTreeSet<NodeId>) -> Arc<Plan> {
    let mut plan = Arc::clone(plan);
    for id in spared.iter().filter(|id| **id != me) {
        Arc::make_mut(&mut plan).wanted.nodes.remove(id);
    }
    plan
}

/// Waits until one of the announcers has a new report.
async fn any_report(links: &mut BTreeMap<String, Channels>) {
    let mut changes = Vec::from_iter(links.values_mut().map(|link| {
        Box::pin(async {
            // The channel closes only if the task panics, which joining it reports.
            if link.report.changed().await.is_err() {
                pending::<()>().await;
            }
        })
    }));
    poll_fn(|cx| match changes.iter_mut().any(|change| change.as_mut().poll(cx).is_ready()) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}
