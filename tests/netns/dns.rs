//! DNS resolution from pods with `dig` and libc, including an upstream resolver.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::service::{address, slice};
use crate::common::{NFT, eventually, find, require_labs, require_programs};
use crate::control_plane::{Source, SourcedLab};
use dns::stats::LogLine;
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use lab::{Lab, LabConfig};

const PROGRAMS: [(&str, &str); 2] = [("dig", "bind9-dnsutils"), ("getent", "libc-bin")];

/// The cluster DNS address.
const SERVER: &str = "10.96.0.10";

/// DNS configuration with an external upstream resolver.
const DNS: &str = "
[dns]
upstreams = [\"203.0.113.10:5353\"]
resolv_conf = \"/dev/null\"
zones = [\"lab.example\"]
records = [\"db.lab.example A 192.0.2.7\", \"*.apps.lab.example CNAME db.lab.example.\"]
";

const SERVICES: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web, namespace: lab}
spec: {clusterIP: 10.96.0.80, ports: [{name: http, port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: docs, namespace: lab}
spec: {type: ExternalName, externalName: www.example.test}
---
apiVersion: v1
kind: Service
metadata: {name: peers}
spec: {clusterIP: None, ports: [{name: http, port: 8080}]}
---
";

#[test]
fn pods_resolve_cluster_static_and_external_names() {
    require_programs(&[NFT]);
    pods_resolve_names(Source::Manifests);
}

#[test(costly)]
fn pods_resolve_names_from_api_server() {
    pods_resolve_names(Source::Kubernetes);
}

#[test]
fn libc_lookups_survive_upstream_packet_loss() {
    require_labs();
    require_programs(&PROGRAMS);
    let mut config = LabConfig::new("lossy");
    config.nodes = 1;
    config.pods_per_node = 1;
    config.extra = DNS.to_owned();
    let lab = SourcedLab::up(Source::Manifests, config);
    let world = World::start(&lab, 1);
    eventually("the cluster zone is served", || {
        dig(&lab, "n1-p1", "dns-version.cluster.local TXT") == "\"1.1.0\""
    });
    for name in ["a", "b", "c", "d"].map(|label| format!("{label}.example.test.")) {
        let (done, text) = exec(&lab, "n1-p1", &format!("getent ahosts {name}"));
        assert!(done && text.contains("198.51.100.7"), "{name}: {text}");
        assert!(world.asked.lock().unwrap()[&format!("{name} A")] >= 2);
    }
    lab.finish();
}

#[test]
fn an_outage_of_all_upstreams_is_reported() {
    require_labs();
    require_programs(&PROGRAMS);
    let config =
        LabConfig { nodes: 1, pods_per_node: 1, extra: DNS.to_owned(), ..LabConfig::new("dead") };
    let lab = SourcedLab::up(Source::Manifests, config);

    let mut names = (0..).map(|number| format!("n{number}.example.test"));
    eventually("the status names the resolver", || {
        exec(&lab, "n1-p1", &format!("dig +time=1 +tries=1 @{SERVER} {}", names.next().unwrap()));
        let problems = lab.admin("n1").unwrap().status().unwrap().problems;
        problems.iter().any(|problem| problem.text.contains("no upstream resolver answers"))
    });
    lab.finish();
}

fn pods_resolve_names(source: Source) {
    require_labs();
    require_programs(&PROGRAMS);
    let mut config = LabConfig::new("names");
    config.nodes = 2;
    config.pods_per_node = 1;
    config.extra = DNS.to_owned();
    let lab = SourcedLab::up(source, config);
    let world = World::start(&lab, 0);
    pod_names_resolve(&lab);
    static_records_resolve(&lab);
    external_name_needs_one_upstream_query_per_family(&lab, &world);
    service_names_resolve(&lab);
    concurrent_queries_are_all_answered(&lab);
    node_can_query(&lab);
    query_log_names_the_pod(&lab);
    lab.finish();
}

/// The upstream resolver, which serves `*.example.test`.
struct World {
    asked: Arc<Mutex<BTreeMap<String, usize>>>,
}

impl World {
    /// Starts a resolver that drops the first `lost` packets for each name and type.
    fn start(lab: &Lab, lost: usize) -> Self {
        let bind = || UdpSocket::bind("203.0.113.10:5353").unwrap();
        let socket = lab.namespace("world").unwrap().run(bind).unwrap();
        let asked: Arc<Mutex<BTreeMap<String, usize>>> = Arc::default();
        let count = Arc::clone(&asked);
        // Ends with the test's process.
        std::thread::spawn(move || {
            let mut buffer = [0; 1500];
            while let Ok((len, client)) = socket.recv_from(&mut buffer) {
                let request = Message::from_vec(&buffer[..len]).unwrap();
                let query = request.queries[0].clone();
                let name = query.name.to_ascii();
                let mut reply = Message::response(request.metadata.id, OpCode::Query);
                if !name.ends_with("example.test.") {
                    reply.metadata.response_code = ResponseCode::NXDomain;
                } else if query.query_type == RecordType::A {
                    let data = RData::A(A(Ipv4Addr::new(198, 51, 100, 7)));
                    reply.add_answer(Record::from_rdata(query.name.clone(), 60, data));
                }
                let mut count = count.lock().unwrap();
                let seen = count.entry(format!("{name} {}", query.query_type)).or_default();
                *seen += 1;
                if *seen <= lost {
                    continue;
                }
                reply.add_query(query);
                socket.send_to(&reply.to_vec().unwrap(), client).unwrap();
            }
        });
        Self { asked }
    }
}

/// Runs a whitespace-separated command line (no quoting) in a pod or node, like `weft lab exec`.
#[track_caller]
fn exec(lab: &Lab, place: &str, line: &str) -> (bool, String) {
    let mut words = line.split_whitespace();
    let program = find(words.next().unwrap()).unwrap();
    let mut command = lab.command(place, program.to_str().unwrap()).unwrap();
    let output = command.args(words).stderr(Stdio::inherit()).output().unwrap();
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

/// Returns the sorted answer section from `dig`.
#[track_caller]
fn dig(lab: &Lab, place: &str, question: &str) -> String {
    let (done, text) =
        exec(lab, place, &format!("dig +short +time=3 +tries=2 @{SERVER} {question}"));
    assert!(done, "dig {question} in {place}: {text}");
    let mut lines: Vec<_> = text.lines().collect();
    lines.sort_unstable();
    lines.join(" ")
}

fn pod_names_resolve(lab: &Lab) {
    for (pod, other) in [("n1-p1", "n2-p1"), ("n2-p1", "n1-p1")] {
        for address in &lab.state().pod(other).unwrap().1.addresses {
            let label = address.to_string().replace(['.', ':'], "-");
            let kind = if address.is_ipv4() { "A" } else { "AAAA" };
            let question = format!("{label}.lab.pod.cluster.local {kind}");
            eventually(&format!("{question} is answered in {pod}"), || {
                dig(lab, pod, &question) == address.to_string()
            });
            let (_, text) =
                exec(lab, pod, &format!("dig +tcp +noall +comments @{SERVER} {question}"));
            assert!(
                text.contains("status: NOERROR") && text.contains("flags: qr aa rd ra"),
                "{text}"
            );
        }
    }
    let (_, text) = exec(lab, "n1-p1", &format!("dig @{SERVER} nobody.lab.svc.cluster.local"));
    assert!(text.contains("status: NXDOMAIN") && text.contains("SOA"), "{text}");
    assert_eq!(dig(lab, "n1-p1", "dns-version.cluster.local TXT"), "\"1.1.0\"");
    assert_eq!(dig(lab, "n1-p1", "99.99.244.10.in-addr.arpa PTR"), "");
}

fn static_records_resolve(lab: &Lab) {
    assert_eq!(dig(lab, "n1-p1", "db.lab.example"), "192.0.2.7");
    assert_eq!(dig(lab, "n1-p1", "shop.apps.lab.example"), "192.0.2.7 db.lab.example.");
    let (_, text) = exec(lab, "n1-p1", &format!("dig @{SERVER} none.lab.example"));
    assert!(text.contains("status: NXDOMAIN"), "{text}");
}

/// The cluster's search domains, which libc tries first, cause no upstream queries.
fn external_name_needs_one_upstream_query_per_family(lab: &Lab, world: &World) {
    let (done, text) = exec(lab, "n1-p1", "getent ahosts www.example.test");
    assert!(done && text.contains("198.51.100.7"), "{text}");
    let asked = world.asked.lock().unwrap().clone();
    let expected =
        [("www.example.test. A".to_owned(), 1), ("www.example.test. AAAA".to_owned(), 1)];
    let about_it: BTreeMap<_, _> =
        asked.into_iter().filter(|(question, _)| question.contains("example.test")).collect();
    assert_eq!(about_it, BTreeMap::from(expected));
    let (done, text) = exec(lab, "n1-p1", "getent ahosts db.lab.example");
    assert!(done && text.contains("192.0.2.7"), "{text}");
    let (done, _) = exec(lab, "n1-p1", "getent ahosts www.example.invalid");
    assert!(!done);
}

fn service_names_resolve(lab: &Lab) {
    let pods = ["n1-p1", "n2-p1"];
    let ready = pods.map(|pod| (pod, ""));
    let slices = ["IPv4", "IPv6"].map(|kind| slice(lab, ("peers", kind), 8080, &ready));
    fs::write(lab.manifests().join("all.yaml"), SERVICES.to_owned() + &slices.concat()).unwrap();
    let peers = |is_ipv4| {
        let of = |pod| address(&lab.state().pod(pod).unwrap().1.addresses, is_ipv4).to_string();
        let mut addresses = pods.map(of);
        addresses.sort_unstable();
        addresses.join(" ")
    };
    for (question, answer) in [
        ("web.lab.svc.cluster.local A", "10.96.0.80"),
        ("_http._tcp.web.lab.svc.cluster.local SRV", "0 100 80 web.lab.svc.cluster.local."),
        ("80.0.96.10.in-addr.arpa PTR", "web.lab.svc.cluster.local."),
        ("peers.default.svc.cluster.local A", peers(true).as_str()),
        ("peers.default.svc.cluster.local AAAA", peers(false).as_str()),
        ("docs.lab.svc.cluster.local CNAME", "www.example.test."),
        ("docs.lab.svc.cluster.local A", "198.51.100.7 www.example.test."),
    ] {
        let what = format!("{question} is answered with {answer}");
        eventually(&what, || dig(lab, "n1-p1", question) == answer);
    }
    // These names resolve through the pod's first and second search domains.
    for name in ["web", "web.lab"] {
        let (done, text) = exec(lab, "n1-p1", &format!("getent ahosts {name}"));
        assert!(done && text.contains("10.96.0.80"), "{name}: {text}");
    }
}

/// Sends concurrent A and AAAA queries from one socket, the pattern that loses packets under DNAT.
/// `WEFT_DNS_PAIRS` overrides the default of 5000 pairs.
fn concurrent_queries_are_all_answered(lab: &Lab) {
    const UNDER_WAY: u16 = 50;
    let pairs = match std::env::var("WEFT_DNS_PAIRS") {
        Ok(text) => text.parse::<u32>().expect("WEFT_DNS_PAIRS is a number"),
        Err(_not_set) => 5000,
    };
    let address = lab.state().pod("n2-p1").unwrap().1.addresses[0];
    let label = address.to_string().replace('.', "-");
    let name = Name::from_ascii(format!("{label}.lab.pod.cluster.local.")).unwrap();
    let run = move || {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.connect((SERVER, 53)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let ask = |id: u16| {
            for kind in [RecordType::A, RecordType::AAAA] {
                let mut message = Message::new(id, MessageType::Query, OpCode::Query);
                message.add_query(Query::query(name.clone(), kind));
                socket.send(&message.to_vec().unwrap()).unwrap();
            }
        };
        (0..UNDER_WAY).for_each(ask);
        let mut answered = [0_u8; UNDER_WAY as usize];
        let mut asked = u32::from(UNDER_WAY);
        let mut buffer = [0; 1500];
        for _ in 0..u64::from(pairs.max(asked)) * 2 {
            let len = socket.recv(&mut buffer).expect("a query was lost");
            let message = Message::from_vec(&buffer[..len]).unwrap();
            assert_eq!(message.metadata.response_code, ResponseCode::NoError);
            let id = message.metadata.id;
            let of_pair = &mut answered[usize::from(id)];
            *of_pair += 1;
            if *of_pair == 2 && asked < pairs {
                *of_pair = 0;
                ask(id);
                asked += 1;
            }
        }
        assert!(answered.iter().all(|count| *count == 2), "{answered:?}");
    };
    lab.namespace("n1-p1").unwrap().run(run).unwrap();
}

fn node_can_query(lab: &Lab) {
    assert_eq!(dig(lab, "n1", "dns-version.cluster.local TXT"), "\"1.1.0\"");
    let answer =
        lab.admin("n1").unwrap().dns_query("dns-version.cluster.local", "TXT", None).unwrap();
    assert_eq!((answer.rcode.as_str(), answer.answer[0].data.as_str()), ("NOERROR", "1.1.0"));
    let status = lab.admin("n1").unwrap().dns().unwrap().unwrap();
    assert!(status.synced && status.upstreams[0].healthy, "{status:?}");
    let counted = |zone: &str, rcode: &str| {
        status
            .responses
            .iter()
            .any(|line| (line.zone.as_str(), line.rcode.as_str()) == (zone, rcode))
    };
    assert!(
        counted("cluster.local.", "NOERROR") && counted("cluster.local.", "NXDOMAIN"),
        "{status:?}"
    );
    assert!(
        counted("lab.example.", "NOERROR") && counted("244.10.in-addr.arpa.", "NXDOMAIN"),
        "{status:?}"
    );
}

/// The query log is active while it has a reader and identifies pods by name.
fn query_log_names_the_pod(lab: &Lab) {
    let admin = lab.admin("n1").unwrap();
    let (tell, begun) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        let reading = scope.spawn(move || {
            let mut lines = Vec::new();
            let begun = || tell.send(()).unwrap();
            admin
                .dns_log(Some("lab/n1-p1"), begun, |line| {
                    lines.push(line);
                    match lines.len() {
                        2 => std::ops::ControlFlow::Break(()),
                        _ => std::ops::ControlFlow::Continue(()),
                    }
                })
                .unwrap();
            lines
        });
        begun.recv().unwrap();
        dig(lab, "n1", "dns-version.cluster.local TXT");
        assert_eq!(dig(lab, "n1-p1", "dns-version.cluster.local TXT"), "\"1.1.0\"");
        assert_eq!(dig(lab, "n1-p1", "nobody.lab.svc.cluster.local"), "");
        let lines: Vec<String> = reading
            .join()
            .unwrap()
            .into_iter()
            .map(|line| match line {
                LogLine::Query(line) => format!(
                    "{} {} {} {}",
                    line.pod.as_deref().unwrap_or_default(),
                    line.name,
                    line.kind,
                    line.rcode
                ),
                LogLine::Missed { missed } => format!("{missed} missed"),
            })
            .collect();
        assert_eq!(
            lines,
            [
                "lab/n1-p1 dns-version.cluster.local. TXT NOERROR",
                "lab/n1-p1 nobody.lab.svc.cluster.local. A NXDOMAIN",
            ]
        );
    });
}
