//! Network policies on every kind of attachment, and their agreement with `weft explain`.

use std::fs;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::process::Command;
use std::time::Duration;

use api::PodStatus;
use cni::link::{Netlink, PodInterface, configure_pod};
use cni::netns::Netns;
use lab::probe::{Reach, ReachServer, reach};
use lab::{Lab, LabConfig, Namespace, UNDERLAY};
use plan::explain::{Query, Verdict};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;
use vswitch::mac::Mac;
use vswitch::service::Protocol;
use vswitch::verdict::Reason;

use crate::apiserver::{ApiServer, Store};
use crate::common::container::{Container, call};
use crate::common::place::{gateways, pod};
use crate::common::service::{Connection, serve_in};
use crate::common::traffic::End;
use crate::common::{NFT, TestLab, eventually, require_labs, require_programs};

const PORTS: [u16; 2] = [80, 81];
const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];
const WAIT: Duration = Duration::from_millis(500);
const ROUNDS: u64 = 4;

#[test]
fn explain_agrees_with_packets_on_pods_containers_and_added_ports() {
    let lab = cluster("attachments");
    let ends = [
        ("n1", pod(&lab, "n1-p1")),
        ("n2", pod(&lab, "n2-p1")),
        ("n1", container(&lab, "n1", "unnamed")),
        ("n1", added_port(&lab, "n1", "machine")),
    ];
    compare(&lab, &ends);
    lab.finish();
}

#[test]
fn explain_agrees_with_packets_on_veth_pairs() {
    let lab = cluster("attachments-veth");
    let veth = |id: &str, arguments: &str| {
        let container = Container::new(&lab, "n1", id);
        container.require_veth();
        let (mut command, mut config) = (container.command("ADD"), container.config());
        command.env("CNI_ARGS", arguments);
        config["device"] = json!("veth");
        container.end(&call(command, &config).unwrap())
    };
    let ends = [
        ("n2", pod(&lab, "n2-p1")),
        ("n1", veth("named", "K8S_POD_NAMESPACE=lab;K8S_POD_NAME=named")),
        ("n1", veth("unnamed", "IgnoreUnknown=1")),
    ];
    compare(&lab, &ends);
    lab.finish();
}

