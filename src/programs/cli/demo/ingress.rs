//! The Ingress step: HTTPS requests routed by an Ingress and by an HTTPRoute.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::Arc;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use ingress::admin;
use lab::{Interrupt, Lab, Namespace, ProcessId, Wait};
use rustix::process::Signal;
use serde::Serialize;
use serde_json::json;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::DEADLINE;
use super::measure::Endpoint;

/// The host and path of each route, and the index of its backend.
const ROUTES: [(&str, &str, usize); 3] =
    [("shop.example", "/", 0), ("shop.example", "/api", 1), ("api.example", "/", 1)];

/// The host that a Gateway serves. An Ingress has the others.
const GATEWAY_HOST: &str = ROUTES[2].0;

const PORT: u16 = 8080;

/// A request, and the pod that answered it.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Routed {
    pub(super) url: String,
    /// The kind of its route.
    pub(super) kind: &'static str,
    pub(super) pod: String,
}

/// Runs the proxy on the first node, and sends it a request for each route.
pub(super) fn show(
    lab: &Lab,
    endpoints: &[Endpoint],
    interrupt: &Interrupt,
) -> Result<Vec<Routed>> {
    let mut pods = endpoints.iter().filter(|endpoint| endpoint.is_pod);
    let backends = [pods.next(), pods.next_back()].map(|pod| pod.context("the lab needs two pods"));
    let backends = backends.into_iter().collect::<Result<Vec<_>>>()?;
    let certified = rcgen::generate_simple_self_signed(ROUTES.map(|(host, ..)| host.to_owned()))?;
    let object = |version, kind, name: &str, field: &str, value| json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": "lab"}, field: value});
    let rules = ROUTES.into_iter().filter(|(host, ..)| *host != GATEWAY_HOST).map(|(host, path, ix)| {
        let backend = json!({"service": {"name": backends[ix].name, "port": {"number": PORT}}});
        json!({"host": host, "http": {"paths": [{"path": path, "pathType": "Prefix", "backend": backend}]}})
    });
    let pem =
        json!({"tls.crt": certified.cert.pem(), "tls.key": certified.signing_key.serialize_pem()});
    let listener = json!({"name": "https", "port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "shop"}]}});
    let rule = json!({"backendRefs": [{"name": backends[ROUTES[2].2].name, "port": PORT}]});
    let of_gateway = |kind, spec| object("gateway.networking.k8s.io/v1", kind, "api", "spec", spec);
    let mut objects = vec![
        of_gateway("Gateway", json!({"gatewayClassName": "weft", "listeners": [listener]})),
        of_gateway(
            "HTTPRoute",
            json!({"parentRefs": [{"name": "api"}], "hostnames": [GATEWAY_HOST], "rules": [rule]}),
        ),
        object(
            "networking.k8s.io/v1",
            "Ingress",
            "shop",
            "spec",
            json!({"tls": [{"secretName": "shop"}], "rules": Vec::from_iter(rules)}),
        ),
        object("v1", "Secret", "shop", "stringData", pem),
    ];
    for (ix, pod) in backends.iter().enumerate() {
        objects.push(object(
            "v1",
            "Service",
            &pod.name,
            "spec",
            json!({"selector": {"lab/pod": pod.name}, "ports": [{"port": PORT}]}),
        ));
        let (listener, name) =
            (pod.namespace().run(|| TcpListener::bind(("0.0.0.0", PORT)))??, pod.name.clone());
        let count = ROUTES.iter().filter(|(.., backend)| *backend == ix).count();
        thread::spawn(move || {
            listener.incoming().take(count).try_for_each(|stream| answer(&stream?, &name))
        });
    }
    let file = lab.manifests().join("ingress.json");
    fs::write(&file, json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string())?;

    let (node, socket) = (&backends[0].node, lab.dir().join("ingress.sock"));
    let mut command = std::process::Command::new(std::env::current_exe()?);
    command
        .args(["ingress", "serve", "--attach", "--config"])
        .arg(lab.config_file(node))
        .arg("--socket")
        .arg(&socket);
    let namespace = lab.namespace(node)?;
    namespace.start_inside(command.env("WEFT_LOG", "error").stdout(Stdio::null()), true)?;
    let mut proxy = command.spawn().context("starting the proxy")?;
    let routed = (|| {
        interrupt.wait_for(DEADLINE, || {
            Ok(match admin::list(&socket) {
                Ok(report) if report.routes.iter().all(|route| route.error.is_none()) => {
                    Wait::Done(())
                }
                Ok(_) => Wait::NotYet("a route has no endpoint".into()),
                Err(error) => Wait::NotYet(error.to_string()),
            })
        })?;
        let mut roots = RootCertStore::empty();
        roots.add(certified.cert.der().clone())?;
        let builder = ClientConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()?;
        let tls = Arc::new(builder.with_root_certificates(roots).with_no_client_auth());
        let request = |(host, path, ix): (&'static str, &str, usize)| {
            let (url, response) =
                (format!("https://{host}{path}"), get(&namespace, &tls, host, path)?);
            ensure!(response.ends_with(&backends[ix].name), "{url} returned {response:?}");
            let kind = if host == GATEWAY_HOST { "HTTPRoute" } else { "Ingress" };
            Ok(Routed { url, kind, pod: backends[ix].name.clone() })
        };
        ROUTES.map(request).into_iter().collect()
    })();
    ProcessId::of(proxy.id())?.signal(Signal::TERM)?;
    proxy.wait()?;
    fs::remove_file(file)?;
    routed
}

/// Responds to one request with the pod's name.
fn answer(mut stream: &TcpStream, pod: &str) -> io::Result<()> {
    let mut head = BufReader::new(stream).lines();
    while head.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{pod}",
        pod.len()
    )
}

fn get(
    node: &Namespace,
    tls: &Arc<ClientConfig>,
    host: &'static str,
    path: &str,
) -> Result<String> {
    let socket = node.run(|| TcpStream::connect("127.0.0.1:443"))??;
    socket.set_read_timeout(Some(DEADLINE))?;
    let mut stream =
        StreamOwned::new(ClientConnection::new(Arc::clone(tls), host.try_into()?)?, socket);
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
