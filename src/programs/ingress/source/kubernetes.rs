//! The objects of a Kubernetes API server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{io, thread};

use conf::cluster::gateway::{GROUP, Key, Kind as GatewayKind};
use conf::cluster::parse::config_map::{ConfigMap, config_map_of_api};
use conf::cluster::parse::ingress::{class_of_api, ingress_of_api, load_balancer_addresses};
use conf::cluster::parse::{gateway_of_api, parse_api, protections_of_api};
use conf::cluster::{Authority, Change, ClusterState, ObjectKey, ObjectKind, ServiceConfig};
use conf::source::kubernetes::Api;
use conf::source::kubernetes::mirror::{self, Event};
use conf::source::kubernetes::reflector::Failure;
use proxy::live::Publisher;
use proxy::translate::{Objects, Options, USUAL_NAME};
use tokio::sync::{mpsc, watch};

use super::foreign::{FOREIGN_KINDS, ForeignKind};
use super::settings_copy::SettingsCopy;
pub(crate) use super::write_back::Publish;
use super::{pending, write_back};
use crate::gateway::{self, Observed};

/// Leaves out the types of Secret that are large or sensitive and that no Ingress uses.
const SECRETS: &str = "fieldSelector=type!%3Dhelm.sh/release.v1,type!%3Dkubernetes.io/service-account-token,\
                       type!%3Dkubernetes.io/dockerconfigjson,type!%3Dbootstrap.kubernetes.io/token";

const CLASS_CRD: &str = "fieldSelector=metadata.name%3Dgatewayclasses.gateway.networking.k8s.io";

/// Maximum size in bytes of a ConfigMap without authorities. Larger ones hold files, not settings.
const CONFIG_MAP_MAX: usize = 128 << 10;

#[derive(Debug, Clone, Copy)]
enum Kind {
    Ingress,
    Class,
    ConfigMap,
    Gateway(GatewayKind),
    Foreign(&'static ForeignKind),
    /// The CRD of GatewayClass, which names the installed release.
    Definition,
    Other(ObjectKind),
}

impl Kind {
    /// Returns the path of the resource in a namespace, or in all if that is empty.
    fn path(self, namespace: &str) -> String {
        const NETWORKING: &str = "apis/networking.k8s.io/v1";
        let (root, plural) = match self {
            Self::Ingress => (NETWORKING, "ingresses"),
            Self::Class => (NETWORKING, "ingressclasses"),
            Self::Gateway(kind) => ("apis/gateway.networking.k8s.io/v1", kind.plural()),
            Self::Foreign(kind) => (kind.root, kind.plural),
            Self::Definition => ("apis/apiextensions.k8s.io/v1", "customresourcedefinitions"),
            Self::Other(ObjectKind::Namespace) => ("api/v1", "namespaces"),
            Self::ConfigMap => ("api/v1", "configmaps"),
            Self::Other(ObjectKind::EndpointSlice) => {
                ("apis/discovery.k8s.io/v1", "endpointslices")
            }
            Self::Other(ObjectKind::Node) => ("api/v1", "nodes"),
            Self::Other(ObjectKind::Secret) => ("api/v1", "secrets"),
            Self::Other(_) => ("api/v1", "services"),
        };
        let scope =
            if namespace.is_empty() { String::new() } else { format!("namespaces/{namespace}/") };
        format!("/{root}/{scope}{plural}")
    }
}

/// One list and watch.
#[derive(Debug)]
struct Stream {
    kind: Kind,
    path: String,
    /// Whether the proxy waits for it even if its role forbids it.
    is_required: bool,
    is_synced: bool,
}

/// Starts mirroring the watched namespaces. Must be called within a tokio runtime.
pub(crate) fn start(
    api: &Api,
    options: &Options,
    publish: Publish,
    publisher: Publisher,
) -> io::Result<()> {
    let streams = streams(&options.namespaces, options, &publish);
    let (sender, events) = mpsc::channel(16);
    for (ix, stream) in streams.iter().enumerate() {
        let (api, path, sender, wrap) =
            (api.clone(), stream.path.clone(), sender.clone(), move |batch| (ix, batch));
        let selector = match stream.kind {
            Kind::Gateway(kind) => {
                let at = |version| {
                    path.replacen(&format!("{GROUP}/v1"), &format!("{GROUP}/{version}"), 1)
                };
                tokio::spawn(mirror::run_optional(
                    api,
                    kind.versions().iter().map(at).collect(),
                    sender,
                    wrap,
                ));
                continue;
            }
            Kind::Foreign(_) => {
                tokio::spawn(mirror::run_optional(api, vec![path], sender, wrap));
                continue;
            }
            Kind::Other(ObjectKind::Secret) => SECRETS,
            Kind::Definition => CLASS_CRD,
            Kind::Ingress | Kind::Class | Kind::ConfigMap | Kind::Other(_) => "",
        };
        tokio::spawn(mirror::run(api, (path, selector), sender, wrap));
    }
    let observed =
        watch::Sender::new(Observed::new(publish.gateway_namespace.clone().unwrap_or_default()));
    if publish.gateway_namespace.is_some() {
        tokio::spawn(gateway::run(api.clone(), Arc::clone(&publisher.live), observed.subscribe()));
    }
    let addresses = watch::Sender::new(None);
    tokio::spawn(write_back::run(
        api.clone(),
        Arc::clone(&publisher.live),
        publish.owns_nginx,
        addresses.subscribe(),
    ));
    let pending = watch::Sender::new(None);
    if let Some(id) = publish.service.clone() {
        tokio::spawn(pending::report(api.clone(), id, pending.subscribe()));
    }
    let settings_copy =
        copy_namespace(options, &publish).map(|own| SettingsCopy::start(api.clone(), own));
    let state = ClusterState::new(ServiceConfig {
        authority: Authority::Kubernetes,
        ..ServiceConfig::default()
    });
    let objects = Objects { state, ..Objects::default() };
    let mirror = Mirror {
        streams,
        objects,
        failures: BTreeMap::new(),
        publisher,
        publish,
        addresses,
        own_uid: String::new(),
        observed,
        pending,
        settings_copy,
    };
    thread::Builder::new().name("weft-routes".into()).spawn(move || mirror.run(events)).map(drop)
}

/// Returns the namespace for the copy of ingress-nginx's ConfigMap. One that a flag names needs none, because
/// its routes are closed without it.
fn copy_namespace<'p>(options: &Options, publish: &'p Publish) -> Option<&'p str> {
    let own = publish.service.as_ref()?;
    (options.serves_nginx && options.config_map.is_none()).then_some(&*own.namespace)
}