#[test]
fn declaring_a_container_applies_policies_to_its_connections_and_survives_a_restart() {
    let mut lab = cluster("declared");
    let (client, inner) = (pod(&lab, "n1-p1"), container(&lab, "n1", "unnamed"));
    let other = container(&lab, "n1", "undeclared");
    for end in [&client, &inner, &other] {
        serve_in(&end.namespace, &end.name, 80);
    }
    let open = |from: &End, to: &End, family: usize| {
        Connection::open(&from.namespace, SocketAddr::new(to.addresses[family], 80))
    };
    let (mut inbound, mut outbound) =
        (open(&client, &inner, 0).unwrap(), open(&inner, &client, 0).unwrap());

    // The Pod declares only the IPv4 address.
    let isolate = "{podSelector: {matchLabels: {name: unnamed}}, policyTypes: [Ingress]}";
    apply(&lab, &(manifest(&inner, 1) + &policy("isolate", isolate)), "isolate");
    outbound.again().unwrap();
    inbound.again().unwrap_err();
    for stage in ["before the restart", "after the restart"] {
        eventually(stage, || open(&client, &other, 0).is_ok());
        outbound.again().unwrap();
        for family in 0..2 {
            assert!(open(&client, &inner, family).is_err(), "{stage}, family {family}");
            let [from, to] = [&client, &inner].map(|end| end.addresses[family]);
            assert!(!is_forwarded(&lab, "n1", from, SocketAddr::new(to, 80), Protocol::Tcp));
        }
        lab.kill("n1").unwrap();
        lab.start("n1").unwrap();
    }

    // A Pod that has never been valid protects the container too.
    apply(&lab, &policy("before", isolate), "before");
    eventually("the container has no Pod", || open(&client, &inner, 0).is_ok());
    let invalid = manifest(&inner, 1).replace(r#""name":"main""#, r#""ports":"none""#);
    apply(&lab, &(invalid + &policy("isolate", isolate)), "isolate");
    assert_eq!(lab.admin("n1").unwrap().objects().unwrap().refused.len(), 1);
    eventually("the policy applies", || open(&client, &inner, 0).is_err());

    // Denials are intended, so they are not warnings.
    open(&client, &inner, 0).map(drop).unwrap_err();
    let log = || fs::read_to_string(lab.log_path("n1")).unwrap();
    eventually("the denial is logged", || log().contains("ingress denied"));
    for line in log().lines().filter(|line| line.contains("ingress denied")) {
        assert!(line.contains("INFO") && line.contains("policy-denied"), "{line}");
    }
    lab.finish();
}

#[test]
fn container_is_blocked_until_the_initial_sync_shows_that_it_is_not_declared() {
    require_labs();
    let folder = tempfile::tempdir().unwrap();
    let kubeconfig = folder.path().join("kubeconfig");
    let objects = Some(format!(
        "source = \"kubernetes\"\npod_cidrs = \"claim\"\nkubeconfig = \"{}\"",
        kubeconfig.display()
    ));
    let config = LabConfig { nodes: 0, pods_per_node: 0, objects, ..LabConfig::new("unsynced") };
    let (mut lab, store) = (TestLab::up(config), Store::new(1));
    store.set("nodes", &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}));
    let bind = || TcpListener::bind("192.168.77.254:6443");
    let listener = lab.namespace(UNDERLAY).unwrap().run(bind).unwrap().unwrap();
    let server = ApiServer::serve(store.clone(), listener).unwrap();
    fs::write(&kubeconfig, server.kubeconfig()).unwrap();
    lab.add_node().unwrap();
    let [client, target] = ["client", "target"].map(|id| container(&lab, "n1", id));
    serve_in(&target.namespace, &target.name, 80);
    let to = SocketAddr::new(target.addresses[0], 80);
    let reaches = || Connection::open_within(&client.namespace, to, WAIT).is_ok();
    eventually("the containers are connected", reaches);

    let snapshot = lab.dir().join("nodes/n1/state/kubernetes-objects.json");
    eventually("the objects are saved", || snapshot.exists());
    lab.kill("n1").unwrap();
    fs::remove_file(snapshot).unwrap();
    store.hold(&["networkpolicies"]);
    lab.launch("n1").unwrap();
    eventually("the daemon answers", || lab.admin("n1").unwrap().status().is_ok());
    eventually("the traffic is denied", || {
        assert!(!reaches());
        lab.dropped("n1", Reason::PolicyPending) > 0
    });
    store.hold(&[]);
    eventually("the containers are connected again", reaches);
    drop(server);
    lab.finish();
}

#[test]
fn a_policy_for_default_covers_unnamed_containers_at_every_address_of_their_node() {
    require_programs(&[NFT]);
    let extra = "[node_ports]\naddresses = ['fd00:77::/64']\n".to_owned();
    let lab =
        TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, extra, ..LabConfig::new("unnamed") });
    let (stranger, neighbor) = (pod(&lab, "n1-p1"), container(&lab, "n1", "neighbor"));

    let server = Container::new(&lab, "n2", "server");
    let mut config = server.config();
    let port = json!({ "hostPort": 81, "containerPort": 80, "protocol": "tcp" });
    config["runtimeConfig"] = json!({ "portMappings": [port] });
    let server = server.end(&server.call("ADD", &config).unwrap());
    serve_in(&server.namespace, "server", 80);

    let of_host = ["192.168.77.2:81", "[fd00:77::2]:81"].map(|to| to.parse().unwrap());
    let targets = [SocketAddr::new(server.addresses[0], 80), of_host[0], of_host[1]];
    let reaches = |from: &End, to| Connection::open_within(&from.namespace, to, WAIT).is_ok();
    eventually("all ways are open", || targets.iter().all(|to| reaches(&stranger, *to)));

    // A masqueraded client would match the ipBlock.
    let rule = "{from: [{podSelector: {}}, {ipBlock: {cidr: 'fd00:77::/64'}}]}";
    let closed = policy("closed", &format!("{{podSelector: {{}}, ingress: [{rule}]}}"));
    let marker = policy("marker", "{podSelector: {matchLabels: {name: none}}}");
    apply(&lab, &(closed.replace("namespace: lab", "namespace: default") + &marker), "marker");
    for to in targets {
        eventually(&format!("only pods in default reach {to}"), || {
            !reaches(&stranger, to) && reaches(&neighbor, to)
        });
    }

    let explains =
        |from: &End| is_forwarded(&lab, "n1", from.addresses[0], targets[0], Protocol::Tcp);
    assert!(explains(&neighbor) && !explains(&stranger));
    lab.finish();
}

