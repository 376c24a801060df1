//! Writes to the API server, and pod connectivity during an API server outage.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use api::ProblemTopic;
use lab::Namespace;
use lab::probe::{EchoServer, Ping};
use serde_json::{Value, json};

use super::{CLUSTER_IP, Cluster, is_served, service, slice};
use crate::apiserver::Recorded;
use crate::common::place::{leases, pod};
use crate::common::service::{Answer, Connection, ask, serve};
use crate::common::traffic::both_ways;
use crate::common::{eventually, require_labs};

/// The Service for long-lived connections, and its server's port.
const LASTING: ([u8; 4], u16) = ([10, 96, 0, 22], 8080);

/// Long-lived flows that must survive the outage.
struct Flows {
    end: Arc<AtomicBool>,
    asking: Vec<JoinHandle<io::Result<usize>>>,
}

impl Flows {
    /// Opens one TCP and one UDP flow through the Service.
    fn start(from: &Namespace, server: &str) -> Self {
        let to = SocketAddr::from(LASTING);
        let mut connection = Connection::open(from, to).unwrap();
        let connect = || {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            socket.connect(to).map(|()| socket)
        };
        let socket = from.run(connect).unwrap().unwrap();
        let end = Arc::new(AtomicBool::new(false));
        let spawn = |ask: Box<dyn FnMut() -> io::Result<Answer> + Send>| {
            let (end, server) = (Arc::clone(&end), server.to_owned());
            thread::spawn(move || keep_asking(&end, &server, ask))
        };
        let asking = vec![
            spawn(Box::new(move || connection.again())),
            spawn(Box::new(move || ask(&socket))),
        ];
        Self { end, asking }
    }

    /// Returns each flow's response count. Panics if a flow broke or lost a response.
    #[track_caller]
    fn finish(self) -> Vec<usize> {
        self.end.store(true, Ordering::Relaxed);
        let answers = self.asking.into_iter().map(|asking| asking.join().unwrap().unwrap());
        answers.collect()
    }
}

fn keep_asking(
    end: &AtomicBool,
    server: &str,
    mut ask: impl FnMut() -> io::Result<Answer>,
) -> io::Result<usize> {
    let mut answers = 0;
    while !end.load(Ordering::Relaxed) {
        let answer = ask()?;
        if answer.server != server {
            return Err(io::Error::other(format!("{} answers", answer.server)));
        }
        answers += 1;
        thread::park_timeout(Duration::from_millis(10));
    }
    Ok(answers)
}

