//! Virtual machines as members of the routed network. A namespace behind a veth pair is the guest.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use api::ports::{AddedPort, PortSpec};
use lab::probe::Ping;
use lab::{Lab, LabConfig, Namespace, WORLD};
use plan::explain::{Query, Verdict};

use crate::common::manual::{script, shell};
use crate::common::place::{gateways, pod};
use crate::common::service::{expose, serve, serve_in, tcp};
use crate::common::{IP, NFT, TestLab, eventually, require_labs, require_programs, run};

const MAC: &str = "52:54:00:00:00:01";

fn cluster(name: &str, nodes: u8) -> TestLab {
    require_labs();
    require_programs(&[IP]);
    TestLab::up(LabConfig { nodes, ..LabConfig::new(name) })
}

fn spec(device: &str, name: &str) -> PortSpec {
    let mut spec = PortSpec::default();
    (spec.device, spec.name, spec.mac) =
        (device.to_owned(), Some(name.to_owned()), MAC.parse().ok());
    spec
}

fn add(lab: &Lab, spec: &PortSpec) -> Vec<IpAddr> {
    let AddedPort::Routed(port) = lab.admin("n1").unwrap().add_port_with(spec).unwrap() else {
        panic!("not routed")
    };
    port.addresses
}

/// Creates a guest behind the device `vm0` of `n1`.
fn guest(lab: &Lab) -> Namespace {
    let (node, guest) =
        (lab.namespace("n1").unwrap(), Namespace::create(lab.dir().join("ns/guest")).unwrap());
    run(
        &node,
        &format!(
            "ip link add vm0 up type veth peer eth0 address {MAC} netns {}",
            guest.path().display()
        ),
    );
    crate::common::place::skip_duplicate_detection(&guest);
    guest
}

#[test]
fn a_guest_configures_itself_and_has_a_name_services_and_policies() {
    require_programs(&[("busybox", "busybox-static"), ("dhclient", "isc-dhcp-client")]);
    let lab = cluster("guest", 2);
    let (guest, mut spec) = (guest(&lab), spec("vm0", "db"));
    (spec.namespace, spec.labels) =
        (Some("lab".to_owned()), [("app".to_owned(), "db".to_owned())].into());
    let addresses = add(&lab, &spec);
    run(&guest, "ip link set eth0 up");
    eventually("the guest has an IPv6 router", || {
        run(&guest, "ip -6 route").contains("default via fe80::1")
    });
    eventually("its link-local address is ready", || {
        !run(&guest, "ip address").contains("tentative")
    });
    let hook = lab.dir().join("hook");
    fs::write(&hook, "#!/bin/sh\necho $ip$new_ip6_address $hostname $search >>$0.out\n").unwrap();
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755)).unwrap();
    let leases = || fs::read_to_string(hook.with_extension("out")).unwrap();
    run(&guest, &format!("busybox udhcpc -i eth0 -fqn -O search -s {}", hook.display()));
    let v4 = leases();
    assert!(
        v4.contains(&format!(
            "{} db lab.svc.cluster.local svc.cluster.local cluster.local lab.pod.cluster.local",
            addresses[0]
        )),
        "{v4}"
    );
    let mut client = Command::new(crate::common::find("dhclient").unwrap());
    client.args(["-6", "-d", "-q", "--no-pid", "-cf", "/dev/null", "-sf"]).arg(&hook);
    client.arg("-lf").arg(hook.with_extension("leases")).arg("eth0");
    guest.start_inside(&mut client, false).unwrap();
    let mut client = client.spawn().unwrap();
    eventually("DHCPv6 assigns the address", || leases().contains(&addresses[1].to_string()));
    client.kill().unwrap();
    client.wait().unwrap();

    addresses
        .iter()
        .for_each(|address| drop(run(&guest, &format!("ip address add {address} dev eth0 nodad"))));
    run(&guest, &format!("ip route add default via {} dev eth0 onlink", gateways(&lab, "n1")[0]));
    serve_in(&guest, "db", 5432);
    let objects = "{apiVersion: v1, kind: Service, metadata: {name: db, namespace: lab}, spec: {clusterIP: 10.96.0.54, selector: {app: db}, ports: [{port: 5432}]}}\n---\n\
        {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: db, namespace: lab}, spec: {podSelector: {matchLabels: {app: db}}, \
        ingress: [{from: [{podSelector: {matchLabels: {lab/pod: n2-p1}}}]}]}}";
    fs::write(lab.manifests().join("db.yaml"), objects).unwrap();
    let reaches =
        |from, to: IpAddr| tcp(&lab.namespace(from).unwrap(), SocketAddr::new(to, 5432)).is_ok();
    eventually("the Service and IPv6 work", || {
        reaches("n2-p1", [10, 96, 0, 54].into()) && reaches("n2-p1", addresses[1])
    });
    eventually("the policy applies", || !reaches("n2-p2", addresses[0]));
    let answer = lab.admin("n2").unwrap().dns_query("db.lab.pod.cluster.local", "A", None).unwrap();
    assert!(format!("{answer:?}").contains(&addresses[0].to_string()), "{answer:?}");
    lab.finish();
}

