//! The addresses in the status of Ingresses, and Events about their problems.
//!
//! Every replica writes the same values and the same Event names, so there is no leader.

use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use conf::cluster::{ClusterState, ObjectName};
use conf::source::kubernetes::Api;
use conf::source::kubernetes::reflector::Failure;
use conf::source::kubernetes::writes::{self, Notice};
use http::Method;
use jiff::Timestamp;
use proxy::live::Live;
use proxy::translate::Compiled;
use serde_json::json;
use stable_hash::stable_hash;
use tokio::sync::watch;

/// Minimum interval between rounds of writes. It limits a conflict with another controller.
const PAUSE: Duration = Duration::from_secs(1);

/// Interval after which failed writes are retried.
const RETRY: Duration = Duration::from_secs(10);

/// Maximum number of Events per Ingress at a time.
const EVENTS_MAX: usize = 10;

/// Where the addresses in the status come from.
#[derive(Debug, Default)]
pub(crate) struct Publish {
    pub(crate) fixed: Vec<String>,
    /// The proxy's own Service.
    pub(crate) service: Option<ObjectName>,
    /// The addresses and host names in its status, including those that the nodes do not serve.
    pub(crate) balancer: Box<[Box<str>]>,
    /// Whether to use the nodes of that Service's endpoints instead of its own addresses.
    pub(crate) uses_nodes: bool,
    /// Whether to write the status of Ingresses of ingress-nginx's classes.
    pub(crate) owns_nginx: bool,
    /// Where the Services of Gateways go, if Gateway API is served.
    pub(crate) gateway_namespace: Option<String>,
    /// Whether only Gateway API is served.
    pub(crate) ignores_ingresses: bool,
}

impl Publish {
    /// Returns the sorted addresses, or `None` if the status is not written.
    pub(super) fn addresses(&self, state: &ClusterState) -> Option<Vec<String>> {
        let mut found: BTreeSet<String> = self.fixed.iter().cloned().collect();
        if let Some(view) =
            self.service.as_ref().and_then(|id| state.service(&id.namespace, &id.name))
        {
            let nodes = view
                .endpoints
                .endpoints
                .iter()
                .filter(|endpoint| endpoint.ready)
                .filter_map(|endpoint| endpoint.node.as_ref());
            match self.uses_nodes {
                true => found.extend(
                    nodes.flat_map(|node| state.node_addresses(node)).map(IpAddr::to_string),
                ),
                false => found.extend(
                    self.balancer
                        .iter()
                        .map(ToString::to_string)
                        .chain(view.service.external_ips.iter().map(IpAddr::to_string)),
                ),
            }
        }
        (self.service.is_some() || !found.is_empty()).then(|| found.into_iter().collect())
    }
}

pub(super) async fn run(
    api: Api,
    live: Arc<Live>,
    owns_nginx: bool,
    mut addresses: watch::Receiver<Option<Vec<String>>>,
) {
    let mut generation = live.generation.subscribe();
    let mut writer = Writer { api, owns_nginx, owned: HashSet::new(), reported: HashSet::new() };
    let mut has_failed = false;
    loop {
        tokio::select! {
            _ = generation.changed() => {}
            Ok(()) = addresses.changed() => {}
            () = tokio::time::sleep(RETRY), if has_failed => {}
        }
        let (compiled, wanted) = (live.compiled.load_full(), addresses.borrow_and_update().clone());
        let failures = [
            writer.write_statuses(&compiled, wanted.as_deref()).await,
            writer.write_events(&compiled).await,
        ];
        let failure = failures.into_iter().flatten().next();
        if let (Some(failure), false) = (&failure, has_failed) {
            tracing::warn!("cannot write a status or an Event, retrying: {failure}");
        }
        has_failed = failure.is_some();
        tokio::time::sleep(PAUSE).await;
    }
}

struct Writer {
    api: Api,
    owns_nginx: bool,
    /// The Ingresses whose status this process maintains.
    owned: HashSet<ObjectName>,
    /// The hashes of the Events written for current problems.
    reported: HashSet<u64>,
}

