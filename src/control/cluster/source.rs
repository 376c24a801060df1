//! The source of the cluster's objects: a manifest directory or the Kubernetes API server.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use conf::cluster::{Object, ObjectName};
use conf::source::kubernetes::snapshot::Snapshot;
use conf::source::kubernetes::{Health, SharedObjects};
use conf::source::manifests::Counts;
use conf::source::{self, Listing, SharedDirectory, Update};
use overlay::subnet::SubnetMap;

use super::ClusterView;
use crate::api::ProblemTopic;
use crate::control::context::{Context, now_unix_s};
use crate::control::problems::Topic;

/// Most refused objects that one change writes to the log.
const LINES_MAX: usize = 20;

/// How often what is refused in a cluster is looked for: there, something changes all the time.
const LOOK_PAUSE: Duration = Duration::from_secs(5);

/// The source, and what has been reported about it.
#[derive(Debug, Default)]
pub(super) struct SourceState {
    pub(super) objects: Option<source::Objects>,
    /// Refused objects that the log has named.
    told: Vec<String>,
    /// When the log named them last, and whether there may be others since.
    told_at: Option<Instant>,
    untold: bool,
    /// Since when the API server does not answer, and whether all that is known is remembered, as far as the
    /// problem tells it.
    trouble_told: Option<(Option<Instant>, bool)>,
    /// When the objects were as they are remembered, in seconds since 1970, until the API server has told them all.
    remembered_unix_s: Option<u64>,
}

impl ClusterView {
    /// Takes up the directory of manifests, and what is in it at first.
    pub(in crate::control) fn set_directory(
        &mut self,
        cx: &mut Context,
        directory: SharedDirectory,
        first: Update,
    ) {
        self.source.objects = Some(source::Objects::Manifests(directory));
        self.update_objects(cx, first);
        self.set_synced(cx);
    }

    /// Takes up where objects come from in a Kubernetes cluster. None of them is known yet.
    pub(in crate::control) fn set_kubernetes(&mut self, objects: SharedObjects) {
        self.source.objects = Some(source::Objects::Kubernetes(objects));
    }

    /// Takes up what has changed in a Kubernetes cluster, or how its API server is doing.
    pub(in crate::control) fn update_kubernetes(&mut self, cx: &mut Context, update: Update) {
        self.source.untold |= !update.changes.is_empty();
        self.apply(cx, update.changes);
        let Some(health) = self.api_health() else { return };
        let was_remembered = health.complete && self.source.remembered_unix_s.take().is_some();
        if health.complete && !self.shared.is_synced() {
            self.set_synced(cx);
        } else if !was_remembered {
            return self.tell_trouble(cx, &health);
        }
        tracing::info!(server = health.server, "the objects of the cluster are known");
        self.tell_trouble(cx, &health);
    }

    /// Takes up what was known of a Kubernetes cluster before this start: it is in force until the API server tells
    /// what there is.
    ///
    /// Not what is said of pods that were attached here later: a pod of the same name may have other labels, and its
    /// port stays shut until they are known.
    pub(in crate::control) fn restore_kubernetes(
        &mut self,
        cx: &mut Context,
        snapshot: Snapshot,
        ipam: &ipam::Ipam,
    ) {
        let Some(source::Objects::Kubernetes(objects)) = self.source.objects.clone() else {
            return;
        };
        let Snapshot { taken_unix_s, objects: mut remembered, .. } = snapshot;
        let later: BTreeSet<ObjectName> = (ipam.iter())
            .filter(|held| held.record.created_unix_s >= taken_unix_s)
            .filter_map(|held| held.record.pod.as_ref())
            .map(|pod| ObjectName::new(pod.namespace.as_str(), pod.name.as_str()))
            .collect();
        remembered.retain(|object| match object {
            Object::Pod(pod) => !later.contains(&pod.id),
            Object::Namespace(_)
            | Object::Node(_)
            | Object::ServiceCidr(_)
            | Object::Service(_)
            | Object::EndpointSlice(_)
            | Object::Secret(_)
            | Object::NetworkPolicy(_)
            | Object::ClusterPolicy(_) => true,
        });
        let count = remembered.len();
        let changes = objects.restore(remembered);
        self.source.remembered_unix_s = Some(taken_unix_s);
        self.apply(cx, changes);
        self.set_synced(cx);
        tracing::info!(
            objects = count,
            taken_unix_s,
            "the cluster is taken up as it was known before"
        );
        self.tell_trouble(cx, &objects.health());
    }

    /// Forgets what is only remembered of a pod that comes now: one of the same name may have had other labels, and
    /// its port stays shut until they are known.
    pub(in crate::control) fn forget_remembered_pod(&mut self, cx: &mut Context, pod: &ipam::Pod) {
        if self.source.remembered_unix_s.is_none() {
            return;
        }
        if let Some(source::Objects::Kubernetes(objects)) = &self.source.objects {
            let id = ObjectName::new(pod.namespace.as_str(), pod.name.as_str());
            let forgotten = objects.forget_remembered_pod(&id);
            self.apply(cx, forgotten.into_iter().collect());
        }
    }

    /// How old the objects are that are remembered, in seconds; `None` once the API server has told them all.
    pub(in crate::control) fn remembered_s(&self) -> Option<u64> {
        let taken_unix_s = self.source.remembered_unix_s?;
        Some(now_unix_s().saturating_sub(taken_unix_s))
    }