fn cluster(name: &str) -> TestLab {
    require_labs();
    TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, ..LabConfig::new(name) })
}

/// Applies random policies, and compares the prediction for each pair of `ends` with real packets.
/// The first round isolates all of them.
fn compare(lab: &Lab, ends: &[(&str, End)]) {
    let serve = |end: &End| ReachServer::start(&end.namespace, &end.addresses, &PORTS, &PROTOCOLS);
    let _servers: Vec<_> = ends.iter().map(|(_, end)| serve(end).unwrap()).collect();
    let pods: String = ends.iter().map(|(_, end)| manifest(end, 2)).collect();
    let host = End {
        name: "n1".to_owned(),
        namespace: lab.namespace("n1").unwrap(),
        addresses: gateways(lab, "n1"),
    };
    let host = ("n1", host);
    let mut cases = Vec::new();
    for (node, from) in ends.iter().chain([&host]) {
        for (_, to) in ends.iter().filter(|(_, to)| to.name != from.name) {
            for (source, address) in from.addresses.iter().zip(&to.addresses) {
                for (port, protocol) in
                    PORTS.into_iter().flat_map(|port| PROTOCOLS.map(|of| (port, of)))
                {
                    let to = SocketAddr::new(*address, port);
                    cases.push((*node, *source, Reach { from: &from.namespace, to, protocol }));
                }
            }
        }
    }
    let (sources, probes): (Vec<_>, Vec<_>) =
        cases.into_iter().map(|(node, source, probe)| ((node, source), probe)).unzip();
    for seed in 0..ROUNDS {
        let mut random = StdRng::seed_from_u64(seed);
        let policies: String = match seed {
            0 => policy("all", "{podSelector: {}, policyTypes: [Ingress]}"),
            _ => ends.iter().map(|(_, end)| random_policy(&mut random, end, ends)).collect(),
        };
        let mark = format!("round-{seed}");
        let marker = policy(&mark, "{podSelector: {matchLabels: {name: none}}}");
        apply(lab, &format!("{pods}{policies}{marker}"), &mark);
        let predicted: Vec<bool> = (sources.iter().zip(&probes))
            .map(|((node, from), probe)| is_forwarded(lab, node, *from, probe.to, probe.protocol))
            .collect();
        assert!(predicted.contains(&true) && predicted.contains(&false), "seed {seed}");
        // A late reply is retried, but a denied packet must never pass.
        let mut passed = vec![false; probes.len()];
        eventually(&format!("seed {seed}: all allowed packets pass\n{policies}"), || {
            for (ix, answered) in reach(&probes, WAIT).unwrap().into_iter().enumerate() {
                let (from, Reach { to, protocol, .. }) = (sources[ix].1, &probes[ix]);
                assert!(predicted[ix] || !answered, "seed {seed}: {from} reaches {protocol} {to}");
                passed[ix] |= answered;
            }
            passed == predicted
        });
    }
}

