//! The objects of a Kubernetes API server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{io, thread};

use conf::cluster::parse::config_map::{ConfigMap, config_map_of_api};
use conf::cluster::parse::ingress::{class_of_api, ingress_of_api};
use conf::cluster::parse::parse_api;
use conf::cluster::{Authority, Change, ClusterState, ObjectKey, ObjectKind, ServiceConfig};
use conf::source::kubernetes::Api;
use conf::source::kubernetes::mirror::{self, Event};
use conf::source::kubernetes::reflector::Failure;
use tokio::sync::{mpsc, watch};

use super::write_back;
pub(crate) use super::write_back::Publish;
use crate::ingress::live::Publisher;
use crate::ingress::translate::{Objects, Options, USUAL_NAME};

/// Leaves out the types of Secret that are large or sensitive and that no Ingress uses.
const SECRETS: &str = "fieldSelector=type!%3Dhelm.sh/release.v1,type!%3Dkubernetes.io/service-account-token,\
                       type!%3Dkubernetes.io/dockerconfigjson,type!%3Dbootstrap.kubernetes.io/token";

/// Maximum size in bytes of a ConfigMap that is kept. Larger ones hold files, not settings.
const CONFIG_MAP_MAX: usize = 128 << 10;

#[derive(Debug, Clone, Copy)]
enum Kind {
    Ingress,
    Class,
    ConfigMap,
    Other(ObjectKind),
}

/// One list and watch.
#[derive(Debug)]
struct Stream {
    kind: Kind,
    path: String,
    is_synced: bool,
}

/// Starts mirroring `namespaces`, or all if it is empty. Must be called within a tokio runtime.
pub(crate) fn start(
    api: &Api,
    (namespaces, options): (&[String], &Options),
    publish: Publish,
    publisher: Publisher,
) -> io::Result<()> {
    let streams = streams(namespaces, options, &publish);
    let (sender, events) = mpsc::channel(16);
    for (ix, stream) in streams.iter().enumerate() {
        let selector = if let Kind::Other(ObjectKind::Secret) = stream.kind { SECRETS } else { "" };
        tokio::spawn(mirror::run(
            api.clone(),
            (stream.path.clone(), selector),
            sender.clone(),
            move |batch| (ix, batch),
        ));
    }
    let addresses = watch::Sender::new(None);
    tokio::spawn(write_back::run(
        api.clone(),
        Arc::clone(&publisher.live),
        publish.owns_nginx,
        addresses.subscribe(),
    ));
    let state = ClusterState::new(ServiceConfig {
        authority: Authority::Kubernetes,
        ..ServiceConfig::default()
    });
    let objects = Objects { state, ..Objects::default() };
    let mirror =
        Mirror { streams, objects, failures: BTreeMap::new(), publisher, publish, addresses };
    thread::Builder::new().name("weft-routes".into()).spawn(move || mirror.run(events)).map(drop)
}

fn streams(namespaces: &[String], options: &Options, publish: &Publish) -> Vec<Stream> {
    const NETWORKING: &str = "apis/networking.k8s.io/v1";
    let namespaced = [
        (Kind::Other(ObjectKind::Service), "api/v1", "services"),
        (Kind::Other(ObjectKind::EndpointSlice), "apis/discovery.k8s.io/v1", "endpointslices"),
        (Kind::Other(ObjectKind::Secret), "api/v1", "secrets"),
        (Kind::Ingress, NETWORKING, "ingresses"),
        (Kind::ConfigMap, "api/v1", "configmaps"),
    ];
    let mut scopes: Vec<(String, &[_])> =
        namespaces.iter().map(|name| (format!("namespaces/{name}/"), &namespaced[..])).collect();
    if namespaces.is_empty() {
        scopes.push((String::new(), &namespaced));
    } else {
        // The objects that flags name may be elsewhere.
        let config_map = options.config_map.as_ref().map_or(USUAL_NAME.0, |id| &id.namespace);
        let services = publish.service.iter().chain(&options.default_backend);
        let further = services
            .map(|id| (&*id.namespace, &namespaced[..2]))
            .chain(options.serves_nginx.then_some((config_map, &namespaced[4..])));
        for (name, resources) in
            further.filter(|(name, _)| !namespaces.iter().any(|own| own == name))
        {
            let scope = format!("namespaces/{name}/");
            if !scopes.iter().any(|(known, same)| *known == scope && std::ptr::eq(*same, resources))
            {
                scopes.push((scope, resources));
            }
        }
    }
    let global = [
        (Kind::Class, NETWORKING, "ingressclasses"),
        (Kind::Other(ObjectKind::Node), "api/v1", "nodes"),
    ];
    scopes.push((String::new(), &global[..=usize::from(publish.uses_nodes)]));
    let all = scopes
        .iter()
        .flat_map(|(scope, resources)| resources.iter().map(move |resource| (scope, resource)));
    all.map(|(scope, (kind, root, plural))| Stream {
        kind: *kind,
        path: format!("/{root}/{scope}{plural}"),
        is_synced: false,
    })
    .collect()
}

