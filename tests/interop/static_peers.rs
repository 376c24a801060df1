//! A kernel vxlan device as a static peer, set up with the commands of `docs/static-peers.md`.

use std::fs;
use std::net::UdpSocket;

use lab::LabConfig;

use crate::common::place::{leases, pod};
use crate::common::service::{serve, tcp};
use crate::common::traffic::{End, both_ways};
use crate::common::{
    IP, NFT, TestLab, daemon, eventually, nft, require_labs, require_programs, run,
    unexpected_problems, wait_for_problem,
};

#[test]
fn pods_reach_a_static_peer_also_after_a_restart() {
    require_labs();
    require_programs(&[NFT, IP, ("bridge", "iproute2")]);
    let mut lab = TestLab::up(LabConfig {
        nodes: 1,
        pods_per_node: 1,
        ipv6: false,
        lease: Some("ranges = ['10.244.0.0/16']\nreserved = ['10.244.9.0/24']".to_owned()),
        extra: "[peers]\nvxlan = ['10.244.9.0/24 via 192.168.77.2 mac 02:00:00:00:00:09']\n"
            .to_owned(),
        ..LabConfig::new("static")
    });
    let name = lab.add_idle_node().unwrap();
    let namespace = lab.namespace(&name).unwrap();
    let mac = lab.admin("n1").unwrap().status().unwrap().vtep_mac.to_string();
    let subnet = leases(&lab, "n1")[0].network().to_string();
    let page = include_str!("../../docs/static-peers.md");
    for line in page.lines().filter_map(|line| {
        line.strip_prefix("# ip ")
            .map(|it| format!("ip {it}"))
            .or_else(|| Some(format!("bridge {}", line.strip_prefix("# bridge ")?)))
    }) {
        let line =
            line.replace("192.168.10.9", "192.168.77.2").replace("192.168.10.11", "192.168.77.1");
        run(&namespace, &line.replace("NODE_MAC", &mac).replace("10.244.1.0", &subnet));
    }
    let peer = End { name, namespace, addresses: vec![[10, 244, 9, 2].into()] };
    both_ways(&pod(&lab, "n1-p1"), &peer, 1 << 20);

    // The lab would rewrite the configuration and make the peer a seed, which never answers.
    lab.stop("n1").unwrap();
    let daemon = daemon::start(&lab, "n1", &[], |text| text);
    daemon::wait_until_ready(&lab, "n1");
    both_ways(&pod(&lab, "n1-p1"), &peer, 1 << 20);
    eventually("there is no problem", || unexpected_problems(&lab, "n1").is_empty());

    serve(&lab, "n1", 80);
    run(&peer.namespace, "ip route add 192.168.77.1 dev eth0 src 10.244.9.2");
    for host in [&peer.namespace, &lab.namespace("n1").unwrap()] {
        host.run(|| fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", "2")).unwrap().unwrap();
    }
    eventually("a workload reaches the node", || {
        tcp(&peer.namespace, ([192, 168, 77, 1], 80).into())
            .is_ok_and(|reply| reply.seen.to_canonical() == peer.addresses[0])
    });

    // Its source is accepted beside the tunnel only for the host itself.
    let service = "{apiVersion: v1, kind: Service, metadata: {name: s}, spec: {type: NodePort, ports: [{port: 80, nodePort: 30080, protocol: UDP}]}}";
    let endpoint = pod(&lab, "n1-p1").addresses[0];
    let endpoints = format!(
        "{{apiVersion: v1, kind: Endpoints, metadata: {{name: s}}, \
         subsets: [{{addresses: [{{ip: {endpoint}}}], ports: [{{port: 80, protocol: UDP}}]}}]}}"
    );
    fs::write(lab.manifests().join("service.yaml"), format!("{service}\n---\n{endpoints}"))
        .unwrap();
    let client = peer.namespace.run(|| UdpSocket::bind("10.244.9.2:0")).unwrap().unwrap();
    eventually("a workload's use of a NodePort is reported", || {
        client.send_to(b"hello", "192.168.77.1:30080").unwrap();
        let problems = unexpected_problems(&lab, "n1");
        problems.iter().any(|problem| problem.text.contains("Let that peer masquerade"))
    });

    // After a reinstallation, the peer's entries have the node's former MAC address.
    let former = "02:00:00:00:00:77";
    run(&peer.namespace, &format!("bridge fdb append {former} dev weft-peer dst 192.168.77.1"));
    run(&peer.namespace, &format!("ip neighbor replace {subnet} lladdr {former} dev weft-peer"));
    both_ways(&pod(&lab, "n1-p1"), &peer, 1 << 20);

    // Hardware VTEPs resolve their next hops.
    run(&peer.namespace, "bridge fdb append 00:00:00:00:00:00 dev weft-peer dst 192.168.77.1");
    run(&peer.namespace, &format!("ip neighbor del {subnet} dev weft-peer"));
    both_ways(&pod(&lab, "n1-p1"), &peer, 1 << 20);
    assert!(run(&peer.namespace, "ip neighbor show dev weft-peer").contains(&mac));

    let socket = peer.namespace.run(|| UdpSocket::bind("192.168.77.2:0")).unwrap().unwrap();
    eventually("another VNI is reported", || {
        socket
            .send_to(&[&[8, 0, 0, 0, 0, 0, 2, 0][..], &[0; 60]].concat(), "192.168.77.1:4789")
            .unwrap();
        unexpected_problems(&lab, "n1")
            .iter()
            .any(|problem| problem.text.contains("set its VNI to 1"))
    });
    daemon::stop(daemon);
    lab.finish();
}

#[test]
fn a_peer_whose_subnet_a_node_holds_is_reported() {
    require_labs();
    let mut lab = TestLab::up(LabConfig {
        nodes: 2,
        pods_per_node: 0,
        ipv6: false,
        ..LabConfig::new("taken")
    });
    let taken = leases(&lab, "n2")[0];
    let taken = format!("{}/25", taken.network());
    lab.stop("n1").unwrap();
    let daemon = daemon::start(&lab, "n1", &[], |text| {
        text.replace("[lease]\n", &format!("[lease]\nreserved = ['{taken}']\n"))
            + &format!("\n[peers]\nvxlan = ['{taken} via 192.168.77.9 mac 02:00:00:00:00:09']\n")
    });
    daemon::wait_until_ready(&lab, "n1");
    let expected =
        format!("192.168.77.9 is unreachable, because the node n2 holds its subnet {taken}");
    eventually("the conflict is reported", || {
        unexpected_problems(&lab, "n1").iter().any(|problem| problem.text.contains(&expected))
    });
    daemon::stop(daemon);
    lab.finish();
}

#[test]
fn a_peer_resolves_ipv6_pods_by_neighbor_discovery() {
    require_labs();
    require_programs(&[IP]);
    let mut lab = TestLab::up(LabConfig {
        nodes: 1,
        pods_per_node: 1,
        lease: Some(
            "ranges = ['10.244.0.0/16', 'fd00:10:244::/56']\nreserved = ['fd00:10:244:9::/64']"
                .to_owned(),
        ),
        extra: "[peers]\nvxlan = ['fd00:10:244:9::/64 via 192.168.77.2 mac 02:00:00:00:00:09']\n"
            .to_owned(),
        ..LabConfig::new("discovery")
    });
    let name = lab.add_idle_node().unwrap();
    let peer = lab.namespace(&name).unwrap();
    run(
        &peer,
        "ip link add weft-peer address 02:00:00:00:00:09 up type vxlan id 1 remote 192.168.77.1 dstport 4789",
    );
    run(&peer, "ip address add fd00:10:244:9::2/56 dev weft-peer nodad");
    serve(&lab, "n1-p1", 80);
    eventually("the pod answers", || {
        tcp(&peer, (pod(&lab, "n1-p1").addresses[1], 80).into()).is_ok()
    });
    lab.finish();
}

#[test]
fn a_narrow_path_and_a_dead_peer_are_reported() {
    require_labs();
    require_programs(&[NFT]);
    let mut lab = TestLab::up(LabConfig {
        nodes: 1,
        pods_per_node: 0,
        ipv6: false,
        lease: Some("ranges = ['10.244.0.0/16']\nreserved = ['10.244.9.0/24']".to_owned()),
        extra: "[peers]\nvxlan = ['10.244.9.0/24 via 192.168.77.2 mac 02:00:00:00:00:09']\n"
            .to_owned(),
        ..LabConfig::new("static-dead")
    });
    let name = lab.add_idle_node().unwrap();
    let peer = lab.namespace(&name).unwrap();
    let is_dead = || {
        let nodes = lab.admin("n1").unwrap().nodes().unwrap();
        nodes.iter().any(|node| node.state.name() == "dead")
    };

    for (rule, words) in
        [("meta length > 1400 drop", "none of 1500 bytes"), ("drop", "no longer answers")]
    {
        let chain = format!("type filter hook input priority 0; {rule};");
        nft(&peer, &format!("table ip path {{ chain in {{ {chain} }}; }}"));
        wait_for_problem(&lab, "n1", words);
        eventually("only a silent peer is listed as dead", || is_dead() == (rule == "drop"));

        nft(&peer, "delete table ip path");
        eventually("the peer is alive", || !is_dead());
        eventually("the report ends", || unexpected_problems(&lab, "n1").is_empty());
    }
    lab.finish();
}
