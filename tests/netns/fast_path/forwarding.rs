//! What the kernel forwards, and what it stops forwarding.

use std::net::UdpSocket;
use std::time::Duration;

use api::services::FlowsQuery;
use lab::probe::Ping;
use lab::{Family, LabConfig, WORLD};
use serde_json::json;
use vswitch::verdict::Reason;

use super::{
    PATIENCE, PORT, RANGES, REQUIRED, SERVICE, allow_only, cluster, connect, reaches, select,
    server, start, status, until_cached, write,
};
use crate::common::place::pod;
use crate::common::service::{ask, ask_at_length, serve, silent, udp_socket};
use crate::common::traffic::both_ways;
use crate::common::{
    Missing, NFT, eventually, require_programs, run, skip, unexpected_problems, within,
};

#[test]
fn plain_traffic_stays_in_the_kernel_from_its_first_packet() {
    require_programs(&[NFT]);
    let lab = cluster("plain", "");
    for target in ["n1-p2", "n2-p2"] {
        let traffic = || lab.admin("n1").unwrap().pods().unwrap()[0].traffic;
        let before = (status(&lab, "n1").packets, traffic());
        assert!(reaches(&lab, "n1-p1", target));
        // Five requests and replies in each family.
        assert!(status(&lab, "n1").packets >= before.0 + 20, "{target}");
        assert!(
            traffic().received >= before.1.received + 10
                && traffic().delivered >= before.1.delivered + 10
        );
        both_ways(&pod(&lab, "n1-p1"), &pod(&lab, target), 8 << 20);
    }
    assert_eq!(status(&lab, "n1").pods, 2);
    lab.check_pod("n1-p1").unwrap();
    assert_eq!(unexpected_problems(&lab, "n1"), []);
    lab.finish();
}

#[test]
fn kernel_and_userspace_nodes_interoperate() {
    for underlay in Family::ALL {
        let extra_of_node = ["n1", "n3"].map(|node| (node.to_owned(), REQUIRED.to_owned())).into();
        let lab = start(LabConfig {
            pods_per_node: 1,
            underlay,
            extra: RANGES.into(),
            extra_of_node,
            ..LabConfig::new("mixed")
        });
        lab.wait_for_map(&["n1", "n2", "n3"], PATIENCE).unwrap();
        assert!(!status(&lab, "n2").active);
        for other in ["n2-p1", "n3-p1"] {
            both_ways(&pod(&lab, "n1-p1"), &pod(&lab, other), 8 << 20);
        }
        let mut connection = connect(&lab, "n1-p1", SERVICE[0].parse().unwrap());
        until_cached(&lab, &["n1"], || drop(connection.again().unwrap()));
        lab.finish();
    }
}

#[test]
fn cached_service_flows_are_counted_and_follow_their_endpoints() {
    let lab = cluster("service", "");
    let client = lab.namespace("n1-p1").unwrap();
    let sockets = SERVICE.map(|to| udp_socket(&client, to.parse().unwrap()).unwrap());
    for socket in &sockets {
        until_cached(&lab, &["n1", "n2"], || assert_eq!(ask(socket).unwrap().server, "n2-p1"));
    }
    let requests = || {
        let flows = lab.admin("n1").unwrap().flows(&FlowsQuery::default()).unwrap().flows;
        let local = sockets[0].local_addr().unwrap();
        flows.into_iter().find(|flow| flow.client == local).unwrap().packets_sent
    };
    let before = requests();
    (0..100).for_each(|_| drop(ask(&sockets[0]).unwrap()));
    eventually("`weft flows` includes the kernel's packets", || requests() >= before + 100);

    // An unrelated change keeps the flows in the kernel.
    let accepted = || lab.admin("n1").unwrap().status().unwrap().objects.accepted;
    let before = accepted();
    write(
        &lab,
        "other.yaml",
        "{apiVersion: v1, kind: Service, metadata: {name: other}, spec: {ports: [{port: 1}]}}",
    );
    eventually("the Service is applied", || accepted() > before);
    let before = status(&lab, "n1").packets;
    ask(&sockets[0]).unwrap();
    assert!(status(&lab, "n1").packets >= before + 2);

    select(&lab, "n1-p2");
    for socket in &sockets {
        eventually("the flow moves", || ask(socket).is_ok_and(|answer| answer.server == "n1-p2"));
    }
    lab.finish();
}

#[test]
fn a_revoked_policy_stops_cached_flows() {
    let lab = cluster("revoked", "");
    allow_only(&lab, "n1-p1");
    let client = lab.namespace("n1-p1").unwrap();
    let targets =
        [server(&lab, "n2-p1", true), server(&lab, "n2-p2", false), SERVICE[0].parse().unwrap()];
    let sockets = targets.map(|to| udp_socket(&client, to).unwrap());
    for socket in &sockets {
        until_cached(&lab, &["n1", "n2"], || drop(ask(socket).unwrap()));
    }
    assert!(!reaches(&lab, "n1-p2", "n2-p1"));
    allow_only(&lab, "n1-p2");
    eventually("the flows leave the kernel", || status(&lab, "n2").flows == 0);
    for socket in &sockets {
        socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
        silent("a revoked flow", &ask_at_length(socket, 3));
    }
    lab.finish();
}

