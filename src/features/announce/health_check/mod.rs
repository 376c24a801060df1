//! Health check endpoints for external load balancers.
//!
//! Each `healthCheckNodePort` reports whether this node has endpoints for a Service with
//! `externalTrafficPolicy: Local`. On Kubernetes, kube-proxy's ports also report the health of the
//! node itself, for load balancers that send to every node.
//!
//! Status codes, headers and bodies match kube-proxy (`pkg/proxy/healthcheck`: `service_health.go`,
//! `proxy_health.go`).

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderName, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use jiff::Timestamp;
use plan::announcements::health_checks::{
    HealthCheck, HealthChecks, NODE_HEALTH_PORT, NODE_STATUS_PORT, NodeHealth,
};
use share::{LimitedListener, Limiter, Limits};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

/// Retry interval for ports that cannot be bound.
const RETRY: Duration = Duration::from_secs(5);

/// Limit on the connections to all ports together. Pods and external clients can connect too.
const CONNECTIONS: Limits = Limits { all: 512, each: 512 };

/// The weight header that kube-proxy sends.
const WEIGHT: HeaderName = HeaderName::from_static("x-load-balancing-endpoint-weight");

/// Serves all ports until the sender of `checks` is dropped. `problem` is set while any port cannot
/// be bound and cleared once all are.
pub async fn run(
    mut checks: watch::Receiver<HealthChecks>,
    problem: watch::Sender<Option<String>>,
) {
    let (mut servers, connections) = (JoinSet::new(), Limiter::new(CONNECTIONS));
    let mut open: BTreeMap<u16, Vec<AbortHandle>> = BTreeMap::new();
    checks.mark_changed();
    loop {
        tokio::select! {
            changed = checks.changed() => if changed.is_err() {
                return;
            },
            // A server that exited on its own is restarted below.
            Some(_ended) = servers.join_next() => {}
            () = sleep(RETRY), if problem.borrow().is_some() => {}
        }
        let wanted: Vec<u16> = {
            let checks = checks.borrow_and_update();
            let of_node = checks.node.map(|_| [NODE_HEALTH_PORT, NODE_STATUS_PORT]);
            checks.ports.keys().copied().chain(of_node.into_iter().flatten()).collect()
        };
        open.retain(|port, handles| {
            let stays = wanted.contains(port) && handles.iter().all(|handle| !handle.is_finished());
            if !stays {
                handles.iter().for_each(AbortHandle::abort);
            }
            stays
        });
        let mut problems = Vec::new();
        for port in wanted.into_iter().filter(|port| !open.contains_key(port)).collect::<Vec<_>>() {
            match listen(port) {
                Ok(listeners) => {
                    let serve = |listener| {
                        let listener = LimitedListener::new(listener, Arc::clone(&connections));
                        servers.spawn(serve(listener, port, checks.clone()))
                    };
                    open.insert(port, listeners.into_iter().map(serve).collect());
                }
                Err(error) => problems.push((port, error)),
            }
        }
        let message = describe(&problems);
        problem.send_if_modified(|old| {
            let is_new = *old != message;
            *old = message;
            is_new
        });
    }
}

/// Formats bind failures as a status problem, if there are any.
fn describe(problems: &[(u16, io::Error)]) -> Option<String> {
    let ports: Vec<_> = problems.iter().map(|(port, error)| format!("{port} ({error})")).collect();
    let is_kube_proxy_port =
        |(port, _): &(u16, _)| [NODE_HEALTH_PORT, NODE_STATUS_PORT].contains(port);
    let advice = match problems.iter().any(is_kube_proxy_port) {
        true => ". If kube-proxy still runs here, remove it: both serve Services",
        false => "",
    };
    (!ports.is_empty()).then(|| {
        let ports = ports.join(", ");
        format!("cannot listen on health check ports {ports}; probes to them will fail{advice}")
    })
}

/// Binds the wildcard addresses, or loopback for the status port. IPv6 is skipped if unavailable.
fn listen(port: u16) -> io::Result<Vec<TcpListener>> {
    let (v4, v6) = match port {
        NODE_STATUS_PORT => (Ipv4Addr::LOCALHOST, Ipv6Addr::LOCALHOST),
        _ => (Ipv4Addr::UNSPECIFIED, Ipv6Addr::UNSPECIFIED),
    };
    let v4 = listen_on((v4, port).into())?;
    let v6 = listen_on((v6, port).into()).ok();
    Ok([Some(v4), v6].into_iter().flatten().collect())
}

fn listen_on(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(128)?;
    TcpListener::from_std(socket.into())
}

