//! An Event for the proxy's own Service while no load balancer gives it an address.

use std::time::Duration;

use conf::cluster::ObjectName;
use conf::source::kubernetes::Api;
use conf::source::kubernetes::writes::Notice;
use stable_hash::stable_hash;
use tokio::sync::watch;
use tokio::time::timeout;

use super::write_back::post_event;

/// How long a load balancer may take. A failed write is retried at the same interval.
const PATIENCE: Duration = Duration::from_secs(30);

const NOTE: &str = "no load balancer has assigned an address, so external clients cannot reach the \
    Ingress proxy. Give Weft an address pool (the Helm value loadBalancerPool), or use host ports \
    (ingress.hostPorts)";

/// Reports the Service `id` whenever `pending` keeps its UID for a while.
pub(super) async fn report(api: Api, id: ObjectName, mut pending: watch::Receiver<Option<String>>) {
    while let Ok(Some(uid)) = pending.wait_for(Option::is_some).await.map(|uid| uid.clone()) {
        if timeout(PATIENCE, pending.changed()).await.is_ok() {
            continue;
        }
        let hash = stable_hash(0, &Vec::from_iter(uid.bytes().map(u64::from)));
        let (namespace, name) = (id.namespace.to_string(), id.name.to_string());
        let notice = Notice {
            kind: "Service".into(),
            namespace,
            name,
            uid,
            reason: "NoAddress",
            note: NOTE.into(),
        };
        tracing::warn!("Service {id}: {NOTE}");
        match post_event(&api, &notice, hash).await {
            Ok(()) if pending.changed().await.is_err() => return,
            Ok(()) => {}
            Err(failure) => tracing::warn!("cannot write an Event, retrying: {failure}"),
        }
    }
}