#[test]
fn a_router_forwards_only_for_its_prefixes() {
    require_programs(&[NFT]);
    let lab = cluster("prefix", 2);
    let (guest, mut spec) = (guest(&lab), spec("vm0", "router"));
    let admin = lab.admin("n1").unwrap();
    for (prefix, why) in [
        ("10.0.0.0/8", "overlaps"),
        ("192.168.0.0/16", "of a node"),
        ("0.0.0.0/0", "shorter"),
        ("172.20.0.1/24", "host bits"),
    ] {
        spec.prefixes = vec![prefix.parse().unwrap()];
        assert!(admin.add_port_with(&spec).unwrap_err().to_string().contains(why), "{prefix}");
    }
    spec.prefixes = vec!["172.20.0.0/24".parse().unwrap()];
    add(&lab, &spec);
    run(&guest, "ip address add 172.20.0.1/32 dev eth0");
    run(&guest, "ip link set eth0 up");
    run(&guest, &format!("ip route add default via {} dev eth0 onlink", gateways(&lab, "n1")[0]));
    for name in ["n1-p1", "n2-p1"] {
        serve(&lab, name, 80);
        let to = SocketAddr::new(pod(&lab, name).addresses[0], 80);
        eventually("the pod sees the prefix", || {
            tcp(&guest, to).is_ok_and(|reply| reply.seen == IpAddr::from([172, 20, 0, 1]))
        });
    }

    serve_in(&guest, "behind", 80);
    expose(&lab, 30_080, [172, 20, 0, 1].into());
    let world = lab.namespace(WORLD).unwrap();
    for node in [1, 2] {
        let node_port = SocketAddr::from(([192, 168, 77, node], 30_080));
        eventually("a NodePort leads to the prefix", || tcp(&world, node_port).is_ok());
    }

    // The first addresses of a prefix are not those of a node, which policies would admit.
    let deny = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny, namespace: lab}, spec: {podSelector: {matchLabels: {lab/pod: n2-p1}}}}";
    fs::write(lab.manifests().join("deny.yaml"), deny).unwrap();
    let pings = |name| Ping::new(pod(&lab, name).addresses[0]).run(&guest).unwrap().is_ok();
    eventually("the policy applies to the prefix", || !pings("n2-p1") && pings("n2-p2"));

    let explains = |node, from: &str, to: &str, verdict| {
        let (from, to, port) = (from.to_owned(), to.to_owned(), "80".to_owned());
        let query = Query { from, to, port, protocol: None, node: None };
        lab.admin(node).unwrap().explain(&query).unwrap().answer.verdict == verdict
    };
    let all_explain = |verdict| {
        ["n1", "n2"].into_iter().all(|node| {
            explains(node, "lab/n2-p2", "172.20.0.1", verdict)
                && explains(node, "172.20.0.1", "lab/n2-p2", verdict)
        })
    };
    assert!(all_explain(Verdict::Forward));
    let closed = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed}, spec: {podSelector: {}, policyTypes: [Ingress, Egress]}}";
    fs::write(lab.manifests().join("closed.yaml"), closed).unwrap();
    eventually("all nodes explain the guest's policy", || all_explain(Verdict::Drop));
    assert!(!pings("n2-p2"));
    fs::remove_file(lab.manifests().join("closed.yaml")).unwrap();
    eventually("the guest is open again", || pings("n2-p2"));

    spec.prefixes.clear();
    add(&lab, &spec);
    assert!(!pings("n2-p2") && lab.dropped("n1", vswitch::verdict::Reason::Spoofed) > 0);
    lab.finish();
}

#[test]
fn a_created_port_keeps_its_addresses_across_a_reboot() {
    let mut lab = cluster("reboot", 1);
    let (node, admin, mut spec) =
        (lab.namespace("n1").unwrap(), lab.admin("n1").unwrap(), spec("db0", "db"));
    (spec.mac, spec.create_for) = (None, Some(0));
    let addresses = add(&lab, &spec);
    let before = admin.pods().unwrap().into_iter().find(|it| it.ifname == "db0").unwrap();
    spec.device = "db1".to_owned();
    assert!(admin.add_port_with(&spec).unwrap_err().to_string().contains("in use"));
    assert!(!run(&node, "ip link").contains("db1"));

    ["n1-p1", "n1-p2"].into_iter().for_each(|pod| lab.remove_pod(pod).unwrap());
    lab.kill("n1").unwrap();
    run(&node, "ip link delete db0");
    fs::remove_file(lab.config_file("n1").with_file_name("state/pods.json")).unwrap();
    lab.start("n1").unwrap();
    (0..4).for_each(|_| drop(lab.add_pod("n1").unwrap()));
    eventually("the port is back", || {
        admin
            .pods()
            .unwrap()
            .iter()
            .any(|it| (it.mac, &it.addresses, it.port.is_some()) == (before.mac, &addresses, true))
    });
    admin.remove_port("db0").unwrap();
    assert!(!run(&node, "ip link").contains("db0"));
    lab.finish();
}

#[test]
fn the_manual_works() {
    require_labs();
    let lease = Some("ranges = [\"10.244.0.0/16\"]\nfixed = [\"10.244.1.0/24\"]".to_owned());
    let lab = TestLab::up(LabConfig { nodes: 1, lease, ..LabConfig::new("manual") });
    let output =
        shell(&lab, &format!("weft() {{ command weft \"$@\" --node n1; }}\n{}", script("vms.md")));
    assert!(output.contains("10.244.1.50/32") && output.contains("to the segment lan"), "{output}");
    lab.finish();
}
