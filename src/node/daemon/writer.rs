//! The task that writes to the API server: the node's network condition, LoadBalancer IPs, and
//! Events for rejected objects.
//!
//! Each node writes its own state. The holder of the Lease writes the cluster-wide state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use conf::source::kubernetes::Api;
use conf::source::kubernetes::election::{Election, RENEW_PAUSE, Turn};
use conf::source::kubernetes::reflector::Failure;
use conf::source::kubernetes::writes::{self, LEASE, Notice, Write};
use http::Method;
use jiff::Timestamp;
use serde_json::Value;

use crate::control::{SharedControl, Subject, WriteBack};

/// Interval between heartbeats of the node's network condition.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(300);

/// The interval while the Node object lacks the condition, for example after it was recreated. In a
/// cloud, no pods are scheduled to the node until it is set.
const UNSET_INTERVAL: Duration = Duration::from_secs(10);

/// Minimum interval between identical Events.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3600);

/// Maximum number of Events per round.
const EVENTS_PER_TURN: usize = 5;
/// Maximum number of Events tracked for deduplication.
const SENT_MAX: usize = 2000;

/// Maximum number of LoadBalancer status updates per round.
const INGRESS_PER_TURN: usize = 20;

/// Runs the writer until the control plane panics.
pub async fn run(api: Api, control: SharedControl, node: String) {
    let mut writer = Writer {
        api,
        election: Election::new(&node, LEASE),
        node,
        heartbeat_at: None,
        sent: BTreeMap::new(),
        forbidden: BTreeMap::new(),
    };
    loop {
        tokio::time::sleep(RENEW_PAUSE).await;
        let gathered = control.with(|control| control.write_back()).await;
        // The main loop handles a panic of the control plane.
        let Ok(gathered) = gathered else { return };
        writer.turn(gathered).await;
        let problem = writer.forbidden.values().next().map(|message| {
            format!("the API server forbids a status update: {message}. Check Weft's ClusterRole and admission policy")
        });
        let is_leader = writer.election.acts(Instant::now());
        let report = control.with(move |control| {
            control.links().set_leader(is_leader);
            control.report_problem(Subject::ApiWrites, problem);
        });
        if report.await.is_err() {
            return;
        }
    }
}

struct Writer {
    api: Api,
    node: String,
    election: Election,
    heartbeat_at: Option<Instant>,
    /// When each Event was last sent.
    sent: BTreeMap<Notice, Instant>,
    /// The status updates that were forbidden in this round, by path.
    forbidden: BTreeMap<String, String>,
}

impl Writer {
    async fn turn(&mut self, gathered: WriteBack) {
        self.forbidden.clear();
        let now = Instant::now();
        let interval = if gathered.is_known { HEARTBEAT_INTERVAL } else { UNSET_INTERVAL };
        if gathered.ready && self.heartbeat_at.is_none_or(|at| at.elapsed() >= interval) {
            let write = writes::network_available(&self.node, Timestamp::now(), gathered.is_known);
            if self.write(&write).await {
                self.heartbeat_at = Some(now);
            }
        }
        if gathered.is_candidate {
            self.elect().await;
        }
        let mut notices = gathered.own;
        if self.election.acts(Instant::now()) {
            for write in gathered.ingress.iter().take(INGRESS_PER_TURN) {
                self.write(write).await;
            }
            notices.extend(gathered.of_all);
        }
        self.send_events(notices).await;
    }

    async fn elect(&mut self) {
        let now = Instant::now();
        let lease = match self.api.get(&writes::lease_path(Some(LEASE))).await {
            Ok(body) => match serde_json::from_slice::<Value>(&body) {
                Ok(lease) => Some(lease),
                Err(error) => return tracing::debug!(%error, "cannot parse the Lease"),
            },
            Err(Failure::NotServed) => None,
            Err(failure) => return tracing::debug!(%failure, "cannot get the Lease"),
        };
        let (method, path, body) = match self.election.turn(lease.as_ref(), now, Timestamp::now()) {
            Turn::Leave => return,
            Turn::Create(body) => ("POST", writes::lease_path(None), body),
            Turn::Update(body) => ("PUT", writes::lease_path(Some(LEASE)), body),
        };
        if self.write(&Write { method, path, media_type: writes::OBJECT, body }).await {
            self.election.won(now);
        }
    }

    async fn send_events(&mut self, notices: Vec<Notice>) {
        self.sent.retain(|_, at| at.elapsed() < REPEAT_INTERVAL);
        for notice in unsent(notices, &self.sent).into_iter().take(EVENTS_PER_TURN) {
            if self.sent.len() >= SENT_MAX {
                return;
            }
            if self.write(&writes::event(&notice, &self.node, Timestamp::now())).await {
                self.sent.insert(notice, Instant::now());
            }
        }
    }

    /// Returns whether the write succeeded. The next round retries it if it is still needed.
    async fn write(&mut self, write: &Write) -> bool {
        let Write { method, path, media_type, body } = write;
        let method = match *method {
            "POST" => Method::POST,
            "PUT" => Method::PUT,
            _ => Method::PATCH,
        };
        match self.api.send(method, path, media_type, body.to_string().into_bytes()).await {
            Ok(_) => true,
            // Another node wrote first.
            Err(Failure::Refused { status: 409, .. }) => false,
            Err(Failure::Refused { status: 403, message, .. }) if path.ends_with("/status") => {
                self.forbidden.insert(path.clone(), message);
                false
            }
            Err(failure) => {
                tracing::debug!(path, %failure, "cannot write to the API server");
                false
            }
        }
    }
}

/// Returns the unsent notices without duplicates, which several ports of one Service can cause.
fn unsent(notices: Vec<Notice>, sent: &BTreeMap<Notice, Instant>) -> Vec<Notice> {
    let mut new = BTreeSet::new();
    let is_new = |notice: &Notice| !sent.contains_key(notice) && new.insert(notice.clone());
    notices.into_iter().filter(is_new).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_are_deduplicated() {
        let notice = |name: &str| Notice {
            kind: "Service".into(),
            namespace: "shop".into(),
            name: name.into(),
            uid: String::new(),
            reason: "AddressConflict",
            note: "TCP port 80 is in use".into(),
        };
        let sent = BTreeMap::from([(notice("a"), Instant::now())]);
        let notices = ["c", "a", "b", "c", "b"].map(notice).to_vec();
        assert_eq!(unsent(notices, &sent), ["c", "b"].map(notice));
    }
}
