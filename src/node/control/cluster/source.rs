//! The source of the cluster's objects: a manifest directory or the Kubernetes API server.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use api::ProblemTopic;
use api::check::REJECTED_OBJECTS;
use conf::cluster::parse::parse;
use conf::cluster::{Change, EgressAddress, Object, ObjectName};
use conf::source::kubernetes::snapshot::Snapshot;
use conf::source::kubernetes::{Health, SharedObjects};
use conf::source::manifests::Counts;
use conf::source::scan::Found;
use conf::source::{self, Listing, SharedDirectory, Update};
use conf::{NodeConfig, ObjectsConfig};
use overlay::subnet::SubnetMap;

use super::{ClusterView, node_name};
use crate::control::context::{Context, now_unix_s};
use crate::control::diagnostics::Subject;

/// The reason for refusing pods before the initial sync.
const UNKNOWN_OBJECTS: &str =
    "the cluster's Services and policies are not loaded yet: see the API server in `weft status`";

/// The same without Kubernetes.
const UNKNOWN_APPLIED: &str = "this node has not received the cluster's Services and policies from \
    a seed yet: see `weft status`. If it is the first node, list its own address in `seeds`";

/// Maximum number of rejected objects logged per change.
const LINES_MAX: usize = 20;

/// Minimum interval between scans for rejected objects. Kubernetes objects change constantly.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// The source, and what has been reported about it.
#[derive(Debug, Default)]
pub(super) struct SourceState {
    pub(super) objects: Option<source::Objects>,
    /// The rejected objects that have been logged.
    logged: Vec<String>,
    /// When rejected objects were last scanned for.
    scanned_at: Option<Instant>,
    /// Whether objects have changed since that scan.
    needs_scan: bool,
    /// The number of rejected objects in the last scan.
    rejected_count: usize,
    /// The reported API server problem: since when the objects are stale, and whether they come
    /// from the snapshot.
    reported_problem: Option<(Option<Instant>, bool)>,
    /// The Unix time of the restored snapshot, until the initial sync with the API server
    /// completes.
    snapshot_unix_s: Option<u64>,
    /// Whether the manifest directory has been read completely.
    is_whole: bool,
    /// Why that is not possible now, if it keeps new pods from starting.
    read_error: Option<String>,
    /// Whether the node has yet to receive the applied objects for the first time.
    awaits_applied: bool,
}

impl ClusterView {
    /// Sets a manifest directory as the source and applies its initial contents and the applied
    /// objects.
    pub(in crate::control) fn set_directory(
        &mut self,
        cx: &mut Context,
        directory: SharedDirectory,
        mut first: Update,
        mut applied: Vec<Found>,
    ) {
        self.edit_holdings(cx, &mut applied);
        first.changes.extend(directory.set_files(applied, |_, text| parse(text)).changes);
        self.source.objects = Some(source::Objects::Manifests(directory));
        self.update_objects(cx, first);
    }

    /// Sets the Kubernetes API server as the source. No objects are loaded yet.
    pub(in crate::control) fn set_kubernetes(&mut self, objects: SharedObjects) {
        self.source.objects = Some(source::Objects::Kubernetes(objects));
    }

    /// Applies changes in the Kubernetes objects or in the API server's health.
    pub(in crate::control) fn update_kubernetes(&mut self, cx: &mut Context, update: Update) {
        self.source.needs_scan |= !update.changes.is_empty();
        self.apply(cx, update.changes);
        self.report_egress_denial(cx);
        let Some(health) = self.api_health() else { return };
        self.compiled.reserve_api_server(&self.shared.read(), &health.server);
        let was_remembered = health.complete && self.source.snapshot_unix_s.take().is_some();
        if health.complete && !self.shared.is_synced() {
            self.shared.set_synced();
        } else if !was_remembered {
            return self.report_api_health(cx, &health);
        }
        tracing::info!(server = health.server, "cluster objects synced");
        self.report_api_health(cx, &health);
    }

