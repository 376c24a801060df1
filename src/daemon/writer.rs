//! Writes to the API server what people look for there: that the node's network is up, addresses of load
//! balancers, and events of objects that cannot be honoured.
//!
//! What each node knows best, it writes itself. What all nodes know alike, the one writes that holds the Lease.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use conf::source::kubernetes::Api;
use conf::source::kubernetes::reflector::Failure;
use http::Method;
use jiff::Timestamp;
use serde_json::Value;

use crate::control::{SharedControl, WriteBack};
use crate::kubernetes::election::{Election, RENEW_PAUSE, Turn};
use crate::kubernetes::writes::{self, LEASE, Notice, Write};

/// How often the node says that its network is up: the condition's heartbeat.
const HEARTBEAT_PAUSE: Duration = Duration::from_secs(300);

/// The same while its Node object does not say so, as one that was made anew: in a cloud it gets no pods until then.
const UNKNOWN_PAUSE: Duration = Duration::from_secs(10);

/// How often the same is said of the same object.
const REPEAT_PAUSE: Duration = Duration::from_secs(3600);

/// Most events at a time, and most that are remembered as told.
const EVENTS_PER_TURN: usize = 5;
const TOLD_MAX: usize = 2000;

/// Most addresses that are written at a time.
const INGRESS_PER_TURN: usize = 20;

/// Writes for ever.
pub async fn run(api: Api, control: SharedControl, node: String) {
    let mut writer = Writer {
        api,
        election: Election::new(&node, LEASE),
        node,
        heartbeat_at: None,
        told: BTreeMap::new(),
    };
    loop {
        tokio::time::sleep(RENEW_PAUSE).await;
        let gathered = control.with(|control| control.write_back()).await;
        // A panic there ends the daemon by another way.
        let Ok(gathered) = gathered else { return };
        writer.turn(gathered).await;
    }
}

struct Writer {
    api: Api,
    node: String,
    election: Election,
    heartbeat_at: Option<Instant>,
    /// What was told of whom, and when.
    told: BTreeMap<Notice, Instant>,
}

impl Writer {
    async fn turn(&mut self, gathered: WriteBack) {
        let now = Instant::now();
        let pause = if gathered.is_known { HEARTBEAT_PAUSE } else { UNKNOWN_PAUSE };
        if gathered.ready && self.heartbeat_at.is_none_or(|at| at.elapsed() >= pause) {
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
        self.tell(notices).await;
    }

    async fn elect(&mut self) {
        let now = Instant::now();
        let lease = match self.api.get(&writes::lease_path(Some(LEASE))).await {
            Ok(body) => match serde_json::from_slice::<Value>(&body) {
                Ok(lease) => Some(lease),
                Err(error) => return tracing::debug!(%error, "the Lease cannot be read"),
            },
            Err(Failure::NotServed) => None,
            Err(failure) => return tracing::debug!(%failure, "the Lease cannot be had"),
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

    async fn tell(&mut self, notices: Vec<Notice>) {
        self.told.retain(|_, at| at.elapsed() < REPEAT_PAUSE);
        for notice in untold(notices, &self.told).into_iter().take(EVENTS_PER_TURN) {
            if self.told.len() >= TOLD_MAX {
                return;
            }
            if self.write(&writes::event(&notice, &self.node, Timestamp::now())).await {
                self.told.insert(notice, Instant::now());
            }
        }
    }

    /// Whether it was written. What was not is tried again with the next turn, as far as it still is so.
    async fn write(&self, write: &Write) -> bool {
        let Write { method, path, media_type, body } = write;
        let method = match *method {
            "POST" => Method::POST,
            "PUT" => Method::PUT,
            _ => Method::PATCH,
        };
        match self.api.send(method, path, media_type, body.to_string().into_bytes()).await {
            Ok(_) => true,
            // Another node was faster.
            Err(Failure::Refused { status: 409, .. }) => false,
            Err(failure) => {
                tracing::debug!(path, %failure, "the API server does not take what is written");
                false
            }
        }
    }
}

/// What is new, each once: several ports of a Service may have the same fault.
fn untold(notices: Vec<Notice>, told: &BTreeMap<Notice, Instant>) -> Vec<Notice> {
    let mut new = BTreeSet::new();
    let is_new = |notice: &Notice| !told.contains_key(notice) && new.insert(notice.clone());
    notices.into_iter().filter(is_new).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_is_said_once_in_a_turn_and_not_again() {
        let notice = |name: &str| Notice {
            kind: "Service".into(),
            namespace: "shop".into(),
            name: name.into(),
            uid: String::new(),
            reason: "AddressConflict",
            note: "TCP port 80 is another's".into(),
        };
        let told = BTreeMap::from([(notice("a"), Instant::now())]);
        let notices = ["c", "a", "b", "c", "b"].map(notice).to_vec();
        assert_eq!(untold(notices, &told), ["c", "b"].map(notice));
    }
}
