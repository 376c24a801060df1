//! LoadBalancer IPs on several links, to which only some nodes are attached.

use std::fs;
use std::time::Duration;

use lab::{LabConfig, Namespace, UNDERLAY};

use crate::common::manual::shell;
use crate::common::service::{Connection, serve, tcp};
use crate::common::{
    IP, NFT, TestLab, eventually, require_labs, require_programs, run, unexpected_problems, within,
};

#[test]
fn the_attached_node_announces_shared_addresses() {
    require_labs();
    require_programs(&[IP, NFT]);
    let extra =
        "[services]\nload_balancer_pool = ['172.20.0.240/29', '172.21.0.240/29']\n".to_owned();
    let lab =
        TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, extra, ..LabConfig::new("pool-link") });
    let [node, client] = ["n1", UNDERLAY].map(|name| lab.namespace(name).unwrap());
    for (host, own, other) in [(&node, 1, 254), (&client, 254, 1)] {
        run(
            host,
            &format!("ip link add eth1 up type vxlan id 9 remote 192.168.77.{other} dstport 9999"),
        );
        run(host, &format!("ip address add 172.20.0.{own}/24 dev eth1"));
    }
    serve(&lab, "n2-p1", 80);
    let frontends = (240..248).flat_map(|last: u8| [(last, 80_u16), (last, 81)]);
    let services = String::from_iter(frontends.clone().map(|(last, port)| {
        format!(
            "---\n{{apiVersion: v1, kind: Service, metadata: {{name: s{last}-{port}, namespace: lab, annotations: \
             {{lbipam.cilium.io/ips: 172.20.0.{last}, lbipam.cilium.io/sharing-key: web}}}}, spec: \
             {{type: LoadBalancer, selector: {{lab/pod: n2-p1}}, ports: [{{port: {port}, targetPort: 80}}]}}}}\n"
        )
    }));
    fs::write(lab.manifests().join("web.yaml"), services).unwrap();
    for (last, port) in frontends {
        within(Duration::from_secs(30), || tcp(&client, ([172, 20, 0, last], port).into()));
    }
    run(&node, "ip address add 172.21.0.1/24 dev eth0");
    run(&client, "ip address add 172.21.0.254/24 dev br0");
    let other = "{apiVersion: v1, kind: Service, metadata: {name: other, namespace: lab}, spec: {type: \
        LoadBalancer, loadBalancerIP: 172.21.0.240, selector: {lab/pod: n2-p1}, ports: [{port: 80}]}}";
    fs::write(lab.manifests().join("other.yaml"), other).unwrap();
    for address in [[172, 21, 0, 240], [172, 20, 0, 240]] {
        run(&client, "ip neighbor flush dev eth1");
        within(Duration::from_secs(30), || tcp(&client, (address, 80).into()));
    }

    // Only n2 has an endpoint, and only n1 is in the subnet.
    let local = other.replace("ports:", "externalTrafficPolicy: Local, ports:");
    fs::write(lab.manifests().join("other.yaml"), local).unwrap();
    let is_reported = || {
        let problems = lab.admin("n1").unwrap().status().unwrap().problems;
        problems
            .iter()
            .any(|problem| problem.text.contains("172.21.0.240 is unreachable on its link"))
    };
    eventually("the address is reported", is_reported);
    fs::write(lab.manifests().join("other.yaml"), other).unwrap();
    eventually("the problem ends", || !is_reported());
    lab.finish();
}

const POOLS: &str = "
[services]
ranges = ['10.96.0.0/12', 'fd00:10:96::/112']
[bgp]
kernel_table = 100
[pools.vlan]
addresses = ['172.22.0.10-172.22.0.10', 'fd00:22::10']
announce = 'layer2'
interfaces = ['lan1', 'lan2']
[pools.routed]
addresses = ['192.168.77.240']
announce = 'bgp'
";

