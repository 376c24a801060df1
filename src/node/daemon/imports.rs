//! The task that follows the API server's ServiceExports and, on the leader, writes the imports and statuses.
//!
//! The nodes get the endpoints of imports from gossip, so those do not depend on this task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Result;
use clusterset::kubernetes::{OWNER, covers, export_status, paths, status_patch};
use conf::cluster::parse::{ApiObject, export_of_api};
use conf::cluster::{ObjectName, ServiceExport, linked};
use conf::source::kubernetes::Api;
use conf::source::kubernetes::mirror::{self, Event};
use conf::source::kubernetes::reflector::Failure;
use conf::source::kubernetes::writes::{MERGE, OBJECT};
use futures_util::future::join_all;
use http::Method;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::control::{SharedControl, Subject, WantedImports};

/// The minimum interval between rounds.
const PAUSE: Duration = Duration::from_millis(250);
/// The interval before the same write is repeated.
const RETRY: Duration = Duration::from_secs(10);
/// How long an object is unwanted before it is deleted. A new leader may not know all imports at once.
const ORPHAN_AGE: Duration = Duration::from_secs(3);
/// Maximum numbers of writes in a round, and at a time.
const ROUND_MAX: usize = 512;
const CONCURRENCY: usize = 8;

const APPLY: &str = "application/apply-patch+yaml";
const FIX: &str = "Apply conf/kubernetes/multi-cluster/role.yaml";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Service,
    Import,
    Export,
    Slice,
}

type Batch = (Kind, Vec<Event>);

impl Kind {
    const ALL: [Self; 4] = [Self::Service, Self::Import, Self::Export, Self::Slice];

    /// Returns the path of an object, or of all. `version` is that of the Multi-Cluster Services API.
    fn path(self, version: &str, id: Option<&ObjectName>) -> String {
        let (root, plural) = match self {
            Self::Service => ("/api/v1".to_owned(), "services"),
            Self::Slice => ("/apis/discovery.k8s.io/v1".to_owned(), "endpointslices"),
            Self::Import => (format!("/apis/{version}"), "serviceimports"),
            Self::Export => (format!("/apis/{version}"), "serviceexports"),
        };
        match id {
            Some(id) => format!("{root}/namespaces/{}/{plural}/{}", id.namespace, id.name),
            None => format!("{root}/{plural}"),
        }
    }

    async fn follow(self, api: Api, events: mpsc::Sender<Batch>) {
        let (selector, wrap) =
            (format!("labelSelector={}%3D{}", OWNER.0, OWNER.1), |batch| (self, batch));
        match self {
            Self::Service | Self::Slice => {
                mirror::run(api, (self.path("", None), &selector), events, wrap).await;
            }
            Self::Import => mirror::run_optional(api, paths("serviceimports"), events, wrap).await,
            Self::Export => mirror::run_optional(api, paths("serviceexports"), events, wrap).await,
        }
    }
}

/// Does nothing until the cluster has a link.
pub(super) async fn run(api: Api, control: SharedControl) -> Result<()> {
    let mut is_used = control.with(|control| control.links().is_used()).await?;
    is_used.wait_for(|is_used| *is_used).await?;
    tokio::try_join!(follow_exports(api.clone(), &control), lead(api, &control)).map(drop)
}

async fn follow_exports(api: Api, control: &SharedControl) -> Result<()> {
    let (sender, mut events) = mpsc::channel(1);
    let mut mirror = JoinSet::new();
    mirror.spawn(Kind::Export.follow(api, sender));
    let (mut exports, mut is_listed) = (BTreeMap::new(), false);
    while let Some((_, batch)) = events.recv().await {
        let mut denial = None;
        for event in batch {
            match event {
                Event::Set(id, object) => drop(exports.insert(id, export_of_api(&object))),
                Event::Deleted(id) => drop(exports.remove(&id)),
                Event::Synced => is_listed = true,
                // The watches of the other objects report an unreachable server.
                Event::Failed(failure) => {
                    denial = Some(failure)
                        .filter(|failure| matches!(failure, Failure::Refused { status: 403, .. }));
                }
            }
        }
        let valid = is_listed.then(|| {
            exports.values().flatten().map(|export| (export.id.clone(), export.clone())).collect()
        });
        let apply = control.update(move |control| {
            let has_links = !control.links().status().links.is_empty();
            let problem = denial
                .filter(|_| has_links)
                .map(|why| format!("cannot read the ServiceExports: {why}. {FIX}"));
            control.report_problem(Subject::ExportObjects, problem);
            valid.into_iter().for_each(|exports| control.links().set_listed_exports(exports));
        });
        apply.await?;
        sleep(PAUSE).await;
    }
    anyhow::bail!("the watch of the ServiceExports exited unexpectedly")
}

async fn lead(api: Api, control: &SharedControl) -> Result<()> {
    let mut writer = None;
    loop {
        let began = Instant::now();
        let problem = match control.with(|control| control.links().wanted_version()).await? {
            Some(version) => {
                writer.get_or_insert_with(|| Writer::start(&api)).round(version, control).await?
            }
            None => writer.take().and(None),
        };
        let report = control.with(|control| {
            let has_links = !control.links().status().links.is_empty();
            control.report_problem(Subject::ImportWrites, problem.filter(|_| has_links));
        });
        report.await?;
        sleep(if writer.is_some() { PAUSE.max(began.elapsed()) } else { 4 * PAUSE }).await;
    }
}