    /// Applies the previous run's snapshot, which stays active until the API server lists the
    /// objects.
    ///
    /// Skips pods that were attached after the snapshot. A new pod with the same name may have
    /// different labels, so its traffic is denied until they are known.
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
            | Object::ClusterPolicy(_)
            | Object::EgressAddress(_) => true,
        });
        let count = remembered.len();
        let changes = objects.restore(remembered);
        self.source.snapshot_unix_s = Some(taken_unix_s);
        self.apply(cx, changes);
        self.shared.set_synced();
        tracing::info!(objects = count, taken_unix_s, "restored cluster objects from the snapshot");
        self.report_api_health(cx, &objects.health());
    }

    /// Applies the previous run's EgressAddresses, which stay active until the API server lists them.
    pub(in crate::control) fn restore_egress_addresses(
        &self,
        cx: &mut Context,
        saved: &[EgressAddress],
    ) {
        let Some(source::Objects::Kubernetes(objects)) = &self.source.objects else { return };
        let saved = saved.iter().map(|egress| Object::EgressAddress(egress.clone().into()));
        objects.restore(saved.collect());

        // The server's versions may be known already, but their updates arrive only after the startup.
        let known = objects.in_force().into_iter();
        let known = known.filter(|object| matches!(object, Object::EgressAddress(_)));
        let changes = Vec::from_iter(known.map(Change::Set));
        cx.dirty.objects.merge(self.shared.write().apply(changes));
    }

    fn report_egress_denial(&self, cx: &mut Context) {
        let Some(source::Objects::Kubernetes(objects)) = &self.source.objects else { return };
        let problem = objects.egress_denial().map(|why| {
            format!("changes to EgressAddresses are not seen: {why}. Apply this release's manifests, which permit reading them")
        });
        cx.diagnostics.set_problem(Subject::EgressObjects, problem);
    }

    /// Drops the snapshot's entry for a newly attached pod. It may have different labels than its
    /// predecessor of the same name, so its traffic is denied until they are known.
    pub(in crate::control) fn forget_remembered_pod(&mut self, cx: &mut Context, pod: &ipam::Pod) {
        if self.source.snapshot_unix_s.is_none() {
            return;
        }
        if let Some(source::Objects::Kubernetes(objects)) = &self.source.objects {
            let id = ObjectName::new(pod.namespace.as_str(), pod.name.as_str());
            let forgotten = objects.forget_remembered_pod(&id);
            self.apply(cx, forgotten.into_iter().collect());
        }
    }

    /// Returns the age of the restored snapshot in seconds; `None` after the initial sync.
    pub(in crate::control) fn snapshot_age_s(&self) -> Option<u64> {
        let taken_unix_s = self.source.snapshot_unix_s?;
        Some(now_unix_s().saturating_sub(taken_unix_s))
    }

    /// Reports rejected objects if a scan is due. Called about once a second.
    pub(in crate::control) fn scan_rejected(&mut self, cx: &mut Context) {
        let is_due = self.source.scanned_at.is_none_or(|at| at.elapsed() >= SCAN_INTERVAL);
        // A rejected object comes and goes without any update from the API server's source.
        let has_other_count = || match &self.source.objects {
            Some(objects @ source::Objects::Kubernetes(_)) => {
                objects.counts(&self.shared.read()).refused != self.source.rejected_count
            }
            Some(source::Objects::Manifests(_)) | None => false,
        };
        if is_due && (self.source.needs_scan || has_other_count()) {
            self.source.needs_scan = false;
            self.source.scanned_at = Some(Instant::now());
            self.report_rejected(cx);
        }
    }

    /// Returns the API server's health; `None` if objects come from manifests.
    pub(in crate::control) fn api_health(&self) -> Option<Health> {
        match &self.source.objects {
            Some(source::Objects::Kubernetes(objects)) => Some(objects.health()),
            Some(source::Objects::Manifests(_)) | None => None,
        }
    }

    fn report_api_health(&mut self, cx: &mut Context, health: &Health) {
        let topic = Subject::Node(ProblemTopic::Kubernetes);
        let remembered = self.source.snapshot_unix_s.is_some();
        // Stale objects at startup are not a problem until a request has failed.
        let trouble = health.reason.as_ref().map(|_| (health.stale_since, remembered));
        if self.source.reported_problem == trouble {
            return;
        }
        self.source.reported_problem = trouble;
        let Some(reason) = &health.reason else {
            return cx.diagnostics.clear(topic);
        };
        let known = match (health.complete, remembered) {
            (true, _) => {
                "The last known objects stay active and new pods get addresses, but changes are \
                 not seen"
            }
            (false, true) => {
                "The objects cached before this start are active (`weft status` shows their \
                 age), but changes are not seen"
            }
            (false, false) => {
                "The cluster's objects are not loaded yet, so Services and cluster DNS are \
                 unavailable"
            }
        };
        let objects = &cx.config.objects;
        let has_direct_address = objects.kubeconfig.is_some()
            || !objects.api_servers.is_empty()
            || objects.kubelet_kubeconfig.as_ref().is_some_and(|file| file.exists());
        let hint = match health.complete || has_direct_address {
            true => "",
            false => {
                ". Without kube-proxy, the Service `kubernetes` is not reachable yet: set \
                 api_servers under [objects]"
            }
        };
        let text = format!(
            "cannot list or watch API server {}: {reason}. {known}. Retrying{hint}",
            health.server
        );
        cx.diagnostics.raise(topic, text);
    }

    /// Applies changes in the manifest directory. The initial sync is complete once all of it has
    /// been read, because any part of it may contain a policy.
    pub(in crate::control) fn update_objects(&mut self, cx: &mut Context, mut update: Update) {
        if let Some(directory) = self.directory().cloned() {
            self.source.is_whole |= directory.is_delivered_whole();
            let directory = directory.lock();
            directory.refresh(&mut update.changes);
            cx.attributes.edit(|own| own.manifests = directory.digest());
        }
        self.apply_update(cx, update);
    }

    /// Applies changes in the applied objects. Until they are complete, the node is not synced.
    pub(in crate::control) fn update_applied(
        &mut self,
        cx: &mut Context,
        mut files: Vec<Found>,
        is_complete: bool,
    ) {
        self.source.awaits_applied = !is_complete;
        self.edit_holdings(cx, &mut files);
        if let Some(directory) = self.directory() {
            let update = directory.set_files(files, |_, text| parse(text));
            self.apply_update(cx, update);
        }
    }

    /// Applies the records of allocations among `files`, and removes them there.
    fn edit_holdings(&self, cx: &mut Context, files: &mut Vec<Found>) {
        let edits = source::take_holdings(files);
        cx.dirty.objects.merge(self.shared.write().edit_holdings(edits));
    }

    pub(in crate::control) fn directory(&self) -> Option<&SharedDirectory> {
        match &self.source.objects {
            Some(source::Objects::Manifests(directory)) => Some(directory),
            Some(source::Objects::Kubernetes(_)) | None => None,
        }
    }

    /// Describes why a new pod might lack its Services or its policies.
    pub(in crate::control) fn gap_in_objects(&self) -> Option<String> {
        let is_synced = self.shared.is_synced();
        let why = if self.source.awaits_applied { UNKNOWN_APPLIED } else { UNKNOWN_OBJECTS };
        self.gap_in_manifests().or_else(|| (!is_synced).then(|| why.to_owned()))
    }

    /// Describes a manifest that cannot be read, and may hold a new pod's policy.
    pub(in crate::control) fn gap_in_manifests(&self) -> Option<String> {
        let error = self.source.read_error.as_ref()?;
        Some(format!("policies may be missing: {error}"))
    }

    fn apply_update(&mut self, cx: &mut Context, update: Update) {
        let changes = update.changes.len();
        self.apply(cx, update.changes);
        cx.dirty.manifests = true;
        if self.source.is_whole && !self.source.awaits_applied && !self.shared.is_synced() {
            self.shared.set_synced();
        }
        self.report_rejected(cx);
        let problem = self.directory().and_then(|it| missing_directory(&cx.config, &it.lock()));
        cx.diagnostics.set_problem(Subject::ManifestDirectory, problem);
        let problem = self.directory().and_then(|it| it.lock().foreign_policy());
        cx.diagnostics.set_problem(Subject::ForeignPolicies, problem);
        if changes > 0 {
            tracing::info!(changes, files = update.files, "objects applied");
        }
    }

    /// Logs newly rejected objects and reports their total as a problem.
    fn report_rejected(&mut self, cx: &mut Context) {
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
                (directory.lock().read_error(), format!("{}/", cx.config.objects.dir.display()))
            }
            source::Objects::Kubernetes(_) => (None, String::new()),
        };
        let new = refused.iter().filter(|line| !self.source.logged.contains(line));
        for line in new.take(LINES_MAX) {
            tracing::warn!("rejected: {dir}{line}");
        }
        self.source.rejected_count = counts.refused;
        self.source.logged = refused;
        self.source.logged.truncate(LINES_MAX * 50);
        let fails_open = cx.config.manifests.fail_open;
        self.source.read_error = problem.clone().filter(|_| !fails_open);
        let topic = Subject::Node(ProblemTopic::Objects);
        match (problem, counts.refused) {
            (Some(problem), _) => {
                let effect = match self.shared.is_synced() {
                    true if fails_open => {
                        "With `fail_open` under [manifests], new pods may start without their policies. A \
                         restart would deny all pod traffic"
                    }
                    true => {
                        "The previously loaded objects stay active, but new pods are refused, and a restart \
                         would deny all pod traffic"
                    }
                    false => {
                        "Policies may be missing, so pod traffic is denied until this is fixed"
                    }
                };
                cx.diagnostics.raise(topic, format!("{problem}. {effect}"));
            }
            (_, 0) => cx.diagnostics.clear(topic),
            (_, count) => {
                let denying = match closed {
                    0 => String::new(),
                    _ => format!(
                        ", including {closed} policies that deny traffic for their pods until fixed"
                    ),
                };
                let text = format!(
                    "{REJECTED_OBJECTS}: {count}{denying}; see `weft objects` for the reasons"
                );
                cx.diagnostics.raise(topic, text);
            }
        }
    }

    /// Returns all objects, and whether each was accepted.
    pub(in crate::control) fn listing(&self, cx: &Context, map: &SubnetMap) -> Listing {
        let Some(source) = &self.source.objects else { return Listing::default() };
        let mut listing = source.listing(&self.shared.read());
        let mut problems: std::collections::BTreeMap<&ObjectName, Vec<&str>> = Default::default();
        for (id, text) in self.service_tables().problems() {
            problems.entry(id).or_default().push(text);
        }
        for object in listing.accepted.iter_mut().filter(|object| object.kind == "Service") {
            let id = ObjectName::new(object.namespace.as_str(), object.name.as_str());
            let found = problems.get(&id).into_iter().flatten();
            object.notes.extend(found.map(|text| (*text).to_owned()));

            let holders = self.announcer.holders();
            let name_of = |node| node_name(cx, map, node);
            object.notes.extend(cx.plan.announcements.describe(
                &self.compiled,
                &id,
                holders,
                name_of,
            ));
        }
        if let Some(directory) = self.directory() {
            note_unsupported_probes(&directory.lock(), &mut listing);
        }
        listing
    }

    /// Returns the object counts.
    pub(in crate::control) fn object_counts(&self) -> Counts {
        let Some(source) = &self.source.objects else { return Counts::default() };
        source.counts(&self.shared.read())
    }
}