impl Writer {
    /// Returns the last failure. One Ingress that cannot be written does not stop the others.
    async fn write_statuses(
        &mut self,
        compiled: &Compiled,
        wanted: Option<&[String]>,
    ) -> Option<Failure> {
        let (wanted, mut failure) = (wanted?, None);
        let mut released = std::mem::take(&mut self.owned);
        for served in compiled.served() {
            let ingress = served.ingress();
            if !served.is_nginx() || self.owns_nginx {
                released.remove(&ingress.id);
                self.owned.insert(ingress.id.clone());
                if !ingress.addresses.iter().map(|address| &**address).eq(wanted) {
                    failure = self.patch(&ingress.id, wanted).await.err().or(failure);
                }
            }
        }
        // An Ingress that has moved to another controller must not keep this one's addresses.
        for (ingress, _) in compiled.foreign().filter(|(ingress, _)| released.contains(&ingress.id))
        {
            if ingress.addresses.iter().map(|address| &**address).eq(wanted)
                && let Err(error) = self.patch(&ingress.id, &[]).await
            {
                self.owned.insert(ingress.id.clone());
                failure = Some(error);
            }
        }
        failure
    }

    async fn patch(
        &self,
        ObjectName { namespace, name }: &ObjectName,
        addresses: &[String],
    ) -> Result<(), Failure> {
        let entry = |address: &String| {
            if address.parse::<IpAddr>().is_ok() {
                json!({"ip": address})
            } else {
                json!({"hostname": address})
            }
        };
        let body = json!({"status": {"loadBalancer": {"ingress": addresses.iter().map(entry).collect::<Vec<_>>()}}});
        let path =
            format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses/{name}/status");
        match self
            .api
            .send(
                Method::PATCH,
                &path,
                "application/merge-patch+json",
                body.to_string().into_bytes(),
            )
            .await
        {
            Ok(_) | Err(Failure::NotServed) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    async fn write_events(&mut self, compiled: &Compiled) -> Option<Failure> {
        let (previous, mut failure) = (std::mem::take(&mut self.reported), None);
        for served in compiled.served().collect::<Vec<_>>() {
            let ingress = served.ingress();
            for (reason, note) in served.complaints().into_iter().take(EVENTS_MAX) {
                let words: Vec<u64> = format!("{} {} {note}", ingress.id, ingress.uid)
                    .bytes()
                    .map(u64::from)
                    .collect();
                let hash = stable_hash(0, &words);
                if !previous.contains(&hash) {
                    let (namespace, name, uid) = (
                        ingress.id.namespace.to_string(),
                        ingress.id.name.to_string(),
                        ingress.uid.to_string(),
                    );
                    let notice =
                        Notice { kind: "Ingress".into(), namespace, name, uid, reason, note };
                    if let Err(error) = post_event(&self.api, &notice, hash).await {
                        failure = Some(error);
                        continue;
                    }
                }
                self.reported.insert(hash);
            }
        }
        failure
    }
}

/// Creates an Event, unless another replica has created the one with this `hash`.
pub(super) async fn post_event(api: &Api, notice: &Notice, hash: u64) -> Result<(), Failure> {
    let mut event = writes::event(notice, "weft-ingress", Timestamp::now());
    event.body["metadata"] =
        json!({"name": format!("weft-ingress.{hash:016x}"), "namespace": notice.namespace});
    if notice.kind == "Ingress" {
        event.body["regarding"]["apiVersion"] = "networking.k8s.io/v1".into();
    }
    event.body["reportingController"] = "weft.io/ingress".into();
    match api
        .send(Method::POST, &event.path, event.media_type, event.body.to_string().into_bytes())
        .await
    {
        Ok(_) | Err(Failure::Refused { status: 409, .. }) => Ok(()),
        Err(failure) => Err(failure),
    }
}

#[cfg(test)]
mod tests {
    use conf::cluster::parse::ingress::load_balancer_addresses;
    use conf::cluster::parse::{ApiObject, parse_api};
    use conf::cluster::{Change, ObjectKind};

    use super::*;

    #[test]
    fn status_has_the_host_names_and_proxied_addresses_of_the_load_balancer() {
        let entries =
            json!([{"hostname": "lb.example.com"}, {"ip": "198.51.100.7", "ipMode": "Proxy"}]);
        let service = json!({
            "metadata": {"name": "proxy", "namespace": "own"},
            "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]},
            "status": {"loadBalancer": {"ingress": entries}},
        });
        let service: ApiObject = serde_json::from_value(service).unwrap();
        let mut state = ClusterState::default();
        state.apply([Change::Set(parse_api(ObjectKind::Service, &service).unwrap().object)]);
        let (balancer, service) =
            (load_balancer_addresses(&service), Some(ObjectName::new("own", "proxy")));
        let publish = Publish { service, balancer, ..Publish::default() };
        assert_eq!(publish.addresses(&state).unwrap(), ["198.51.100.7", "lb.example.com"]);
    }
}
