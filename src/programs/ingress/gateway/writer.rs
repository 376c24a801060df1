//! The loop that compares the API server's state with the latest compilation, and writes the difference.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use conf::cluster::ObjectName;
use conf::cluster::gateway::{GROUP, Key, Kind, Spec};
use conf::source::kubernetes::Api;
use conf::source::kubernetes::reflector::Failure;
use conf::source::kubernetes::writes::{APPLY, MERGE, OBJECT};
use futures_util::future::join_all;
use http::Method;
use jiff::Timestamp;
use proxy::live::Live;
use proxy::translate::gateway::{CLASS, CONTROLLER, Outcome, Outcomes};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::leader::Leader;
use super::observed::{Observed, Services, Stored, elements};
use super::services::{self, Allocator};
use super::statuses::Context;

/// Minimum interval between rounds.
const PAUSE: Duration = Duration::from_millis(100);

/// Interval between rounds while another replica leads, or while a write waits for its retry.
const POLL: Duration = Duration::from_secs(1);

/// Interval after which a failed write is retried.
const RETRY: Duration = Duration::from_secs(10);

/// Maximum numbers of statuses in a round, and of those that are written at a time.
const ROUND_MAX: usize = 256;
const CONCURRENCY: usize = 8;

/// Keeps the API server current, from the first table until the watches end.
pub(crate) async fn run(api: Api, live: Arc<Live>, mut observed: watch::Receiver<Observed>) {
    let leader = Leader::new(&observed.borrow().namespace);
    let mut writer = Writer {
        api,
        leader,
        allocator: Allocator::default(),
        services: HashMap::new(),
        statuses: HashMap::new(),
    };
    if let Err(error) = writer.leader.observe(&writer.api).await {
        tracing::warn!("cannot read the Lease for Gateway API: {error:#}");
    }
    let (mut generation, mut logged) = (live.generation.subscribe(), None);
    while generation.wait_for(|generation| *generation > 0).await.is_ok() {
        let (current, outcomes) =
            (observed.borrow_and_update().clone(), live.compiled.load().outcomes.clone());
        let result = writer.round(&current, &outcomes).await;
        let problem = result.as_ref().err().map(|error| format!("{error:#}"));
        if let Some(problem) = problem.as_ref().filter(|_| problem != logged) {
            tracing::warn!("cannot update Gateway API objects, retrying: {problem}");
        }
        logged = problem;
        tokio::time::sleep(PAUSE).await;
        tokio::select! {
            _ = generation.changed() => {}
            changed = observed.changed() => if changed.is_err() {
                return;
            },
            () = tokio::time::sleep(POLL), if !matches!(result, Ok(true)) => {}
        }
    }
}

struct Writer {
    api: Api,
    leader: Leader,
    allocator: Allocator,
    /// The latest write for each Gateway whose Service is not as wanted.
    services: HashMap<ObjectName, Attempt<ServiceChange>>,
    statuses: HashMap<Key, Attempt<StatusInputs>>,
}

/// A write, or a comparison that has found none to be needed. It is not repeated for the same input,
/// so a server that drops a field causes no loop.
struct Attempt<T> {
    input: T,
    retry_at: Option<Instant>,
    error: Option<String>,
}

impl<T: PartialEq> Attempt<T> {
    fn new(input: T, error: Option<String>) -> Self {
        Self { input, retry_at: error.is_some().then(|| Instant::now() + RETRY), error }
    }

    fn covers(&self, input: &T) -> bool {
        self.input == *input && self.retry_at.is_none_or(|at| Instant::now() < at)
    }
}

#[derive(PartialEq)]
struct ServiceChange {
    /// The resource version of the Service, or null.
    version: Value,
    action: Action,
}

#[derive(PartialEq)]
enum Action {
    /// `None` if no target port is free.
    Apply(Option<Value>),
    Delete,
    /// The Gateway is unknown, but the watch of Gateways may lag behind that of Services.
    DeleteIfOrphaned,
}

struct StatusInputs {
    stored: Arc<Stored>,
    outcome: Arc<Outcome>,
    release: String,
    service_error: Option<String>,
}

impl PartialEq for StatusInputs {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.stored, &other.stored)
            && Arc::ptr_eq(&self.outcome, &other.outcome)
            && (&self.release, &self.service_error) == (&other.release, &other.service_error)
    }
}