fn random_policy(random: &mut StdRng, end: &End, ends: &[(&str, End)]) -> String {
    let (kind, rules, peers) =
        [("Ingress", "ingress", "from"), ("Egress", "egress", "to")][random.random_range(0..2)];
    let peer = &ends[random.random_range(0..ends.len())].1;
    let peer = match random.random() {
        true => format!("podSelector: {{matchLabels: {{name: {}}}}}", peer.name),
        false => format!("ipBlock: {{cidr: {}/32}}", peer.addresses[0]),
    };
    let port = PORTS[random.random_range(0..2)];
    let protocol = ["TCP", "UDP"][random.random_range(0..2)];
    let spec = format!(
        "{{podSelector: {{matchLabels: {{name: {}}}}}, policyTypes: [{kind}], {rules}: \
         [{{{peers}: [{{{peer}}}]}}, {{ports: [{{port: {port}, protocol: {protocol}}}]}}]}}",
        end.name
    );
    policy(&end.name, &spec)
}

fn is_forwarded(lab: &Lab, node: &str, from: IpAddr, to: SocketAddr, protocol: Protocol) -> bool {
    let query = Query {
        from: from.to_string(),
        to: to.ip().to_string(),
        port: to.port().to_string(),
        protocol: Some(protocol.to_string()),
        node: None,
    };
    lab.admin(node).unwrap().explain(&query).unwrap().answer.verdict == Verdict::Forward
}

/// Declares a Pod with the first `count` addresses of `end`.
fn manifest(end: &End, count: usize) -> String {
    let ips: Vec<_> = end.addresses[..count].iter().map(|ip| json!({ "ip": ip })).collect();
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": end.name, "namespace": "lab", "labels": { "name": end.name } },
        "spec": { "containers": [{ "name": "main" }] },
        "status": { "podIP": end.addresses[0], "podIPs": ips },
    });
    format!("---\n{pod}\n")
}

pub(crate) fn policy(name: &str, spec: &str) -> String {
    format!(
        "---\napiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\n\
         metadata: {{name: {name}, namespace: lab}}\nspec: {spec}\n"
    )
}

/// Replaces the manifests, and waits until all nodes have the policy `name`.
pub(crate) fn apply(lab: &Lab, text: &str, name: &str) {
    let staged = lab.manifests().join("objects.new");
    fs::write(&staged, text).unwrap();
    fs::rename(staged, lab.manifests().join("objects.yaml")).unwrap();
    for node in lab.nodes() {
        eventually("the policies are applied", || {
            let report = lab.admin(&node.name).unwrap().policies().unwrap();
            report.policies.iter().any(|policy| policy.name == format!("lab/{name}"))
        });
    }
}

/// Attaches a container without a Kubernetes name, as podman does.
fn container(lab: &Lab, node: &str, id: &str) -> End {
    let container = Container::new(lab, node, id);
    container.end(&container.add())
}

/// Attaches a namespace with `weft port add`.
fn added_port(lab: &Lab, node: &str, name: &str) -> End {
    const MAC: Mac = Mac([0x52, 0x54, 0, 0, 0, 1]);
    let namespace = Namespace::create(lab.dir().join("ns").join(name)).unwrap();
    let mut netlink = Netlink::open_in(lab.namespace(node).unwrap().path()).unwrap();
    netlink.create_veth(name, "eth0", Some(&Netns::open(namespace.path()).unwrap())).unwrap();
    let index = netlink.link(name).unwrap().index;
    netlink.set_up(index).unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_weft"))
        .args(["port", "add", name, &MAC.to_string(), "-o", "json", "--socket"])
        .arg(lab.admin(node).unwrap().socket())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let port: PodStatus = serde_json::from_slice(&output.stdout).unwrap();
    let interface = PodInterface {
        mac: MAC.0,
        mtu: port.mtu.into(),
        addresses: port.addresses.clone(),
        gateways: port.gateways,
        ..PodInterface::default()
    };
    configure_pod(namespace.path(), "eth0", &interface).unwrap();
    End { name: name.to_owned(), namespace, addresses: port.addresses }
}
