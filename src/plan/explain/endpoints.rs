//! Why a Service has no endpoints.

use conf::cluster::{Authority, ClusterState, ServiceView, TargetPort};

/// Explains why a Service, or one of its ports, has no ready endpoint among the pods that Weft
/// selects for it.
pub fn why_no_endpoints(state: &ClusterState, view: &ServiceView) -> Option<String> {
    let (service, endpoints) = (&view.service, &view.endpoints);
    if state.config().authority != Authority::Weft
        || service.selector.is_empty()
        || view.refused.is_some()
        || service.external_name.is_some()
    {
        return None;
    }
    if endpoints.endpoints.iter().any(|endpoint| endpoint.ready) {
        return service.ports.iter().find_map(|port| {
            let TargetPort::Name(name) = &port.target else { return None };
            endpoints.port(&port.name, port.protocol).is_none().then(|| {
                format!("no endpoints for port {}: no selected pod declares a {} port named {name}; use its number as targetPort", port.port, port.protocol)
            })
        });
    }
    let pods = Vec::from_iter(state.pods_selected(&service.id.namespace, &service.selector));
    let why = if let Some((pod, why)) =
        pods.iter().find_map(|pod| Some((pod, state.probe_failure(pod)?)))
    {
        format!("{} fails its readiness probe: {why}", pod.id)
    } else if let Some(pod) = pods.first() {
        let what = if endpoints.endpoints.is_empty() {
            "is not running, or has no address of the Service's family"
        } else {
            "is not ready"
        };
        format!("{} {what}", pod.id)
    } else {
        let labels =
            Vec::from_iter(service.selector.iter().map(|(key, value)| format!("{key}={value}")));
        format!(
            "no pod in the namespace {} has the labels {}",
            service.id.namespace,
            labels.join(",")
        )
    };
    Some(format!("no endpoints: {why}"))
}