impl Writer {
    /// Returns whether there was nothing to do, and nothing waits for a retry.
    async fn round(&mut self, observed: &Observed, outcomes: &Outcomes) -> Result<bool> {
        let class = Key { kind: Kind::GatewayClass, id: ObjectName::new("", CLASS) };
        let lacks_class = observed.release.is_some() && !observed.objects.contains_key(&class);
        let has_service_changes = !self.service_changes(&observed.services, outcomes).is_empty();
        let mut patches = self.status_patches(observed, outcomes);
        if !lacks_class && !has_service_changes && patches.is_empty() {
            let of_services = self.services.values().map(|attempt| attempt.retry_at);
            return Ok(of_services
                .chain(self.statuses.values().map(|attempt| attempt.retry_at))
                .all(|at| at.is_none()));
        } else if !self.leader.acquire(&self.api).await.context("cannot get the Lease")? {
            return Ok(false);
        }
        if has_service_changes {
            self.write_services(&observed.namespace, outcomes).await?;
            // A Gateway's status depends on whether that has succeeded.
            patches = self.status_patches(observed, outcomes);
        }
        self.write_statuses(patches).await;
        if lacks_class {
            let class = json!({
                "apiVersion": format!("{GROUP}/v1"), "kind": "GatewayClass",
                "metadata": {"name": CLASS}, "spec": {"controllerName": CONTROLLER},
            });
            let path = format!("/apis/{GROUP}/v1/gatewayclasses");
            unless_outdated(
                self.api.send(Method::POST, &path, OBJECT, class.to_string().into()).await,
            )?;
        }
        Ok(false)
    }

    fn service_changes(
        &mut self,
        existing: &Services,
        outcomes: &Outcomes,
    ) -> BTreeMap<ObjectName, ServiceChange> {
        self.allocator.observe(existing, Instant::now());
        let mut changes = BTreeMap::new();
        let mut add = |id: ObjectName, current: &Value, action| {
            changes.insert(
                id,
                ServiceChange { version: current["metadata"]["resourceVersion"].clone(), action },
            );
        };
        // A Gateway without a valid port keeps its Service, and so its address.
        for Outcome { object, ports, .. } in
            outcomes.iter().map(Arc::as_ref).filter(|outcome| !outcome.ports.is_empty())
        {
            let (id, Spec::Gateway(spec)) = (&object.key.id, &object.spec) else { continue };
            let current = existing.get(&services::name(id)).unwrap_or_default();
            match self.allocator.service(id, spec, ports) {
                Some(wanted) if services::needs_replacement(current, &wanted) => {
                    add(id.clone(), current, Action::Delete);
                }
                Some(wanted) if services::is_current(current, &wanted) => {}
                wanted => add(id.clone(), current, Action::Apply(wanted)),
            }
        }
        for (id, current) in
            existing.values().filter_map(|service| Some((services::owner(service)?, service)))
        {
            match outcomes.get(&Key { kind: Kind::Gateway, id: id.clone() }) {
                Some(outcome) if outcome.status.skipped.is_none() => {}
                Some(_) => add(id, current, Action::Delete),
                None => add(id, current, Action::DeleteIfOrphaned),
            }
        }
        self.services.retain(|id, _| changes.contains_key(id));
        changes.retain(|id, change| !self.services.get(id).is_some_and(|last| last.covers(change)));
        changes
    }

    async fn write_services(&mut self, namespace: &str, outcomes: &Outcomes) -> Result<()> {
        // The watch may not show the latest target ports yet.
        let root = format!("/api/v1/namespaces/{namespace}/services");
        let list: Value =
            serde_json::from_slice(&self.api.get(&root).await.map_err(anyhow::Error::msg)?)?;
        let named = elements(&list["items"]).filter_map(|service| {
            Some((service["metadata"]["name"].as_str()?.to_owned(), service.clone()))
        });
        let changes = self.service_changes(&named.collect(), outcomes);
        for (id, change) in changes {
            if !self.leader.acquire(&self.api).await? {
                break;
            }
            let result =
                self.write_service(&format!("{root}/{}", services::name(&id)), &id, &change).await;
            // These can be needed again with the same input.
            let may_recur = change.version.is_null() || change.action == Action::DeleteIfOrphaned;
            let mut attempt = Attempt::new(
                change,
                new_error(self.services.get(&id), result, &format!("Service of Gateway {id}")),
            );
            attempt.retry_at =
                attempt.retry_at.or_else(|| may_recur.then(|| Instant::now() + RETRY));
            self.services.insert(id, attempt);
        }
        Ok(())
    }

