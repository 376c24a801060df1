//! The containers that their runtime reports as not healthy, and the pods that fail a probe.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, mem};

use anyhow::Result;
use api::containers::Health;
use overlay::state_file;
use serde::{Deserialize, Serialize};

/// The file in the run directory that keeps them unready through a restart of the daemon.
pub(crate) const FILE: &str = "unhealthy.json";

/// How long a container stays unready without a new report.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
struct Document {
    version: u32,
    containers: BTreeMap<String, Health>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    failing: BTreeSet<FailingPod>,
}

/// A pod that fails a readiness probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::control) struct FailingPod {
    pub(in crate::control) address: IpAddr,
    pub(in crate::control) created_unix_s: u64,
}

#[derive(Debug, Default)]
pub(in crate::control) struct HealthStates {
    failing: BTreeSet<FailingPod>,
    /// By container ID, with the time of the report.
    states: BTreeMap<String, (Health, Instant)>,
    /// Why podman's watcher cannot arrange a container's name servers, with the time of the report.
    dns_failures: BTreeMap<String, (String, Instant)>,
    is_unsaved: bool,
}

impl HealthStates {
    /// Returns whether the container's health has changed.
    pub(super) fn set(&mut self, id: &str, health: Health, now: Instant) -> bool {
        let before = match health.failure() {
            Some(_) => self.states.insert(id.to_owned(), (health, now)),
            None => self.states.remove(id),
        };
        let has_changed = before.map_or(Health::Healthy, |(before, _)| before) != health;
        self.is_unsaved |= has_changed;
        has_changed
    }

    pub(super) fn set_dns_failure(&mut self, id: &str, failure: Option<String>, now: Instant) {
        match failure {
            Some(why) => self.dns_failures.insert(id.to_owned(), (why, now)),
            None => self.dns_failures.remove(id),
        };
    }

    /// Whether `pod` failed when the results were last set, perhaps by the previous daemon.
    pub(in crate::control) fn has_failed(&self, pod: FailingPod) -> bool {
        self.failing.contains(&pod)
    }

    pub(in crate::control) fn set_failing(&mut self, pods: BTreeSet<FailingPod>) {
        self.is_unsaved |= self.failing != pods;
        self.failing = pods;
    }

    pub(super) fn dns_problem(&self) -> Option<String> {
        let (id, (why, _)) = self.dns_failures.first_key_value()?;
        Some(format!("the podman container {id:.12} may miss names: {why}"))
    }

    /// Forgets old reports. Returns whether there were any.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        self.dns_failures.retain(|_, (_, at)| now <= *at + TIMEOUT);
        let has_any = self.states.extract_if(.., |_, (_, at)| *at + TIMEOUT < now).count() > 0;
        self.is_unsaved |= has_any;
        has_any
    }

    /// Returns each container's ID with the reason.
    pub(in crate::control) fn failures(&self) -> impl Iterator<Item = (&str, &'static str)> {
        self.states.iter().filter_map(|(id, (health, _))| Some((id.as_str(), health.failure()?)))
    }

    pub(super) fn save(&mut self, dir: &Path) -> Result<()> {
        if mem::take(&mut self.is_unsaved) {
            let containers =
                self.states.iter().map(|(id, (health, _))| (id.clone(), *health)).collect();
            state_file::write(
                &dir.join(FILE),
                &serde_json::to_vec(&Document {
                    version: 1,
                    containers,
                    failing: self.failing.clone(),
                })?,
            )?;
        }
        Ok(())
    }

    pub(in crate::control) fn load(&mut self, dir: &Path, now: Instant) -> Result<()> {
        let Document { containers, failing, .. } = match fs::read(dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            bytes => serde_json::from_slice(&bytes?)?,
        };
        self.states = containers.into_iter().map(|(id, health)| (id, (health, now))).collect();
        self.failing = failing;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_outlasts_the_daemon_but_not_its_reporter() {
        let (dir, now) = (tempfile::tempdir().unwrap(), Instant::now());
        let [mut old, mut new] = [HealthStates::default(), HealthStates::default()];
        assert!(old.set("bad", Health::Unhealthy, now) && !old.set("good", Health::Healthy, now));
        old.save(dir.path()).unwrap();
        new.load(dir.path(), now).unwrap();
        assert_eq!(Vec::from_iter(new.failures()), [("bad", "the container is unhealthy")]);
        assert!(
            !new.expire(now + Duration::from_secs(29)) && new.expire(now + Duration::from_secs(31))
        );
    }

    #[test]
    fn a_dns_failure_is_reported_while_its_reporter_runs() {
        let (mut states, now) = (HealthStates::default(), Instant::now());
        states.set_dns_failure("c1", Some("read-only".to_owned()), now);
        assert!(states.dns_problem().unwrap().contains("c1 may miss names: read-only"));
        states.expire(now + 2 * TIMEOUT);
        assert_eq!(states.dns_problem(), None);
    }
}