async fn serve(
    listener: LimitedListener,
    port: u16,
    checks: watch::Receiver<HealthChecks>,
) -> io::Result<()> {
    let router = Router::new().fallback(move |uri: Uri| {
        let checks = checks.clone();
        async move {
            let checks = checks.borrow();
            match (port, checks.node) {
                (NODE_HEALTH_PORT, Some(node)) => answer_for_node(node, checks.is_healthy, &uri),
                (NODE_STATUS_PORT, Some(_)) => answer_status(&uri),
                _ => answer(&checks, port),
            }
        }
    });
    axum::serve(listener, router).await
}

fn answer(checks: &HealthChecks, port: u16) -> Response {
    let Some(check) = checks.ports.get(&port) else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };
    let HealthCheck { service, local_endpoints } = check;
    let is_ok = *local_endpoints > 0 && checks.is_healthy;
    let status = if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let headers = [
        (header::CONTENT_TYPE, "application/json".to_owned()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (WEIGHT, local_endpoints.to_string()),
    ];
    // Service names need no JSON escaping.
    let body = format!(
        "{{\n\t\"service\": {{\n\t\t\"namespace\": \"{}\",\n\t\t\"name\": \"{}\"\n\t}},\n\
         \t\"localEndpoints\": {local_endpoints},\n\t\"serviceProxyHealthy\": {}\n}}",
        service.namespace, service.name, checks.is_healthy
    );
    (status, headers, body).into_response()
}

/// `/healthz` fails for a node about to be deleted, so that load balancers drain it. `/livez` does
/// not.
fn answer_for_node(node: NodeHealth, is_healthy: bool, uri: &Uri) -> Response {
    let is_ok = match uri.path() {
        "/healthz" => is_healthy && node.is_eligible,
        "/livez" => is_healthy,
        _ => return StatusCode::NOT_FOUND.into_response(),
    };
    let status = if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let headers =
        [(header::CONTENT_TYPE, "application/json"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    // The tables are updated continuously, so `lastUpdated` is always the current time.
    let now = Timestamp::now();
    let body = format!(
        "{{\"lastUpdated\": \"{now}\",\"currentTime\": \"{now}\", \"nodeEligible\": {}}}",
        node.is_eligible
    );
    (status, headers, body).into_response()
}

fn answer_status(uri: &Uri) -> Response {
    match uri.path() {
        // Deliberately not one of kube-proxy's mode names.
        "/proxyMode" => "weft".into_response(),
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use conf::cluster::ObjectName;

    #[tokio::test]
    async fn node_health_matches_kube_proxy() {
        let ask = async |path: &'static str, is_healthy, is_eligible| {
            let node = NodeHealth { is_eligible };
            let response = answer_for_node(node, is_healthy, &Uri::from_static(path));
            let status = response.status().as_u16();
            let body = axum::body::to_bytes(response.into_body(), 1000).await.unwrap();
            (status, serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default())
        };
        let (status, body) = ask("/healthz", true, true).await;
        assert_eq!((status, &body["nodeEligible"]), (200, &true.into()));
        assert!(body["lastUpdated"].as_str().is_some_and(|time| time.ends_with('Z')), "{body}");
        assert_eq!(ask("/healthz", false, true).await.0, 503);
        let (status, body) = ask("/healthz", true, false).await;
        assert_eq!((status, &body["nodeEligible"]), (503, &false.into()));
        assert_eq!(ask("/livez", true, false).await.0, 200);
        assert_eq!(ask("/", true, true).await.0, 404);
    }

    #[test]
    fn bind_failure_on_kube_proxy_port_suggests_removal() {
        let taken = |port| (port, io::Error::from(io::ErrorKind::AddrInUse));
        assert_eq!(describe(&[]), None);
        let text = describe(&[taken(31_025)]).unwrap();
        assert!(text.contains("31025") && !text.contains("kube-proxy"), "{text}");
        assert!(describe(&[taken(NODE_STATUS_PORT)]).unwrap().contains("remove it"));
    }

    async fn ask(local_endpoints: usize, is_healthy: bool) -> (u16, String, String) {
        let service = ObjectName::new("default", "web");
        let ports = [(32000, HealthCheck { service, local_endpoints })].into();
        let response = answer(&HealthChecks { ports, is_healthy, node: None }, 32000);
        let weight = response.headers()[WEIGHT].to_str().unwrap().to_owned();
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), 1000).await.unwrap();
        (status, weight, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn service_health_matches_kube_proxy() {
        let (status, weight, body) = ask(2, true).await;
        assert_eq!((status, weight.as_str()), (200, "2"));
        assert_eq!(
            body,
            "{\n\t\"service\": {\n\t\t\"namespace\": \"default\",\n\t\t\"name\": \"web\"\n\t},\n\
             \t\"localEndpoints\": 2,\n\t\"serviceProxyHealthy\": true\n}"
        );
        assert_eq!(ask(0, true).await.0, 503);
        let (status, weight, body) = ask(2, false).await;
        assert_eq!((status, weight.as_str()), (503, "2"));
        assert!(body.contains("\"serviceProxyHealthy\": false"), "{body}");
    }
}
