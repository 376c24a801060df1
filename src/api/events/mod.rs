//! The node's events. Each has a [`Code`], is written to the log and is sent to `weft watch`.

mod codes;
mod gossip;
pub mod recent;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use jiff::{Timestamp, Unit};
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;

pub use self::codes::{Code, Level};
pub use self::gossip::log_gossip;

/// Events buffered per watcher. A slower watcher loses the oldest and receives their count.
pub const WAITING_MAX: usize = 1024;

/// An event, as printed on one line by `weft watch -o json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRecord {
    /// The sequence number within one daemon run, from 1. A gap indicates missed events.
    pub seq: u64,
    /// The time in UTC (RFC 3339).
    pub time: Timestamp,
    /// The name of the reporting node.
    pub node: String,
    /// The code: see `docs/events.md`.
    pub code: String,
    /// The severity.
    pub level: Level,
    /// The human-readable message.
    pub text: String,
    /// Structured fields, such as `node`, `prefix` and `address`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub about: BTreeMap<String, String>,
}

/// A publisher of events to the log and to all watchers. Cheap to clone.
#[derive(Debug, Clone)]
pub struct EventLog {
    node: Arc<str>,
    seq: Arc<AtomicU64>,
    watchers: broadcast::Sender<Arc<EventRecord>>,
}

impl EventLog {
    /// Creates the event log of the node named `node`.
    pub fn new(node: &str) -> Self {
        let (watchers, _) = broadcast::channel(WAITING_MAX);
        Self { node: node.into(), seq: Arc::default(), watchers }
    }

    /// Emits an event with the structured fields `about`.
    pub fn emit(&self, code: Code, text: impl Into<String>, about: &[(&str, &dyn ToString)]) {
        let name = code.as_str();
        let level = code.level();
        let text = text.into();

        let about: BTreeMap<_, _> =
            about.iter().map(|(name, value)| ((*name).to_owned(), value.to_string())).collect();
        let named: String = about.iter().map(|(name, value)| format!(" {name}={value}")).collect();
        match level {
            Level::Info => tracing::info!(code = name, "{text}{named}"),
            Level::Warn => tracing::warn!(code = name, "{text}{named}"),
            Level::Error => tracing::error!(code = name, "{text}{named}"),
        }
        let record = EventRecord {
            seq: self.seq.fetch_add(1, Ordering::Relaxed) + 1,
            time: now(),
            node: self.node.to_string(),
            code: name.to_owned(),
            level,
            text,
            about,
        };
        // Sending fails if there are no watchers.
        let _no_watchers = self.watchers.send(Arc::new(record));
    }

    /// Subscribes to future events.
    pub fn watch(&self) -> Watch {
        Watch { node: Arc::clone(&self.node), events: self.watchers.subscribe() }
    }
}

/// A subscription to events.
#[derive(Debug)]
pub struct Watch {
    node: Arc<str>,
    events: broadcast::Receiver<Arc<EventRecord>>,
}

impl Watch {
    /// Waits for the next event. Missed events yield an `events-lost` record. Returns `None` once
    /// the log is dropped.
    pub async fn next(&mut self) -> Option<Arc<EventRecord>> {
        match self.events.recv().await {
            Ok(record) => Some(record),
            Err(broadcast::error::RecvError::Lagged(lost)) => Some(Arc::new(self.lost(lost))),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }

    /// Returns the synthetic record for missed events, with sequence number 0.
    fn lost(&self, lost: u64) -> EventRecord {
        let code = Code::EventsLost;
        EventRecord {
            seq: 0,
            time: now(),
            node: self.node.to_string(),
            code: code.as_str().to_owned(),
            level: code.level(),
            text: format!("{lost} events were missed because they were read too slowly"),
            about: [("lost".to_owned(), lost.to_string())].into(),
        }
    }
}

/// Returns the current time, rounded to milliseconds.
fn now() -> Timestamp {
    let now = Timestamp::now();
    now.round(Unit::Millisecond).unwrap_or(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn watcher_receives_only_later_events() {
        let log = EventLog::new("n1");
        log.emit(Code::DaemonStarted, "weftd started", &[]);
        let mut watch = log.watch();
        log.emit(Code::NodeUp, "node n2 is up", &[("node", &"n2"), ("underlay", &"192.0.2.2")]);
        let record = watch.next().await.unwrap();
        assert_eq!((record.seq, record.code.as_str(), record.level), (2, "node-up", Level::Info));
        assert_eq!(record.about["underlay"], "192.0.2.2");
        let line = serde_json::to_string(&*record).unwrap();
        assert!(line.contains(r#""level":"info""#) && line.contains(r#""node":"n1""#), "{line}");
        assert_eq!(serde_json::from_str::<EventRecord>(&line).unwrap(), *record);
        drop(log);
        assert_eq!(watch.next().await, None);
    }

    #[tokio::test]
    async fn slow_watcher_receives_the_missed_count() {
        let log = EventLog::new("n1");
        let mut watch = log.watch();
        let all = WAITING_MAX as u64 + 10;
        for _ in 0..all {
            log.emit(Code::Synced, "the map is complete", &[]);
        }
        let lost = watch.next().await.unwrap();
        assert_eq!((lost.code.as_str(), lost.about["lost"].as_str()), ("events-lost", "10"));
        for seq in 11..=all {
            assert_eq!(watch.next().await.unwrap().seq, seq);
        }
    }
}