    async fn write_service(
        &self,
        path: &str,
        id: &ObjectName,
        change: &ServiceChange,
    ) -> Result<()> {
        match &change.action {
            Action::Apply(service) => {
                let service = service.as_ref().context("no target port is free")?.to_string();
                let path = format!("{path}?fieldManager=weft-gateway&force=true");
                return self
                    .api
                    .send(Method::PATCH, &path, APPLY, service.into())
                    .await
                    .map(drop)
                    .map_err(anyhow::Error::msg);
            }
            Action::DeleteIfOrphaned => {
                let key = Key { kind: Kind::Gateway, id: id.clone() };
                match self.api.get(&object_path(&format!("{GROUP}/v1"), &key)).await {
                    Err(Failure::NotServed) => {}
                    found => return found.map(drop).map_err(anyhow::Error::msg),
                }
            }
            Action::Delete => {}
        }
        let options = json!({"preconditions": {"resourceVersion": change.version}});
        unless_outdated(
            self.api.send(Method::DELETE, path, OBJECT, options.to_string().into()).await,
        )
    }

    /// Returns the statuses to write, those of Gateways before those of routes.
    fn status_patches(
        &mut self,
        observed: &Observed,
        outcomes: &Outcomes,
    ) -> Vec<(StatusInputs, Value)> {
        self.statuses.retain(|key, _| observed.objects.contains_key(key));
        let mut patches = Vec::new();
        for (key, stored) in &observed.objects {
            let Some(outcome) =
                outcomes.get(key).filter(|outcome| outcome.object.generation == stored.generation)
            else {
                continue;
            };
            let inputs = StatusInputs {
                stored: Arc::clone(stored),
                outcome: Arc::clone(outcome),
                release: observed
                    .release
                    .as_ref()
                    .filter(|_| key.kind == Kind::GatewayClass)
                    .cloned()
                    .unwrap_or_default(),
                service_error: self.services.get(&key.id).and_then(|attempt| attempt.error.clone()),
            };
            if patches.len() == ROUND_MAX {
                break;
            } else if self.statuses.get(key).is_some_and(|last| last.covers(&inputs)) {
                continue;
            }
            let context = Context {
                generation: stored.generation,
                now: Timestamp::now(),
                release: &inputs.release,
                service_error: inputs.service_error.as_deref(),
                warnings: &outcome.object.warnings,
            };
            let current = serde_json::from_str(&stored.status).expect("it was written as JSON");
            match context.patch(key.kind, &outcome.status, &current) {
                Some(patch) => patches.push((inputs, patch)),
                None => drop(self.statuses.insert(key.clone(), Attempt::new(inputs, None))),
            }
        }
        patches
    }

    async fn write_statuses(&mut self, mut patches: Vec<(StatusInputs, Value)>) {
        while !patches.is_empty() {
            let api = &self.api;
            let writes = patches.drain(..CONCURRENCY.min(patches.len())).map(|(inputs, status)| async move {
                let path = object_path(&inputs.stored.api_version, &inputs.outcome.object.key) + "/status";
                let body = json!({"metadata": {"resourceVersion": inputs.stored.resource_version}, "status": status});
                (inputs, unless_outdated(api.send(Method::PATCH, &path, MERGE, body.to_string().into()).await))
            });
            for (inputs, result) in join_all(writes).await {
                let key = inputs.outcome.object.key.clone();
                let error = new_error(self.statuses.get(&key), result, &format!("status of {key}"));
                self.statuses.insert(key, Attempt::new(inputs, error));
            }
        }
    }
}

fn object_path(api_version: &str, Key { kind, id }: &Key) -> String {
    let scope = if id.namespace.is_empty() {
        String::new()
    } else {
        format!("/namespaces/{}", id.namespace)
    };
    format!("/apis/{api_version}{scope}/{}/{}", kind.plural(), id.name)
}

/// A write to an object that has changed or gone is no failure: the watch brings the new state.
fn unless_outdated(response: Result<Vec<u8>, Failure>) -> Result<()> {
    match response {
        Ok(_) | Err(Failure::NotServed | Failure::Refused { status: 409, .. }) => Ok(()),
        Err(failure) => Err(anyhow!(failure)),
    }
}

/// Returns the error of a write, and logs it unless the `last` attempt had the same.
fn new_error<T>(last: Option<&Attempt<T>>, result: Result<()>, subject: &str) -> Option<String> {
    let error = format!("{:#}", result.err()?);
    if last.is_none_or(|last| last.error.as_ref() != Some(&error)) {
        tracing::warn!("cannot write the {subject}, retrying: {error}");
    }
    Some(error)
}