fn streams(namespaces: &[String], options: &Options, publish: &Publish) -> Vec<Stream> {
    let [service, slice, secret] =
        [ObjectKind::Service, ObjectKind::EndpointSlice, ObjectKind::Secret].map(Kind::Other);
    let mut streams: Vec<Stream> = Vec::new();
    let mut add = |kind: Kind, namespace: &str, is_required: bool| {
        let path = kind.path(if namespaces.is_empty() { "" } else { namespace });
        match streams.iter_mut().find(|stream| stream.path == path) {
            Some(known) => known.is_required |= is_required,
            None => streams.push(Stream { kind, path, is_required, is_synced: false }),
        }
    };
    for namespace in
        namespaces.iter().map(String::as_str).chain(namespaces.is_empty().then_some(""))
    {
        [service, slice, secret].into_iter().for_each(|kind| add(kind, namespace, true));
        if !publish.ignores_ingresses {
            add(Kind::Ingress, namespace, true);
        }
        for kind in GatewayKind::ALL.into_iter().filter(|_| publish.gateway_namespace.is_some()) {
            add(
                Kind::Gateway(kind),
                if kind == GatewayKind::GatewayClass { "" } else { namespace },
                true,
            );
        }
        // The role of release 0.1.2 cannot list them, which the proxy reports.
        for kind in FOREIGN_KINDS.iter().filter(|_| publish.gateway_namespace.is_some()) {
            add(Kind::Foreign(kind), namespace, false);
        }
        // The role of release 0.1.1 cannot list them. An annotation that names one then closes its routes.
        add(Kind::ConfigMap, namespace, false);
    }
    add(Kind::Class, "", true);
    if let Some(namespace) = &publish.gateway_namespace {
        [service, slice].into_iter().for_each(|kind| add(kind, namespace, true));
        [Kind::Definition, Kind::Other(ObjectKind::Namespace)]
            .into_iter()
            .for_each(|kind| add(kind, "", true));
    }
    if publish.uses_nodes || publish.gateway_namespace.is_some() {
        add(Kind::Other(ObjectKind::Node), "", true);
    }
    // The objects that flags name may be in other namespaces.
    for id in publish.service.iter().chain(&options.default_backend) {
        [service, slice].into_iter().for_each(|kind| add(kind, &id.namespace, true));
    }
    options.default_certificate.iter().for_each(|id| add(secret, &id.namespace, false));
    if options.serves_nginx {
        // It may have an allowlist for all routes.
        add(
            Kind::ConfigMap,
            options.config_map.as_ref().map_or(USUAL_NAME.0, |id| &id.namespace),
            true,
        );
    }
    if let Some(own) = copy_namespace(options, publish) {
        add(Kind::ConfigMap, own, false);
    }
    streams
}

struct Mirror {
    streams: Vec<Stream>,
    objects: Objects,
    /// The current error of each stream that has one.
    failures: BTreeMap<usize, String>,
    publisher: Publisher,
    publish: Publish,
    addresses: watch::Sender<Option<Vec<String>>>,
    /// The UID of the proxy's own Service.
    own_uid: String,
    observed: watch::Sender<Observed>,
    /// The same while that Service waits for a load balancer.
    pending: watch::Sender<Option<String>>,
    settings_copy: Option<SettingsCopy>,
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
            if let Some(copy) = &self.settings_copy {
                self.objects.warnings = Vec::from_iter(copy.follow(&mut self.objects.config_maps));
            }