#[derive(Debug, Clone, PartialEq)]
struct Write {
    method: Method,
    path: String,
    media_type: &'static str,
    body: Value,
}

struct Writer {
    api: Api,
    _mirrors: JoinSet<()>,
    events: mpsc::Receiver<Batch>,
    objects: BTreeMap<(Kind, ObjectName), Value>,
    /// Whether each kind has been listed, or why not.
    listed: BTreeMap<Kind, Result<(), Failure>>,
    /// The served version of the API, and when the server was last asked for it.
    version: (Option<&'static str>, Option<Instant>),
    /// The version of the imports that the server has, and when that was established.
    settled: Option<(u64, Instant)>,
    orphans: BTreeMap<(Kind, ObjectName), Instant>,
    /// Describes an object of another implementation that is in the way.
    foreign: Option<String>,
    /// The last write to each path that is still needed, with its time and its error.
    attempts: BTreeMap<String, (Write, Instant, Option<String>)>,
}

impl Writer {
    fn start(api: &Api) -> Self {
        let ((sender, events), mut mirrors) = (mpsc::channel(4096), JoinSet::new());
        for kind in Kind::ALL {
            mirrors.spawn(kind.follow(api.clone(), sender.clone()));
        }
        let (objects, listed, orphans, attempts) = Default::default();
        Self {
            api: api.clone(),
            _mirrors: mirrors,
            events,
            objects,
            listed,
            version: (None, None),
            settled: None,
            orphans,
            foreign: None,
            attempts,
        }
    }

    /// Returns the first problem.
    async fn round(&mut self, version: u64, control: &SharedControl) -> Result<Option<String>> {
        while let Ok((kind, batch)) = self.events.try_recv() {
            batch.into_iter().for_each(|event| self.observe(kind, event));
            self.settled = None;
        }
        if let Some(failure) = self.listed.values().find_map(|listed| listed.as_ref().err()) {
            return Ok(Some(format!("cannot read the objects of the imports: {failure}. {FIX}")));
        }
        let is_settled =
            self.settled.is_some_and(|(known, at)| known == version && at.elapsed() < RETRY);
        if self.listed.len() == Kind::ALL.len() && !is_settled {
            self.find_version().await;
            let wanted = control.with(|control| control.links().wanted()).await?;
            let mut writes = self.plan(&wanted, Instant::now());
            let paths = BTreeSet::from_iter(writes.iter().map(|write| write.path.clone()));
            self.attempts.retain(|path, _| paths.contains(path));
            writes.retain(|write| {
                self.attempts
                    .get(&write.path)
                    .is_none_or(|(last, at, _)| last != write || at.elapsed() >= RETRY)
            });
            self.settled =
                (writes.is_empty() && self.orphans.is_empty()).then(|| (version, Instant::now()));
            writes.truncate(ROUND_MAX);
            for writes in writes.chunks(CONCURRENCY) {
                let errors = join_all(writes.iter().map(|write| send(&self.api, write))).await;
                let attempts = writes.iter().zip(errors);
                self.attempts.extend(attempts.map(|(write, error)| {
                    (write.path.clone(), (write.clone(), Instant::now(), error))
                }));
            }
        }
        Ok(self
            .attempts
            .values()
            .find_map(|(.., error)| error.clone())
            .or_else(|| self.foreign.clone()))
    }

    fn observe(&mut self, kind: Kind, event: Event) {
        match event {
            Event::Set(id, object) => drop(self.objects.insert((kind, id), as_json(&object))),
            Event::Deleted(id) => drop(self.objects.remove(&(kind, id))),
            Event::Synced => drop(self.listed.insert(kind, Ok(()))),
            Event::Failed(failure @ Failure::Refused { status: 403, .. }) => {
                drop(self.listed.insert(kind, Err(failure)));
            }
            // The watches of the other objects report an unreachable server.
            Event::Failed(_) => drop(self.listed.remove(&kind)),
        }
    }

    async fn find_version(&mut self) {
        if self.version.1.is_some_and(|at| at.elapsed() < RETRY) {
            return;
        }
        self.version = (None, Some(Instant::now()));
        for version in ServiceExport::API_VERSIONS {
            if self.api.get(&format!("{}?limit=1", Kind::Import.path(version, None))).await.is_ok()
            {
                self.version.0 = Some(version);
                return;
            }
        }
    }