#[test(costly)]
fn pools_follow_their_interfaces_and_protocols() {
    require_labs();
    require_programs(&[IP, NFT]);
    let extra = POOLS.to_owned();
    let mut lab =
        TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, extra, ..LabConfig::new("pools") });
    let [n1, n2, client] = ["n1", "n2", UNDERLAY].map(|name| lab.namespace(name).unwrap());
    let reports = |lab: &TestLab, node: &str, text: &str| {
        eventually(&format!("{node} reports: {text}"), || {
            unexpected_problems(lab, node).iter().any(|problem| problem.text.contains(text))
        });
    };
    let apply = |lab: &TestLab, name: &str, pool: &str, spec: &str| {
        let service = format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: {name}, namespace: lab, annotations: \
             {{metallb.io/address-pool: {pool}, metallb.io/allow-shared-ip: k}}}}, spec: {{type: LoadBalancer, {spec}}}}}"
        );
        shell(lab, &format!("echo '{service}' | weft apply -f - --wait --node n1 2>&1"))
    };
    serve(&lab, "n2-p1", 80);
    let web = "ipFamilyPolicy: PreferDualStack, selector: {lab/pod: n2-p1}, ports: [{port: 80}]";
    apply(&lab, "web", "vlan", web);
    apply(&lab, "routed", "routed", web);
    reports(&lab, "n1", "no eligible node has the interface lan1 or lan2");

    // The link appears later, under another name on each node.
    run(&client, "ip link add lan up type bridge");
    run(&client, "ip address add 172.22.0.254/24 dev lan");
    run(&client, "ip address add fd00:22::fe/64 dev lan nodad");
    let connect = |node, number: u8| {
        let link = format!("ip link add lan{number} up type vxlan id {number} dstport 9999 remote");
        run(&client, &format!("{link} 192.168.77.{number}"));
        run(&client, &format!("ip link set lan{number} master lan"));
        run(node, &format!("{link} 192.168.77.254"));
        run(node, &format!("ip address add fd00:22::{number}/64 dev lan{number} nodad"));
    };
    let is_reachable = || {
        for to in ["172.22.0.10:80", "[fd00:22::10]:80"] {
            within(Duration::from_secs(30), || tcp(&client, to.parse().unwrap()));
        }
    };
    connect(&n1, 1);
    let set_filter = |host: &Namespace, interface: &str, mode: &'static str| {
        let path = format!("/proc/sys/net/ipv4/conf/{interface}/rp_filter");
        host.run(move || fs::write(path, mode)).unwrap().unwrap();
    };
    set_filter(&n1, "lan1", "2");
    reports(&lab, "n1", "rp_filter drops the traffic for 172.22.0.10");
    // Without an IPv4 address on the link, the node replies through its default route.
    for (host, interface) in [(&n1, "all"), (&n1, "lan1"), (&client, "all"), (&client, "br0")] {
        set_filter(host, interface, "0");
    }
    is_reachable();
    eventually("both nodes are healthy", || {
        ["n1", "n2"].iter().all(|node| unexpected_problems(&lab, node).is_empty())
    });
    connect(&n2, 2);
    run(&n2, "ip address add 172.22.0.2/24 dev lan2");
    run(&n1, "ip link set lan1 down");
    is_reachable();

    // Each pool uses only its own protocol.
    let exported = run(&n2, "ip route show table 100");
    assert!(exported.contains("192.168.77.240") && !exported.contains("172.22.0.10"), "{exported}");
    let routed = "192.168.77.240:80".parse().unwrap();
    assert!(Connection::open_within(&client, routed, Duration::from_millis(300)).is_err());
    assert!(!run(&client, "ip neighbor show 192.168.77.240").contains("lladdr"));
    run(&client, "ip route add 192.168.77.240 via 192.168.77.2");
    within(Duration::from_secs(30), || tcp(&client, routed));

    for number in [1, 2] {
        let local = format!(
            "loadBalancerIP: 172.22.0.10, externalTrafficPolicy: Local, \
             selector: {{lab/pod: n{number}-p1}}, ports: [{{port: {number}}}]"
        );
        apply(&lab, &format!("local{number}"), "vlan", &local);
    }
    reports(&lab, "n2", "no node has endpoints of all the Services that share it");
    let thief = "{apiVersion: v1, kind: Service, metadata: {name: a, namespace: lab}, \
                 spec: {type: LoadBalancer, loadBalancerIP: 172.22.0.10, ports: [{port: 1}]}}";
    let output = shell(&lab, &format!("! echo '{thief}' | weft apply -f - --node n1 2>&1"));
    assert!(output.contains("has the LoadBalancer IP 172.22.0.10"), "{output}");
    let output = apply(&lab, "earlier", "routed", web);
    assert!(output.contains("pool routed is full"), "{output}");
    reports(&lab, "n2", "Service lab/earlier: spec.type: pool routed is full");
    lab.restart_with("n1", "[pools.more]\naddresses = ['192.0.2.1']\n").unwrap();
    reports(&lab, "n2", "pools of n1 differ");
    reports(&lab, "n1", "pools of n2 differ");
    lab.finish();
}

#[test]
fn another_kernel_table_takes_over_the_routes() {
    require_labs();
    require_programs(&[IP, NFT]);
    let mut lab = TestLab::up(LabConfig { nodes: 1, ..LabConfig::new("tables") });
    let node = lab.namespace("n1").unwrap();

    for table in [Some(100), Some(101), None] {
        let settings =
            table.map(|table| format!("[bgp]\nkernel_table = {table}\nannounce_pods = true\n"));
        lab.restart_with("n1", &settings.unwrap_or_default()).unwrap();
        eventually(&format!("only the table {table:?} has routes"), || {
            let routes = run(&node, "ip route show table all");
            [100, 101]
                .into_iter()
                .all(|other| routes.contains(&format!("table {other}")) == (table == Some(other)))
        });
    }
    lab.finish();
}
