//! The upgrade of the Ingress proxy by SIGHUP, after which the release's supervisor feeds a child
//! of the new version.

use std::ffi::OsString;
use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;

use anyhow::{Result, ensure};
use lab::{Lab, WORLD};
use rustix::process::{Pid, Signal, kill_process};

use crate::traffic::{self, DEADLINE, eventually};

/// A Service with a selector, so that the child also needs the supervisor's list of pods.
const OBJECTS: &str = "\
apiVersion: v1
kind: Service
metadata: {name: site, namespace: site}
spec: {selector: {app: site}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: site, namespace: site}
spec:
  ingressClassName: weft
  defaultBackend: {service: {name: site, port: {number: 80}}}
";

/// The child gets this Gateway's port from the supervisor.
const GATEWAY: &str = "\
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: site}
spec: {gatewayClassName: weft, listeners: [{name: http, port: 8081, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: site, namespace: site}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: site, port: 80}]}]}
";

const BODY: &str = "from the backend";

/// Runs the release's proxy on n3, upgrades it and rolls it back. No request may fail.
pub(crate) fn run(lab: &mut Lab, released: &Path, current: &Path, has_gateway: bool) -> Result<()> {
    // The cluster's policy does not apply to this namespace.
    let backend = lab.add_pod_as("n2", "site", [("app".into(), "site".into())].into())?;
    let listener =
        lab.namespace(&backend)?.run(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80)))??;
    // An error ends the thread, which the client reports as a failed request.
    thread::spawn(move || serve(&listener));
    traffic::apply(lab, "n3", released, OBJECTS)?;
    let mut ports = vec![80];
    if has_gateway {
        traffic::apply(lab, "n3", released, GATEWAY)?;
        ports.push(8081);
    }
    let request_all = || ports.iter().try_for_each(|port| request(lab, *port));

    let installed = lab.dir().join("proxy");
    install(released, &installed)?;
    let mut command = Command::new(&installed);
    command
        .args(["ingress", "serve", "--attach", "--threads=1", "--config"])
        .arg(lab.config_file("n3"));
    command.arg("--socket").arg(lab.dir().join("proxy.sock")).stdout(Stdio::null());
    lab.namespace("n3")?.start_inside(&mut command, true)?;
    let supervisor = command.spawn()?;
    eventually(request_all)?;

    for (title, program) in [("upgrade", current), ("roll back", released)] {
        println!("n3: {title} the Ingress proxy");
        let old = children(&supervisor)?;
        install(program, &installed)?;
        kill_process(Pid::from_child(&supervisor), Signal::HUP)?;
        // The old child stays if the new one fails to start.
        let mut outcome = Ok(());
        eventually(|| {
            let is_replaced = children(&supervisor)?.iter().all(|child| !old.contains(child));
            outcome = request_all();
            ensure!(is_replaced || outcome.is_err(), "the previous proxy process still runs");
            Ok(())
        })?;
        outcome?;
    }
    crate::end(supervisor, Signal::TERM)
}

/// Replaces the file as a package manager does.
fn install(program: &Path, path: &Path) -> Result<()> {
    let new = path.with_extension("new");
    fs::copy(program, &new)?;
    Ok(fs::rename(new, path)?)
}

/// The IDs of the processes that `parent` has started.
fn children(parent: &Child) -> Result<Vec<OsString>> {
    let (line, mut found) = (format!("\nPPid:\t{}\n", parent.id()), Vec::new());
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        // Not every entry is a process, and processes may exit during the scan.
        if fs::read_to_string(entry.path().join("status")).is_ok_and(|text| text.contains(&line)) {
            found.push(entry.file_name());
        }
    }
    ensure!(!found.is_empty(), "the supervisor has no child");
    Ok(found)
}

fn serve(listener: &TcpListener) -> io::Result<()> {
    loop {
        let (mut stream, _) = listener.accept()?;
        for line in BufReader::new(&stream).lines() {
            if line?.is_empty() {
                break;
            }
        }
        write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{BODY}")?;
    }
}

/// Sends one request from outside the cluster.
fn request(lab: &Lab, port: u16) -> Result<()> {
    let proxy = SocketAddr::new(lab.state().node("n3")?.underlay, port);
    let mut stream =
        lab.namespace(WORLD)?.run(|| TcpStream::connect_timeout(&proxy, DEADLINE))??;
    stream.set_read_timeout(Some(DEADLINE))?;
    stream.write_all(b"GET / HTTP/1.0\r\nHost: site.test\r\n\r\n")?;
    let response = io::read_to_string(stream)?;
    ensure!(response.ends_with(BODY), "the proxy responded with {response:?}");
    Ok(())
}