    /// Returns the writes that are needed, those for the addresses first.
    fn plan(&mut self, wanted: &WantedImports, now: Instant) -> Vec<Write> {
        let (version, time) = (self.version.0, format!("{:.0}", jiff::Timestamp::now()));
        let (mut objects, mut statuses) = (BTreeMap::new(), BTreeMap::new());
        for (id, (import, addresses)) in &wanted.imports {
            let all = (import.service_object().map(|object| (Kind::Service, object)).into_iter())
                .chain(
                    version.map(|version| (Kind::Import, import.import_object(version, addresses))),
                )
                .chain(import.slice_objects().map(|object| (Kind::Slice, object)));
            objects.extend(all.map(|(kind, object)| {
                let name = object["metadata"]["name"].as_str().unwrap_or_default();
                ((kind, ObjectName::new(&*id.namespace, name)), object)
            }));
            statuses.insert((Kind::Import, id.clone()), import.status(addresses));
        }
        for (id, valid) in &wanted.exports {
            let import = wanted.imports.get(id).map(|(import, _)| &**import);
            statuses.insert((Kind::Export, id.clone()), export_status(valid.map(|()| import)));
        }
        let is_own = |kind, object: &Value| {
            kind == Kind::Export || object["metadata"]["labels"][OWNER.0] == OWNER.1
        };
        let path =
            |(kind, id): &(Kind, ObjectName)| kind.path(version.unwrap_or_default(), Some(id));
        let delete = |key| Write {
            method: Method::DELETE,
            path: path(key),
            media_type: OBJECT,
            body: json!({}),
        };

        let is_foreign =
            |key: &&_| self.objects.get(*key).is_some_and(|current| !is_own(Kind::Import, current));
        self.foreign = objects.keys().find(is_foreign).map(|(_, id)| {
            format!("the ServiceImport {id} belongs to another implementation, and may have a wrong address: delete it")
        });
        let unwanted = self.objects.iter().filter(|(key, object)| {
            key.0 != Kind::Export && is_own(key.0, object) && !objects.contains_key(key)
        });
        let unwanted = unwanted.filter(|((kind, _), _)| *kind != Kind::Import || version.is_some());
        self.orphans = unwanted
            .map(|(key, _)| (key.clone(), self.orphans.get(key).copied().unwrap_or(now)))
            .collect();
        let mut writes =
            Vec::from_iter(objects.iter().filter_map(
                |(key, object)| match self.objects.get(key) {
                    // Another implementation's object is left alone.
                    Some(current) if !is_own(key.0, current) || covers(current, object) => None,
                    Some(current) if is_immutable_change(current, object) => Some(delete(key)),
                    Some(_) | None => {
                        let path = format!("{}?fieldManager={}&force=true", path(key), OWNER.1);
                        Some(Write {
                            method: Method::PATCH,
                            path,
                            media_type: APPLY,
                            body: object.clone(),
                        })
                    }
                },
            ));
        writes.extend(statuses.into_iter().filter(|_| version.is_some()).filter_map(
            |(key, status)| {
                let current = self.objects.get(&key).filter(|current| is_own(key.0, current))?;
                // An import must have its addresses before it says that it is ready.
                let has_addresses = objects
                    .get(&key)
                    .is_none_or(|object| covers(&current["spec"]["ips"], &object["spec"]["ips"]));
                let body = status_patch(status, current, &time).filter(|_| has_addresses)?;
                Some(Write {
                    method: Method::PATCH,
                    path: path(&key) + "/status",
                    media_type: MERGE,
                    body,
                })
            },
        ));
        // The slices of a known import have lost their endpoints.
        let is_emptied = |key: &(Kind, ObjectName)| {
            let import = self.objects[key]["metadata"]["labels"][linked::SERVICE_NAME].as_str();
            let id = import.map(|name| ObjectName::new(&*key.1.namespace, name));
            key.0 == Kind::Slice && id.is_some_and(|id| wanted.imports.contains_key(&id))
        };
        writes.extend(
            self.orphans
                .iter()
                .filter(|(key, since)| **since + ORPHAN_AGE <= now || is_emptied(key))
                .map(|(key, _)| delete(key)),
        );
        writes
    }
}

/// A Service keeps its first IP family and whether it is headless, and an EndpointSlice its only family.
fn is_immutable_change(current: &Value, wanted: &Value) -> bool {
    // `None` stands for a headless one.
    let family = |object: &Value| {
        (object["spec"]["clusterIP"] != "None").then(|| object["spec"]["ipFamilies"][0].clone())
    };
    current["addressType"] != wanted["addressType"]
        || (wanted["kind"] == "Service" && family(current) != family(wanted))
}

fn as_json(object: &ApiObject) -> Value {
    let fields = ["metadata", "spec", "status", "addressType", "endpoints", "ports"];
    let mut json = Value::from_iter(fields.map(|field| (field, object.json(field))));
    json["metadata"]["managedFields"].take();
    json
}

/// Returns the error, if it is one to report.
async fn send(api: &Api, write: &Write) -> Option<String> {
    let Write { method, path, media_type, body } = write;
    match api.send(method.clone(), path, media_type, body.to_string().into()).await {
        // The object or its namespace is going away, which the watches will show.
        Ok(_) | Err(Failure::NotServed) => None,
        Err(Failure::Refused { message, .. }) if message.contains("being terminated") => None,
        Err(failure @ Failure::Refused { status: 403, .. })
            if !failure.to_string().contains("quota") =>
        {
            Some(format!("cannot write an import: {failure}. {FIX}"))
        }
        Err(failure) => Some(format!("cannot write an import: {failure}. Retrying")),
    }
}
