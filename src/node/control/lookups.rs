//! The link between the DNS server and the policies.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use dns::recursion::{Permission, QueryName};
use dns::resolver::Response;
use plan::{Plan, recursion};
use tokio::sync::Notify;
use vswitch::flows::FlowTable;
use vswitch::pipeline::domains::{self, Client};
use vswitch::policy::Direction;
use vswitch::policy::denial::Denial;
use vswitch::tables::{Route, Tables};

use super::containers::DockerEndpoint;
use super::own_lookups::{OwnLookup, OwnLookups};

/// Added to each TTL, for the time between a response and the connection that it leads to.
const GRACE_S: u32 = 2;

/// Interval between the removals of expired lookups, each of which reads all flows.
const TIDY_INTERVAL: Duration = Duration::from_secs(10);

/// Records the lookups of the local pods. Those without such rules may get one later.
#[derive(Debug)]
pub(crate) struct LookupRecorder {
    flows: Arc<FlowTable>,
    /// The switch's tables.
    tables: ArcSwapOption<Tables>,
    /// The latest plan.
    plan: ArcSwapOption<Plan>,
    lifetime_min_s: u32,
    /// Whether the flow log names external servers by the lookups.
    pub(crate) has_flow_log: bool,
    /// Whether the lookups are being saved for the next daemon.
    is_closed: AtomicBool,
    own: Mutex<OwnLookups>,
    /// Signals that the denials have been collected.
    round: Notify,
}

impl LookupRecorder {
    pub(super) fn new(flows: Arc<FlowTable>, lifetime_min_s: u32, has_flow_log: bool) -> Self {
        Self {
            flows,
            tables: ArcSwapOption::empty(),
            plan: ArcSwapOption::empty(),
            lifetime_min_s,
            has_flow_log,
            is_closed: false.into(),
            own: Mutex::default(),
            round: Notify::new(),
        }
    }

    /// Records a response, and returns whether it may be sent. The next daemon would not know of a
    /// response after the last save, so the client has to ask that daemon instead.
    pub(super) fn record(&self, client: IpAddr, response: &Response<'_>) -> bool {
        let tables = self.tables.load();
        let client = tables.as_ref().and_then(|tables| Client::find(tables, &self.flows, client));
        let Some(client) = client else {
            if !response.is_local() {
                let addresses = response.addresses().map(|(address, _)| address);
                self.own().note_relayed(&response.name(), addresses);
            }
            return true;
        };
        let (has_rules, is_local) = (client.has_domain_rules(), response.is_local());
        if is_local && !has_rules {
            return true;
        }
        let addresses = response.addresses().map(|(address, ttl_s)| {
            (address, ttl_s.saturating_add(GRACE_S).max(self.lifetime_min_s))
        });
        client.record(&response.name(), is_local, addresses, Instant::now());
        !(has_rules && self.is_closed.load(Ordering::SeqCst))
    }

    /// Says whether the policies of `client` let its query for `name` leave the cluster.
    pub(crate) fn permission(&self, client: IpAddr, name: QueryName<'_>) -> Permission {
        let plan = self.plan.load();
        plan.as_ref().map_or(Permission::Unknown, |plan| recursion::permission(plan, client, name))
    }

    /// See [`DockerEndpoint::restricts_names`].
    pub(crate) fn restricts_names(&self, endpoint: &DockerEndpoint) -> bool {
        self.plan.load().as_ref().is_none_or(|plan| endpoint.restricts_names(plan))
    }

    pub(super) fn set_plan(&self, plan: &Arc<Plan>) {
        self.plan.store(Some(Arc::clone(plan)));
    }

    /// Whether a rule with domain names applies to `client`.
    fn has_domain_rules(&self, client: IpAddr) -> bool {
        let tables = self.tables.load();
        let client = tables.as_ref().and_then(|tables| Client::find(tables, &self.flows, client));
        client.is_some_and(|client| client.has_domain_rules())
    }

    /// Whether any egress rule applies to `client`.
    pub(crate) fn has_egress_rules(&self, client: IpAddr) -> bool {
        let tables = self.tables.load();
        let subject = tables.as_ref().and_then(|tables| tables.policies().subject(client));
        subject.is_some_and(|subject| subject.rules(Direction::Egress).is_some())
            || self.has_domain_rules(client)
    }

    /// Takes a denial as a sign that the pod has resolved a name elsewhere.
    pub(super) fn note_denial(&self, denial: &Denial) {
        if denial.direction == Direction::Egress && self.has_domain_rules(denial.from) {
            self.own().note_denial(denial.from, denial.to);
        }
    }

    /// Lets [`Self::next_own_lookups`] return.
    pub(super) fn end_round(&self) {
        self.round.notify_one();
    }

    /// Waits for the next round, and returns the queries to make on behalf of pods.
    pub(crate) async fn next_own_lookups(&self) -> BTreeSet<OwnLookup> {
        self.round.notified().await;
        let Some(tables) = self.tables() else { return BTreeSet::new() };
        let ruled = |pod| Client::find(&tables, &self.flows, pod).filter(Client::has_domain_rules);
        self.own().take_due(&self.flows.lookups().pods(), ruled, Instant::now())
    }

    fn own(&self) -> MutexGuard<'_, OwnLookups> {
        self.own.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the switch's tables, once it has any.
    pub(super) fn tables(&self) -> Option<Arc<Tables>> {
        self.tables.load_full()
    }

    /// Applies tables before the workers get them. If they `have_all_pods`, the lookups of any other
    /// pod are forgotten.
    pub(super) fn set_tables(&self, tables: &Arc<Tables>, have_all_pods: bool) {
        let before = self.tables.swap(Some(Arc::clone(tables)));
        for pod in self.flows.lookups().pods() {
            let with_rules =
                |tables| Client::find(tables, &self.flows, pod).filter(Client::has_domain_rules);
            if let (None, Some(client)) =
                (before.as_deref().and_then(with_rules), with_rules(tables))
            {
                client.revive_lookups(self.lifetime_min_s, Instant::now());
            }
        }
        if have_all_pods {
            self.flows.lookups().retain_pods(|pod| matches!(tables.route(pod), Route::Port(_)));
        }
    }

    /// Withholds all further responses that a rule depends on.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }

    /// Removes expired lookups if that is `due`, and then sets the next time.
    pub(super) fn tidy(&self, tables: &Tables, due: &mut Instant, now: Instant) {
        if now >= *due {
            *due = now + TIDY_INTERVAL;
            domains::tidy(tables, &self.flows, now);
        }
    }
}