            let exposures = gateway::exposures(&self.observed.borrow(), &self.objects.state);
            let gateways = &mut self.objects.gateways;
            is_changed |= exposures != gateways.exposures || gateways.lacks_ports();
            gateways.exposures = exposures;
            if is_changed {
                self.publisher.publish(&mut self.objects);
            }
            let addresses = self.publish.addresses(&self.objects.state);
            let own = self.publish.service.as_ref();
            let own = own.and_then(|id| self.objects.state.service(&id.namespace, &id.name));
            let is_pending = addresses.as_ref().is_some_and(Vec::is_empty)
                && own.is_some_and(|view| view.service.wants_load_balancer());
            let pending = is_pending.then(|| self.own_uid.clone());
            self.pending.send_if_modified(|known| std::mem::replace(known, pending) != *known);
            self.addresses.send_if_modified(|known| std::mem::replace(known, addresses) != *known);
        }
    }

    /// Applies an event, or adds it to `changes`. Returns whether the table is now out of date.
    fn apply(&mut self, ix: usize, event: Event, changes: &mut Vec<Change>) -> bool {
        let (stream, Objects { ingresses, classes, config_maps, gateways, .. }) =
            (&mut self.streams[ix], &mut self.objects);
        let (id, object) = match event {
            Event::Synced => {
                return !std::mem::replace(&mut stream.is_synced, true)
                    | self.failures.remove(&ix).is_some();
            }
            Event::Failed(failure) => {
                let is_forbidden = matches!(failure, Failure::Refused { status: 403, .. });
                let gives_up = is_forbidden && !stream.is_required && !stream.is_synced;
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
            Kind::Gateway(kind) => {
                let key = Key { kind, id };
                let parsed = object.as_ref().and_then(|object| gateway_of_api(kind, object));
                let stored = object.as_ref().zip(parsed.as_ref().map(|parsed| parsed.generation));
                self.observed.send_modify(|observed| observed.set_object(key.clone(), stored));

                let protections = object.map(|object| protections_of_api(kind.as_str(), &object));
                return gateways.set_protections(key.to_string(), protections.unwrap_or_default())
                    | gateways.set(key, parsed.map(Arc::new));
            }
            Kind::Foreign(ForeignKind { name, .. }) => {
                let protections = object.map(|object| protections_of_api(name, &object));
                return gateways
                    .set_protections(format!("{name} {id}"), protections.unwrap_or_default());
            }
            Kind::Definition => {
                self.observed.send_modify(|observed| observed.set_definition(object.as_ref()));
                return false;
            }
            Kind::Class => match object.as_ref().and_then(class_of_api) {
                Some(class) => drop(classes.insert(id.name, class)),
                None => drop(classes.remove(&id.name)),
            },
            Kind::ConfigMap => {
                if let Some(copy) = &mut self.settings_copy {
                    copy.note(&id, object.is_some());
                }

                let Some(object) = object else { return config_maps.remove(&id).is_some() };
                let is_small = |map: &ConfigMap| {
                    map.data.values().map(|value| value.len()).sum::<usize>() <= CONFIG_MAP_MAX
                        || map.data.contains_key("ca.crt")
                };
                let new = config_map_of_api(&object).filter(is_small).map(Arc::new);
                if config_maps.get(&id) == Some(&new) {
                    return false;
                }
                config_maps.insert(id, new);
            }
            Kind::Other(kind) => {
                if kind == ObjectKind::Service {
                    self.observed
                        .send_if_modified(|observed| observed.set_service(&id, object.as_ref()));
                }
                if kind == ObjectKind::Service && self.publish.service.as_ref() == Some(&id) {
                    self.own_uid =
                        object.as_ref().map(|object| object.uid().to_owned()).unwrap_or_default();
                    self.publish.balancer =
                        object.as_ref().map(load_balancer_addresses).unwrap_or_default();
                }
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

#[cfg(test)]
mod tests {
    use conf::cluster::ObjectName;

    use super::*;

    #[test]
    fn objects_that_flags_name_are_watched_outside_the_namespaces() {
        let default_certificate = Some(ObjectName::new("certs", "wild"));
        let options = Options { serves_nginx: true, default_certificate, ..Options::default() };
        let publish =
            Publish { service: Some(ObjectName::new("own", "proxy")), ..Publish::default() };
        let required = |namespaces: &[String], options: &Options, path: &str| {
            let all = streams(namespaces, options, &publish);
            all.iter().find(|stream| stream.path == path).map(|stream| stream.is_required)
        };
        let shop = ["shop".to_owned()];
        assert_eq!(required(&shop, &options, "/api/v1/namespaces/certs/secrets"), Some(false));
        assert_eq!(required(&shop, &options, "/api/v1/namespaces/own/services"), Some(true));
        assert_eq!(required(&shop, &options, "/api/v1/namespaces/own/secrets"), None);
        assert_eq!(
            required(&shop, &options, "/api/v1/namespaces/ingress-nginx/configmaps"),
            Some(true)
        );
        assert_eq!(required(&[], &options, "/api/v1/configmaps"), Some(true));
        assert_eq!(required(&[], &Options::default(), "/api/v1/configmaps"), Some(false));
    }
}