#[test]
fn spoofed_sources_and_strangers_are_dropped_and_counted() {
    require_programs(&[NFT]);
    let lab = cluster("spoofed", "");
    let (stolen, sender) = (server(&lab, "n1-p2", true).ip(), lab.namespace("n1-p1").unwrap());
    run(&sender, &format!("ip address add {stolen}/32 dev eth0"));
    let ping = Ping { source: Some(stolen), ..Ping::new(server(&lab, "n2-p1", true).ip()) };
    assert_eq!(ping.run(&sender).unwrap().received, 0);
    assert_eq!(lab.dropped("n1", Reason::Spoofed), 5);

    let stranger =
        lab.namespace(WORLD).unwrap().run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    let vtep = lab.admin("n1").unwrap().status().unwrap().vtep_mac;
    let datagram = [&[8, 0, 0, 0, 0, 0, 1, 0], &vtep.0[..], &[2; 54]].concat();
    stranger.send_to(&datagram, (lab.state().node("n1").unwrap().underlay, 4789)).unwrap();
    eventually("the sender is reported", || {
        let offenders = lab.admin("n1").unwrap().counters().unwrap().offenders;
        offenders
            .iter()
            .any(|it| it.address.to_string() == "203.0.113.10" && it.reason == "vxlan_not_member")
    });
    assert!(lab.dropped("n1", Reason::VxlanNotMember) >= 1);
    lab.finish();
}

#[test(costly)]
fn tap_veth_and_rate_limited_pods_are_served_by_the_switch() {
    require_programs(&[NFT]);
    let mut lab = cluster("kinds", "");
    let limit = json!({"bandwidth": {"egressRate": 800_000_000, "egressBurst": 8_000_000}});
    let file = lab.config_file("n1").with_file_name("cni/10-weft.conflist");
    for (key, value) in
        [("device", json!("tap")), ("device", json!("veth")), ("runtimeConfig", limit)]
    {
        let plugin =
            json!({"type": "weft-cni", "socket": lab::socket(lab.dir(), "n1"), key: value});
        std::fs::write(
            &file,
            json!({"cniVersion": "1.0.0", "name": "weft", "plugins": [plugin]}).to_string(),
        )
        .unwrap();
        let name = lab.add_pod("n1").unwrap();
        serve(&lab, &name, PORT);
        for other in ["n1-p1", "n2-p1"] {
            both_ways(&pod(&lab, &name), &pod(&lab, other), 1 << 20);
        }
    }
    assert_eq!(status(&lab, "n1").pods, 2);

    // The last pod loses its limit with the daemon, but not its network.
    let limited = "n1-p5";
    lab.stop("n1").unwrap();
    for client in ["n1", "n2-p1"] {
        connect(&lab, client, server(&lab, limited, true));
    }
    connect(&lab, limited, SERVICE[0].parse().unwrap());
    lab.finish();
}

#[test(costly)]
fn deleted_devices_and_filters_are_restored() {
    let lab = cluster("repair", "");
    let node = lab.namespace("n1").unwrap();
    let links = || run(&node, "ip -o link");
    let named = |prefix: &str| {
        let text = links();
        let name = text.split([' ', ':', '@']).find(|word| word.starts_with(prefix));
        name.ok_or_else(|| format!("{prefix} is missing")).map(str::to_owned)
    };
    for damage in [
        "ip link del weftX",
        "ip link del weftU",
        "ip link set weftX down",
        "tc qdisc del dev weftV clsact",
        "ip link del weftV",
    ] {
        let prefix = damage.split(' ').find(|word| word.starts_with("weft")).unwrap();
        run(&node, &damage.replace(prefix, &within(PATIENCE, || named(prefix))));
        for client in ["n1-p1", "n1-p2"] {
            eventually(damage, || reaches(&lab, client, "n2-p1"));
        }
        connect(&lab, "n1-p1", SERVICE[0].parse().unwrap());
    }
    lab.finish();
}

#[test]
fn ipsec_policies_of_the_host_are_not_bypassed() {
    let lab = cluster("ipsec", "");
    let (node, rule) =
        (lab.namespace("n1").unwrap(), "dst 192.168.77.2 proto udp dport 4789 dir out");
    if !lab.command("n1", "ip").unwrap().args(["xfrm", "policy"]).output().unwrap().status.success()
    {
        skip(Missing::KernelFeature, "this kernel has no IPsec policies");
    }
    run(&node, &format!("ip xfrm policy add {rule} action block"));
    eventually("the policy blocks the tunnel", || !reaches(&lab, "n1-p1", "n2-p1"));
    run(&node, &format!("ip xfrm policy delete {rule}"));
    eventually("the tunnel works again", || reaches(&lab, "n1-p1", "n2-p1"));
    lab.finish();
}