#[test(costly)]
fn cluster_survives_api_server_outage() {
    require_labs();
    let extra = "[services]\nload_balancer_pool = [\"198.51.100.0/28\"]\n";
    let mut cluster = Cluster::new("kube", 3, extra);
    let store = cluster.store.clone();
    store.set("services", &service("web", "ClusterIP", &CLUSTER_IP.to_string()));
    store.set("services", &service("out", "LoadBalancer", "10.96.0.21"));
    // Both Services claim the same address and port. The first by name wins.
    for (name, address) in [("first", "10.96.0.23"), ("second", "10.96.0.24")] {
        let mut wanting = service(name, "ClusterIP", address);
        wanting["spec"]["externalIPs"] = json!(["198.51.100.99"]);
        store.set("services", &wanting);
    }
    let mut names = slice([192, 0, 2, 1].into(), 80);
    names["metadata"]["name"] = "by-name".into();
    names["addressType"] = "FQDN".into();
    store.set("endpointslices", &names);

    // Nodes use the subnets from the control plane and discover peers through Node objects.
    cluster.lab.add_nodes(3).unwrap();
    cluster.lab.wait_for_map(&["n1", "n2", "n3"], Duration::from_secs(20)).unwrap();
    for number in 1..=3 {
        let expected = format!("10.244.{}.0/24", 100 + number).parse().unwrap();
        assert_eq!(leases(&cluster.lab, &format!("n{number}")), [expected]);
    }
    let names = ["n1", "n2", "n3"].map(|node| cluster.lab.add_pod(node).unwrap());
    let pods = names.map(|name| pod(&cluster.lab, &name));
    both_ways(&pods[0], &pods[1], 100_000);

    // Endpoints come from EndpointSlices, regardless of the selector.
    assert!(!is_served(&pods[0]));
    let echo = EchoServer::start(&pods[2].namespace, pods[2].addresses[0]).unwrap();
    store.set("endpointslices", &slice(pods[2].addresses[0], echo.port()));
    for end in &pods[..2] {
        eventually("the Service has its endpoint", || is_served(end));
    }
    assert_eq!((cluster.api("n1").synced, cluster.api("n1").stale_s), (true, None));

    // Status written to the API: node condition, LoadBalancer IP and events.
    eventually("every node reports its network as available", || {
        (1..=3).all(|number| {
            let node = store.get("nodes", "", &format!("n{number}")).unwrap();
            let conditions = node["status"]["conditions"].as_array().cloned().unwrap_or_default();
            conditions
                .iter()
                .any(|it| it["type"] == "NetworkUnavailable" && it["status"] == "False")
        })
    });
    eventually("the load balancer has an address", || {
        let service = store.get("services", "default", "out").unwrap();
        let ip = service["status"]["loadBalancer"]["ingress"][0]["ip"].clone();
        ip.as_str().is_some_and(|ip| ip.starts_with("198.51.100."))
    });
    let conflict = "TCP port 80 on 198.51.100.99 is used by Service default/first";
    let told = [
        ("endpointslices", "by-name", "Refused", "addressType: Unsupported value"),
        ("services", "second", "AddressConflict", conflict),
    ];
    eventually("both have their events", || store.all("events").len() >= told.len());
    let events = store.all("events");
    assert_eq!(events.len(), told.len(), "each event is written once: {events:?}");
    for (plural, name, reason, note) in told {
        let object = store.get(plural, "default", name).unwrap();
        let is_about_it = |event: &&Value| event["regarding"]["uid"] == object["metadata"]["uid"];
        let event = events.iter().find(is_about_it);
        let event = event.unwrap_or_else(|| panic!("no event for {name}: {events:?}"));
        assert_eq!(event["reason"], reason, "{event}");
        assert!(event["note"].as_str().unwrap().starts_with(note), "{event}");
    }

    // The role grants exactly the requests that were made.
    let granted = crate::role::granted(&fs::read_to_string("conf/kubernetes/weft.yaml").unwrap());
    let made = || store.requests().iter().map(rule_of).collect::<BTreeSet<_>>();
    eventually("every permission is used", || granted.is_subset(&made()));
    let more: Vec<_> = made().difference(&granted).cloned().collect();
    assert!(more.is_empty(), "not granted: {more:?}");

    // During the outage, flows continue, new pods get addresses and a daemon can start.
    let ports = |port: u16| {
        json!([{"name": "tcp", "port": port, "protocol": "TCP"},
               {"name": "udp", "port": port, "protocol": "UDP"}])
    };
    let mut lasting = service("lasting", "ClusterIP", "10.96.0.22");
    lasting["spec"]["ports"] = ports(LASTING.1);
    store.set("services", &lasting);
    let mut endpoint = slice(pods[1].addresses[0], LASTING.1);
    endpoint["metadata"] = json!({"name": "lasting-1", "namespace": "default",
                                  "labels": {"kubernetes.io/service-name": "lasting"}});
    endpoint["ports"] = ports(LASTING.1);
    store.set("endpointslices", &endpoint);
    serve(&cluster.lab, &pods[1].name, LASTING.1);
    eventually("the long-lived Service responds", || {
        Connection::open(&pods[0].namespace, LASTING.into()).is_ok()
    });
    let flows = Flows::start(&pods[0].namespace, &pods[1].name);
    let lists = || store.requests().iter().filter(|request| request.verb == "list").count();
    let listed = lists();
    let (source, target) = (pods[0].namespace.clone(), pods[1].addresses[0]);
    let pinging = thread::spawn(move || {
        let interval = Duration::from_millis(10);
        Ping { count: 1000, interval, ..Ping::new(target) }.run(&source)
    });
    cluster.stop_server();
    eventually("the nodes report the outage", || {
        ["n1", "n2", "n3"].iter().all(|node| cluster.api(node).stale_s.is_some())
    });
    eventually("the outage is a problem", || {
        let status = cluster.lab.admin("n2").unwrap().status().unwrap();
        assert!(status.ready);
        status.problems.iter().any(|problem| problem.topic == ProblemTopic::Kubernetes)
    });
    assert!(is_served(&pods[0]));
    let late = cluster.lab.add_pod("n2").unwrap();
    both_ways(&pods[0], &pod(&cluster.lab, &late), 10_000);
    cluster.start_server();
    let echo = EchoServer::start(&pods[1].namespace, pods[1].addresses[0]).unwrap();
    store.set("endpointslices", &slice(pods[1].addresses[0], echo.port()));
    eventually("the nodes reconnect", || {
        ["n1", "n2", "n3"].iter().all(|node| cluster.api(node).stale_s.is_none())
    });
    eventually("the Service has its new endpoint", || is_served(&pods[0]));
    let report = pinging.join().unwrap().unwrap();
    assert_eq!((report.sent, report.lost()), (1000, 0), "{report:?}");
    assert_eq!(lists(), listed, "watches resume without a relist");

    cluster.stop_server();
    cluster.lab.stop("n3").unwrap();
    cluster.lab.start("n3").unwrap();
    assert_eq!(leases(&cluster.lab, "n3"), ["10.244.103.0/24".parse().unwrap()]);
    // This node's pods fail closed until its policies are loaded. Other pods are unaffected.
    both_ways(&pods[0], &pods[1], 10_000);
    cluster.start_server();
    eventually("the node that started during the outage has synced", || cluster.api("n3").synced);
    both_ways(&pods[0], &pods[2], 10_000);
    let answers = flows.finish();
    assert!(answers.iter().all(|count| *count > 100), "{answers:?}");
    // Weft logs the outage itself; the client library must not log each resource and retry.
    let log = fs::read_to_string(cluster.lab.log_path("n1")).unwrap();
    assert!(!log.contains("failed with error"), "{log}");
    cluster.lab.finish();
}

/// Converts a request to the RBAC permission that it needs.
fn rule_of(request: &Recorded) -> crate::role::Rule {
    let Recorded { verb, group, resource, namespace, name } = request;
    // Only the Lease permission is namespaced. All others are cluster-wide.
    let is_lease = resource == "leases";
    let is_named = is_lease && verb != "create";
    crate::role::Rule {
        verb: verb.clone(),
        group: group.clone(),
        resource: resource.clone(),
        namespace: if is_lease { namespace.clone() } else { String::new() },
        name: if is_named { name.clone() } else { String::new() },
    }
}
