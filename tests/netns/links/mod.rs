//! Linked clusters.
//!
//! # Limits
//!
//! - A cluster's exports, endpoints, pods and namespaces may take 4 MiB, which holds 2,000 exports with 6,000
//!   endpoints and 4,000 pods. Those of all linked clusters may take 24 MiB.
//! - Gateways use up to 1500 bytes, of which the link takes 82, or 102 over IPv6. The sender of a longer packet
//!   gets an ICMP error.
//! - A gateway that is given a second address of its own, such as a floating one, needs it in all its links.
//! - Nodes can connect to the other cluster's pods and answer its pings, but accept no connections from it. They
//!   get UDP replies only on ports from 32768, as Linux uses by default.
//! - Offline, `weft ingress check` knows only the exports in its files.

mod commands;
mod failures;
mod kubernetes;
mod policies;
mod services;
mod traffic;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use lab::{Cluster, Lab, LabConfig};

use crate::common::links::{clusters_lab, link, reached_at, wait_for_link};
use crate::common::manual::{follow, script};
use crate::common::place::pod;
use crate::common::service::{address, serve};
use crate::common::{TestLab, require_labs, require_programs, run, within};

const PATIENCE: Duration = Duration::from_secs(30);
const DIG: (&str, &str) = ("dig", "bind9-dnsutils");

/// All pods of a lab serve this port.
const WEB: &str = "selector: {app: lab}, ports: [{name: http, port: 80}]";

/// Creates the linked clusters `east` and `west`, with equal ranges and a server in each pod.
#[track_caller]
fn linked(config: LabConfig, east: &[&str], west: &[&str]) -> TestLab {
    require_labs();
    let lab = clusters_lab(config, &[("east", Cluster::of(east)), ("west", Cluster::of(west))]);
    lab.state().pods().for_each(|(_, pod)| serve(&lab, &pod.name, 80));
    link(&lab, (east[0], "--name east"), (west[0], "--name west"));
    wait_for_link(&lab, east, "west");
    wait_for_link(&lab, west, "east");
    lab
}

/// Returns where the pods of `node` reach the server of the pod `name` in `cluster`, over IPv4.
#[track_caller]
fn server(lab: &Lab, node: &str, cluster: &str, name: &str) -> SocketAddr {
    (reached_at(lab, node, cluster, address(&pod(lab, name).addresses, true)), 80).into()
}

/// Returns the sorted answers that a pod gets.
fn dig(lab: &Lab, pod: &str, question: &str) -> Vec<String> {
    let line = format!("dig +short +time=5 +tries=3 @10.96.0.10 {question}");
    let mut lines =
        Vec::from_iter(run(&lab.namespace(pod).unwrap(), &line).lines().map(Into::into));
    lines.sort_unstable();
    lines
}

/// Waits until a pod resolves the imported Service `name` to one address.
#[track_caller]
fn resolve(lab: &Lab, pod: &str, name: &str) -> SocketAddr {
    within(PATIENCE, || match &dig(lab, pod, &format!("{name}.lab.svc.clusterset.local"))[..] {
        [address] => Ok((address.parse::<IpAddr>().unwrap(), 80).into()),
        other => Err(format!("{name} is {other:?}")),
    })
}

/// Waits until `node` has these numbers of ready endpoints for the import `lab/NAME`.
#[track_caller]
fn wait_for_endpoints(lab: &Lab, node: &str, name: &str, expected: &[(&str, usize)]) {
    within(PATIENCE, || {
        let imports = lab.admin(node).unwrap().imports().unwrap();
        let import = imports.iter().find(|import| import.name == format!("lab/{name}"));
        let counts = import.iter().flat_map(|import| &import.endpoints);
        let is_equal = counts.map(|(name, count)| (name.as_str(), *count)).eq(expected.to_vec());
        is_equal.then_some(()).ok_or_else(|| format!("{node}: {imports:?}"))
    });
}

#[test]
fn the_manual_works() {
    require_labs();
    require_programs(&[("curl", "curl"), ("python3", "python3")]);
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let script = format!("trap 'weft lab down --all' ERR\n{}", script("multi-cluster.md"));
    let output = follow(&script, dir.path(), &dir.path().join("labs"));
    for shown in ["10.244.0.0/16 as 241.0.0.0/16", "in the cluster west, which admits it"] {
        assert!(output.contains(shown), "{output}");
    }
}
