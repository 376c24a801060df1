//! Connections while the daemon on the server's node is down.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use std::{fs, thread};

use api::ProblemTopic;
use lab::Lab;
use lab::probe::Ping;
use vswitch::verdict::Reason;

use super::config;
use crate::common::place::pod;
use crate::common::service::{Connection, serve, tcp};
use crate::common::{NFT, TestLab, eventually, require_labs, require_programs};

const SERVICE: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {clusterIP: 10.96.0.80, selector: {app: web}, ports: [{port: 80}]}
";

fn connection_survives(name: &str, stop: fn(&mut Lab, &str) -> anyhow::Result<()>) {
    require_labs();
    let mut lab = TestLab::up(config(name, 3));
    fs::write(lab.manifests().join("web.yaml"), SERVICE).unwrap();
    let server = lab.add_pod_as("n2", "default", [("app".into(), "web".into())].into()).unwrap();
    serve(&lab, &server, 80);
    let (client, service) = (pod(&lab, "n1-p1").namespace, SocketAddr::from(([10, 96, 0, 80], 80)));
    eventually("the Service answers", || tcp(&client, service).is_ok());
    let mut open = Connection::open_within(&client, service, Duration::from_secs(60)).unwrap();

    stop(&mut lab, "n2").unwrap();
    // n1 sends ICMP errors once the short cluster-wide grace period has ended.
    let ping = Ping::new(pod(&lab, &server).addresses[0]);
    eventually("n1 reports the pod as unreachable", || {
        let before = lab.dropped("n1", Reason::NoSuchAddress);
        ping.run(&client).unwrap();
        lab.dropped("n1", Reason::NoSuchAddress) > before
    });
    assert_eq!(tcp(&client, service).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    let before = lab.dropped("n1", Reason::Awaited);
    let request = thread::spawn(move || open.again());
    eventually("n1 drops the request", || {
        request.is_finished() || lab.dropped("n1", Reason::Awaited) > before
    });
    lab.start("n2").unwrap();
    assert_eq!(request.join().unwrap().unwrap().server, server);
    lab.finish();
}

#[test]
fn a_service_connection_survives_a_stopped_daemon() {
    connection_survives("stopped", Lab::stop);
}

#[test(costly)]
fn a_service_connection_survives_a_killed_daemon() {
    connection_survives("killed", Lab::kill);
}

#[test(costly)]
fn a_service_connection_survives_if_all_daemons_stop_and_the_servers_is_late() {
    connection_survives("late", |lab, late| {
        ["n1", late, "n3"].iter().try_for_each(|node| lab.stop(node))?;
        lab.start("n1")?;
        eventually("the seed misses its peers", || {
            super::reports(lab, "n1", ProblemTopic::Gossip, "so this node is alone")
        });
        lab.start("n3")
    });
}

#[test(costly)]
fn a_stopped_daemons_pod_gets_new_connections_only_as_a_last_resort() {
    require_labs();
    let mut lab = TestLab::up(config("last-resort", 3));
    fs::write(lab.manifests().join("web.yaml"), SERVICE).unwrap();
    let servers = ["n2", "n3"].map(|node| {
        let server = lab.add_pod_as(node, "default", [("app".into(), "web".into())].into());
        server.inspect(|server| serve(&lab, server, 80)).unwrap()
    });
    let (client, service) = (pod(&lab, "n1-p1").namespace, SocketAddr::from(([10, 96, 0, 80], 80)));
    let admin = lab.admin("n1").unwrap();
    for server in &servers {
        eventually("the pod answers", || {
            tcp(&client, service).is_ok_and(|reply| reply.server == *server)
        });
    }

    lab.stop("n3").unwrap();
    eventually("n1 sees n3 leave", || admin.status().unwrap().nodes_alive == 2);
    assert!((0..20).all(|_| tcp(&client, service).unwrap().server == servers[0]));
    let is_listed = |name: &String| admin.map_pods().unwrap().iter().any(|pod| pod.name == *name);
    eventually("n1 forgets n3's pod", || !is_listed(&servers[1]));

    lab.stop("n2").unwrap();
    eventually("n1 sees n2 leave", || admin.status().unwrap().nodes_alive == 1);
    let request = thread::spawn(move || {
        Connection::open_within(&client, service, Duration::from_secs(60)).map(|open| open.first)
    });
    lab.start("n2").unwrap();
    assert_eq!(request.join().unwrap().unwrap().server, servers[0]);
    lab.finish();
}

#[test]
fn connections_to_a_node_survive_the_absence_of_either_daemon() {
    survive_absences("to-node", ([192, 168, 77, 2], 6443).into());
}

#[test]
fn connections_to_a_node_survive_through_a_service_too() {
    survive_absences("to-api", ([10, 96, 0, 80], 443).into());
}

/// Stops each daemon while a pod is connected to the host of `n2` by the address `server`.
fn survive_absences(name: &str, server: SocketAddr) {
    require_labs();
    require_programs(&[NFT]);
    let mut lab = TestLab::up(config(name, 2));
    let service = "{apiVersion: v1, kind: Service, metadata: {name: api}, \
        spec: {clusterIP: 10.96.0.80, ports: [{port: 443}]}}\n---\n\
        {apiVersion: v1, kind: Endpoints, metadata: {name: api}, \
        subsets: [{addresses: [{ip: 192.168.77.2}], ports: [{port: 6443}]}]}";
    fs::write(lab.manifests().join("api.yaml"), service).unwrap();
    let admin = lab.admin("n1").unwrap();
    eventually("n1 has the Service", || {
        admin.services().unwrap().iter().any(|service| service.ready == 1)
    });
    serve(&lab, "n2", 6443);
    let client = pod(&lab, "n1-p1");
    let open = || Connection::open_within(&client.namespace, server, Duration::from_secs(60));
    super::wait_for_traffic(&lab);
    let mut tunneled = open().unwrap();
    assert_eq!(tunneled.first.seen, client.addresses[0]);

    lab.stop("n2").unwrap();
    eventually("n1 sees n2 leave", || admin.status().unwrap().nodes_alive == 1);
    let mut masqueraded = open().unwrap();
    // With the fast path, the tunnel outlives the daemon.
    let has_tunnel = admin.fast_path().unwrap().active;
    let source = if has_tunnel { client.addresses[0] } else { IpAddr::from([192, 168, 77, 1]) };
    assert_eq!(masqueraded.first.seen, source);
    let before = lab.dropped("n1", Reason::Awaited);
    let request = thread::spawn(move || tunneled.again().map(|_| tunneled));
    eventually("n1 drops the request", || {
        request.is_finished() || lab.dropped("n1", Reason::Awaited) > before
    });
    lab.start("n2").unwrap();
    let mut tunneled = request.join().unwrap().unwrap();
    masqueraded.again().unwrap();

    lab.stop("n1").unwrap();
    let requests = thread::spawn(move || tunneled.again().and_then(|_| masqueraded.again()));
    lab.start("n1").unwrap();
    requests.join().unwrap().unwrap();
    lab.finish();
}