/// Describes a directory that has never existed, unless it is the network's default one.
fn missing_directory(config: &NodeConfig, directory: &source::Directory) -> Option<String> {
    let dir = config.objects.dir.display().to_string();
    let default = ObjectsConfig::default().dir.display().to_string();
    let is_default = dir == default || dir == format!("{default}-{}", config.network);

    let is_missing = directory.problem().is_some() && directory.read_error().is_none();
    (is_missing && !is_default).then(|| {
        format!(
            "the manifest directory {dir} does not exist, so none of its Services and policies \
             apply. Create it, or correct `dir` under [objects]. Under systemd, weftd has a /tmp \
             and a /var/tmp of its own"
        )
    })
}

fn note_unsupported_probes(directory: &source::Directory, listing: &mut Listing) {
    for rule in directory.probes() {
        let (Err(why), source) = (&rule.probe, &rule.source) else { continue };
        let is_source = |kind: &str, namespace: &str, name: &str| {
            let namespace = if namespace.is_empty() { "default" } else { namespace };
            [kind, namespace, name] == [&source.kind, &source.namespace, &source.name]
        };
        for object in listing
            .accepted
            .iter_mut()
            .filter(|object| is_source(&object.kind, &object.namespace, &object.name))
        {
            object.notes.push(why.clone());
        }
        for object in listing
            .ignored
            .iter_mut()
            .filter(|object| is_source(&object.kind, &object.namespace, &object.name))
        {
            object.reason = format!("{}; {why}", object.reason);
        }
    }
}