struct Mirror {
    streams: Vec<Stream>,
    objects: Objects,
    /// The current error of each stream that has one.
    failures: BTreeMap<usize, String>,
    publisher: Publisher,
    publish: Publish,
    addresses: watch::Sender<Option<Vec<String>>>,
}

impl Mirror {
    fn run(mut self, mut events: mpsc::Receiver<(usize, Vec<Event>)>) {
        let mut batches = Vec::new();
        while events.blocking_recv_many(&mut batches, 16) > 0 {
            let (mut changes, mut is_changed) = (Vec::new(), false);
            for (ix, batch) in batches.drain(..) {
                batch
                    .into_iter()
                    .for_each(|event| is_changed |= self.apply(ix, event, &mut changes));
            }
            is_changed |= self.publisher.compiler.notice(&self.objects.state.apply(changes));
            self.objects.errors = self.failures.values().cloned().collect();
            if !self.streams.iter().all(|stream| stream.is_synced) {
                self.publisher.log(self.objects.errors.iter().cloned().collect());
                continue;
            }
            if is_changed {
                self.publisher.publish(&mut self.objects);
            }
            let addresses = self.publish.addresses(&self.objects.state);
            self.addresses.send_if_modified(|known| std::mem::replace(known, addresses) != *known);
        }
    }

    /// Applies an event, or adds it to `changes`. Returns whether the table is now out of date.
    fn apply(&mut self, ix: usize, event: Event, changes: &mut Vec<Change>) -> bool {
        let (stream, Objects { ingresses, classes, config_maps, .. }) =
            (&mut self.streams[ix], &mut self.objects);
        let (id, object) = match event {
            Event::Synced => {
                return !std::mem::replace(&mut stream.is_synced, true)
                    | self.failures.remove(&ix).is_some();
            }
            Event::Failed(failure) => {
                // The role of release 0.1.1 cannot list ConfigMaps. What names one is then closed.
                let is_forbidden = matches!(failure, Failure::Refused { status: 403, .. });
                let gives_up =
                    is_forbidden && matches!(stream.kind, Kind::ConfigMap) && !stream.is_synced;
                stream.is_synced |= gives_up;
                let problem = format!("cannot watch {}: {failure}", stream.path);
                return self.failures.insert(ix, problem).is_none() || gives_up;
            }
            Event::Set(id, object) => (id, Some(object)),
            Event::Deleted(id) => (id, None),
        };
        match stream.kind {
            Kind::Ingress => {
                return ingresses.set(id, object.as_ref().and_then(ingress_of_api).map(Arc::new));
            }
            Kind::Class => match object.as_ref().and_then(class_of_api) {
                Some(class) => drop(classes.insert(id.name, class)),
                None => drop(classes.remove(&id.name)),
            },
            Kind::ConfigMap => {
                let Some(object) = object else { return config_maps.remove(&id).is_some() };
                let is_small = |map: &ConfigMap| {
                    map.data.values().map(|value| value.len()).sum::<usize>() <= CONFIG_MAP_MAX
                };
                let new = config_map_of_api(&object).filter(is_small).map(Arc::new);
                if config_maps.get(&id) == Some(&new) {
                    return false;
                }
                config_maps.insert(id, new);
            }
            Kind::Other(kind) => {
                let parsed = object.and_then(|object| {
                    let invalid = |problems: &[_]| {
                        tracing::warn!(
                            "{kind} {id} is invalid: {}",
                            problems.first().map(ToString::to_string).unwrap_or_default()
                        );
                    };
                    parse_api(kind, &object).map_err(|refused| invalid(&refused.problems)).ok()
                });
                changes.push(parsed.map_or(Change::Remove(ObjectKey { kind, id }), |accepted| {
                    Change::Set(accepted.object)
                }));
                return false;
            }
        }
        true
    }
}