    /// Looks for what is refused, now and then. Called about once a second.
    pub(in crate::control) fn look_for_refused(&mut self, cx: &mut Context) {
        let is_due = self.source.told_at.is_none_or(|at| at.elapsed() >= LOOK_PAUSE);
        if self.source.untold && is_due {
            self.source.untold = false;
            self.source.told_at = Some(Instant::now());
            self.tell_refused(cx);
        }
    }

    /// How the API server is doing; `None` where objects come from files.
    pub(in crate::control) fn api_health(&self) -> Option<Health> {
        match &self.source.objects {
            Some(source::Objects::Kubernetes(objects)) => Some(objects.health()),
            Some(source::Objects::Manifests(_)) | None => None,
        }
    }

    fn tell_trouble(&mut self, cx: &mut Context, health: &Health) {
        let topic = Topic::Node(ProblemTopic::Kubernetes);
        let remembered = self.source.remembered_unix_s.is_some();
        // At a start nothing is new yet, which is no trouble until the server was asked in vain.
        let trouble = health.reason.as_ref().map(|_| (health.stale_since, remembered));
        if self.source.trouble_told == trouble {
            return;
        }
        self.source.trouble_told = trouble;
        let Some(reason) = &health.reason else {
            return cx.diagnostics.clear(&topic);
        };
        let known = match (health.complete, remembered) {
            (true, _) => {
                "What is known stays in force, and new pods get addresses; what has changed since is not known"
            }
            (false, true) => {
                "What was known before this start is in force (`weft status` says how old it is); what has changed \
                 since is not known"
            }
            (false, false) => {
                "The cluster's objects are not known yet, so its Services and names are not served"
            }
        };
        let objects = &cx.config.objects;
        let is_led_there = objects.kubeconfig.is_some()
            || !objects.api_servers.is_empty()
            || objects.kubelet_kubeconfig.as_ref().is_some_and(|file| file.exists());
        let hint = match health.complete || is_led_there {
            true => "",
            false => {
                ". Without kube-proxy nobody leads to the Service `kubernetes` yet: set api_servers under [objects]"
            }
        };
        let text = format!(
            "the API server {} does not tell of the cluster: {reason}. {known}. It is asked again all the time{hint}",
            health.server
        );
        cx.diagnostics.raise(topic, text);
    }

    /// Marks the initial sync complete: an object that is missing from the cache does not exist.
    fn set_synced(&self, cx: &mut Context) {
        self.shared.set_synced();
        cx.dirty.synced = true;
        cx.dirty.host = true;
    }

    /// Takes up what has changed in the directory of manifests.
    pub(in crate::control) fn update_objects(&mut self, cx: &mut Context, update: Update) {
        let changes = update.changes.len();
        self.apply(cx, update.changes);
        self.tell_refused(cx);
        if changes > 0 {
            tracing::info!(changes, files = update.files, "objects taken up");
        }
    }

    /// Writes to the log what is refused now and was not before, and raises how much that is.
    fn tell_refused(&mut self, cx: &mut Context) {
        let Some(source) = self.source.objects.clone() else { return };
        let (counts, refused, closed) = {
            let state = self.shared.read();
            let refused = source.refused(&state);
            let refused: Vec<String> = refused.iter().map(ToString::to_string).collect();
            let closed = if refused.is_empty() { 0 } else { state.closed_policies() };
            (source.counts(&state), refused, closed)
        };
        let (problem, dir) = match &source {
            source::Objects::Manifests(directory) => {
                let problem = directory.lock().problem().map(str::to_owned);
                (problem, format!("{}/", cx.config.objects.dir.display()))
            }
            source::Objects::Kubernetes(_) => (None, String::new()),
        };
        let new = refused.iter().filter(|line| !self.source.told.contains(line));
        for line in new.take(LINES_MAX) {
            tracing::warn!("refused: {dir}{line}");
        }
        self.source.told = refused;
        self.source.told.truncate(LINES_MAX * 50);
        let topic = Topic::Node(ProblemTopic::Objects);
        // A directory that was never made is the way to say that there are no objects.
        let is_missing = problem.as_ref().is_some_and(|text| text.contains("No such file"));
        match (problem, counts.refused) {
            (Some(problem), _) if !is_missing || counts.files > 0 => {
                cx.diagnostics
                    .raise(topic, format!("{problem}. What was read before stays in force"));
            }
            (_, 0) => cx.diagnostics.clear(&topic),
            (_, count) => {
                let shut = match closed {
                    0 => String::new(),
                    _ => format!(", {closed} of them policies that shut their pods until then"),
                };
                let text = format!(
                    "objects are refused: {count}{shut}; `weft objects` says which, and why"
                );
                cx.diagnostics.raise(topic, text);
            }
        }
    }

    /// All objects, and what became of them.
    pub(in crate::control) fn listing(&self, cx: &Context, map: &SubnetMap) -> Listing {
        let Some(source) = &self.source.objects else { return Listing::default() };
        let mut listing = source.listing(&self.shared.read());
        let mut problems: std::collections::BTreeMap<&ObjectName, Vec<&str>> = Default::default();
        for (id, text) in self.service_tables.problems() {
            problems.entry(id).or_default().push(text);
        }
        for object in listing.accepted.iter_mut().filter(|object| object.kind == "Service") {
            let id = ObjectName::new(object.namespace.as_str(), object.name.as_str());
            let found = problems.get(&id).into_iter().flatten();
            object.notes.extend(found.map(|text| (*text).to_owned()));
            object.notes.extend(self.balancers.describe(cx, map, &id));
        }
        listing
    }

    /// How many objects there are.
    pub(in crate::control) fn object_counts(&self) -> Counts {
        let Some(source) = &self.source.objects else { return Counts::default() };
        source.counts(&self.shared.read())
    }
}
