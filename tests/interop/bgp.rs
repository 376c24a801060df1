//! BGP against BIRD and FRR, which run on the lab's router.

mod kernel_table;
mod router;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::time::Duration;

use lab::{Lab, LabConfig, UNDERLAY, WORLD};

use self::router::{Router, Software};
use crate::common::place::{leases, pod};
use crate::common::service::{serve, tcp};
use crate::common::traffic::{ENCAPSULATED, both_ways};
use crate::common::{
    IP, NFT, TestLab, counted, daemon, eventually, nft, require_fast_path, require_labs,
    require_programs, run, unexpected_problems, within,
};

const PATIENCE: Duration = Duration::from_secs(30);
const BALANCED: [&str; 2] = ["198.51.100.1", "2001:db8:100::1"];
const SERVICES: &str = "[services]\nranges = ['10.96.0.0/12', 'fd00:10:96::/112']\n\
    load_balancer_pool = ['198.51.100.1/32', '2001:db8:100::1/128']\n";
const SPEAKER: &str =
    "[bgp]\nasn = 4200000001\nannounce_pods = true\nrouters = ['192.168.77.254 as 65001']\n";

/// Waits until the router's next hops for each prefix are exactly the nodes with these numbers.
#[track_caller]
fn wait_for_hops(lab: &Lab, prefixes: &[impl ToString], nodes: &[u8]) {
    for prefix in prefixes.iter().map(ToString::to_string) {
        let family = if prefix.contains(':') { "-6" } else { "-4" };
        within(PATIENCE, || {
            let listed =
                run(&lab.namespace(UNDERLAY).unwrap(), &format!("ip {family} route show {prefix}"));
            let hops = listed
                .split("via ")
                .skip(1)
                .filter_map(|it| it.split(' ').next()?.rsplit(['.', ':']).next()?.parse().ok());
            let hops: BTreeSet<u8> = hops.collect();
            if hops.iter().eq(nodes) {
                Ok(())
            } else {
                Err(format!("{prefix}: {listed} {:?}", lab.admin("n1").unwrap().bgp()))
            }
        });
    }
}

/// Two nodes with one server each, behind a LoadBalancer Service.
fn cluster(name: &str, extra: &str) -> TestLab {
    require_labs();
    require_programs(&[IP, NFT]);
    let extra = format!("{SERVICES}{extra}");
    let lab = TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, extra, ..LabConfig::new(name) });
    for router in ["203.0.113.1", "2001:db8:113::1"] {
        run(&lab.namespace(WORLD).unwrap(), &format!("ip route add default via {router}"));
    }
    ["n1-p1", "n2-p1"].iter().for_each(|pod| serve(&lab, pod, 80));
    let service = "{apiVersion: v1, kind: Service, metadata: {name: web, namespace: lab}, spec: {type: LoadBalancer, \
        ipFamilyPolicy: RequireDualStack, externalTrafficPolicy: Local, selector: {app: web}, ports: [{port: 80}]}}";
    fs::write(lab.manifests().join("web.yaml"), service).unwrap();
    lab
}

fn add_server(lab: &mut Lab, node: &str) -> String {
    let name = lab.add_pod_as(node, "lab", [("app".into(), "web".into())].into()).unwrap();
    serve(lab, &name, 80);
    name
}

/// The router keeps the crashed holder's route, so only the metric moves the replies.
fn an_egress_address_follows_its_holder(software: Software) {
    software.require();
    let mut lab = cluster("bgp-egress", &format!("{SPEAKER}hold_time_s = 9\n"));
    let _router = software.route(&lab, None);
    serve(&lab, WORLD, 80);
    let object = "{apiVersion: weft.io/v1alpha1, kind: EgressAddress, metadata: {name: all}, \
        spec: {addresses: [198.51.100.50], namespaceSelector: {}}}";
    fs::write(lab.manifests().join("egress.yaml"), object).unwrap();
    let wait_for_address = |lab: &Lab, node: u8| {
        let (from, to) =
            (lab.namespace(&format!("n{node}-p1")).unwrap(), ([203, 0, 113, 10], 80).into());
        within(PATIENCE, || match tcp(&from, to) {
            Ok(answer) if answer.seen.to_string() == "198.51.100.50" => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    [1, 2].into_iter().for_each(|node| wait_for_address(&lab, node));
    let status = lab.admin("n1").unwrap().egress_addresses().unwrap();
    let (holder, other) =
        if status[0].addresses[0].holder.as_deref() == Some("n1") { (1, 2) } else { (2, 1) };
    wait_for_hops(&lab, &["198.51.100.50"], &[holder]);
    let (holder_name, other_name) = (format!("n{holder}"), format!("n{other}"));
    lab.kill(&holder_name).unwrap();
    wait_for_address(&lab, other);
    wait_for_hops(&lab, &["198.51.100.50"], &[other]);
    if matches!(software, Software::Bird) {
        // A holder that loses its session passes the address on.
        lab.start(&holder_name).unwrap();
        let block = "table ip block { chain out { type filter hook output priority 0; tcp dport 179 reject with tcp reset; }; }";
        nft(&lab.namespace(&other_name).unwrap(), block);
        wait_for_hops(&lab, &["198.51.100.50"], &[holder]);
        wait_for_address(&lab, other);
    }
    lab.finish();
}

#[test]
fn bird_follows_an_egress_address() {
    an_egress_address_follows_its_holder(Software::Bird);
}

#[test]
fn frr_follows_an_egress_address() {
    an_egress_address_follows_its_holder(Software::Frr);
}

fn routes_follow_endpoints_upgrades_and_failures(software: Software) {
    software.require();
    let password = tempfile::NamedTempFile::new().unwrap();
    fs::write(&password, "wrong\n").unwrap();
    let more =
        format!("password_file = {:?}\ncommunities = ['65001:7', '1:2:3']\n", password.path());
    let exempt = "[routing]\nno_masquerade = ['203.0.113.0/24']\n";
    let mut lab = cluster("bgp", &format!("{exempt}{SPEAKER}{more}"));
    let router = software.route(&lab, Some("secret"));
    let is_reported = |lab: &Lab| {
        unexpected_problems(lab, "n1").iter().any(|problem| problem.text.contains("BGP session"))
    };
    eventually("the wrong password is reported", || is_reported(&lab));
    fs::write(&password, "secret\n").unwrap();
    wait_for_hops(&lab, &leases(&lab, "n1"), &[1]);
    eventually("the problem is gone", || !is_reported(&lab));
    let described = router
        .describe(&lab, &leases(&lab, "n1")[0].to_string())
        .replace(", ", ":")
        .replace(',', ":");
    assert!(
        ["4200000001", "65001:7", "1:2:3"].iter().all(|it| described.contains(it)),
        "{described}"
    );

    // External hosts reach pods, and only the exempt range sees their addresses.
    serve(&lab, WORLD, 80);
    let (world, client) = (lab.namespace(WORLD).unwrap(), pod(&lab, "n1-p1"));
    for (own, (external, is_exempt)) in
        client.addresses.iter().zip([("203.0.113.10:80", true), ("[2001:db8:113::a]:80", false)])
    {
        assert_eq!(within(PATIENCE, || tcp(&world, SocketAddr::new(*own, 80))).server, "n1-p1");
        let seen = tcp(&lab.namespace("n1-p1").unwrap(), external.parse().unwrap()).unwrap().seen;
        assert_eq!(seen.to_canonical() == *own, is_exempt);
    }

    wait_for_hops(&lab, &BALANCED, &[]);
    let servers = ["n1", "n2"].map(|node| add_server(&mut lab, node));
    wait_for_hops(&lab, &BALANCED, &[1, 2]);
    for address in BALANCED.map(|it| SocketAddr::new(it.parse().unwrap(), 80)) {
        let mut seen = BTreeSet::new();
        eventually("ECMP uses both nodes", || {
            seen.extend(tcp(&world, address).map(|answer| answer.server));
            seen.len() == 2
        });
    }

    let changes = lab.dir().join("changes");
    let mut monitor = lab.command(UNDERLAY, "ip").unwrap();
    let mut monitor =
        monitor.args(["monitor", "route"]).stdout(File::create(&changes).unwrap()).spawn().unwrap();
    let router_namespace = lab.namespace(UNDERLAY).unwrap();
    let mark = |address: &str| {
        eventually("the monitor runs", || {
            run(&router_namespace, &format!("ip route add blackhole {address}"));
            run(&router_namespace, &format!("ip route del blackhole {address}"));
            fs::read_to_string(&changes).unwrap().contains(address)
        });
    };
    let is_up = |lab: &Lab| {
        let status = lab.admin("n1").unwrap().bgp();
        status.is_ok_and(|it| {
            it.sessions.iter().any(|session| {
                session.graceful_restart && session.announced == 4 && session.since_s > 0
            })
        })
    };
    mark("192.0.2.1");
    let new = daemon::start(&lab, "n1", &["--take-over"], |text| text);
    eventually("the new daemon announces", || {
        fs::read_to_string(daemon::log(&lab, "n1")).unwrap().contains("session established")
            && is_up(&lab)
    });
    lab.stop("n1").unwrap();
    daemon::stop(new);
    lab.start("n1").unwrap();
    eventually("the restarted daemon announces", || is_up(&lab));
    mark("192.0.2.2");
    monitor.kill().and_then(|()| monitor.wait()).unwrap();
    let changes = fs::read_to_string(changes).unwrap();
    let is_harmless = |line: &str| {
        line.contains("blackhole")
            || !(line.starts_with("Deleted")
                || BALANCED.iter().any(|address| line.contains(address) && line.contains("via")))
    };
    assert!(changes.lines().all(is_harmless), "{changes}");

    lab.remove_pod(&servers[0]).unwrap();
    wait_for_hops(&lab, &BALANCED, &[2]);
    let lost = leases(&lab, "n2");
    lab.cut("n2").unwrap();
    wait_for_hops(&lab, &BALANCED, &[]);
    wait_for_hops(&lab, &lost, &[]);
    drop(router);
    lab.finish();
}

#[test(costly)]
fn bird_follows_endpoints_upgrades_and_failures() {
    routes_follow_endpoints_upgrades_and_failures(Software::Bird);
}

#[test(costly)]
fn frr_follows_endpoints_upgrades_and_failures() {
    routes_follow_endpoints_upgrades_and_failures(Software::Frr);
}

#[test]
fn a_malformed_message_resets_only_its_session() {
    Software::Bird.require();
    let lab = cluster(
        "malformed",
        &SPEAKER.replace("65001'", "65001', '192.168.77.254:1179 as 7 for 192.168.77.1/32'"),
    );
    let router = Software::Bird.route(&lab, None);
    let sessions = |node| lab.admin(node).unwrap().bgp().unwrap().sessions;
    eventually("the session is a second old", || {
        sessions("n1")[0].established && sessions("n1")[0].since_s > 0
    });
    let listener = lab
        .namespace(UNDERLAY)
        .unwrap()
        .run(|| TcpListener::bind("0.0.0.0:1179"))
        .unwrap()
        .unwrap();
    for _ in 0..2 {
        let (mut stream, mut received) = (listener.accept().unwrap().0, Vec::new());
        stream.write_all(&[&[0xff; 16][..], &[0, 19, 99]].concat()).unwrap();
        stream.read_to_end(&mut received).unwrap();
        // After the OPEN comes a NOTIFICATION of a message header error.
        assert_eq!(received[usize::from(received[17]) + 18..][..2], [3, 1]);
    }
    let [good, bad] = &sessions("n1")[..] else { panic!("n1 has two sessions") };
    assert!(good.established && good.since_s > 0 && !bad.established, "{good:?} {bad:?}");
    assert_eq!(sessions("n2").len(), 1);
    drop(router);
    lab.finish();
}

#[test(costly)]
fn pods_behind_a_router_talk_without_encapsulation() {
    Software::Bird.require();
    require_fast_path();
    let mut lab = cluster(
        "routed",
        &format!("[fast_path]\nmode = 'required'\n[routing]\ndirect = true\n{SPEAKER}"),
    );
    // Each node reaches the other only through the router.
    let underlay = lab.namespace(UNDERLAY).unwrap();
    nft(
        &underlay,
        "table inet router { chain out { type filter hook output priority 0; icmp type redirect drop; icmpv6 type nd-redirect drop; }; }",
    );
    for (node, other) in [("n1", 2), ("n2", 1)] {
        run(
            &lab.namespace(node).unwrap(),
            &format!("ip route add 192.168.77.{other} via 192.168.77.254"),
        );
    }
    let direct_nodes = |node| lab.admin(node).unwrap().fast_path().unwrap().direct_nodes;
    eventually("the router has no pod routes", || {
        direct_nodes("n1").is_empty() && direct_nodes("n2").is_empty()
    });
    let router = Software::Bird.route(&lab, None);
    ["n1", "n2"]
        .iter()
        .zip(1..)
        .for_each(|(node, number)| wait_for_hops(&lab, &leases(&lab, node), &[number]));
    let forwarded = |rule: &str| {
        nft(
            &underlay,
            &format!(
                "table inet wire {{}}\ndelete table inet wire\ntable inet wire {{ chain routed {{ type filter hook forward priority 0; {rule} counter; }}; }}"
            ),
        );
        both_ways(&pod(&lab, "n1-p1"), &pod(&lab, "n2-p1"), 1 << 20);
        counted(&underlay, "inet wire routed")
    };
    eventually("VXLAN is not used", || forwarded(&ENCAPSULATED.join(" counter; ")) == 0);
    let own: IpAddr = pod(&lab, "n1-p1").addresses[0];
    assert!(forwarded(&format!("ip saddr {own}")) > 0);
    // Without its daemon, a node loses its routes, so the others return to VXLAN.
    let to = SocketAddr::new(pod(&lab, "n2-p1").addresses[0], 80);
    lab.stop("n2").unwrap();
    drop(router);
    run(&underlay, "ip route flush proto bird");
    within(PATIENCE, || tcp(&lab.namespace("n1-p1").unwrap(), to));
    lab.finish();
}

/// Starts BIRD on the lab's router with these sessions, each the start of a `protocol bgp` block.
fn bird(lab: &Lab, sessions: &[&str]) -> Router {
    let sessions = String::from_iter(sessions.iter().map(|session| {
        format!(
            "protocol bgp {{ {session} passive; graceful restart on; \
             ipv4 {{ import all; export none; extended next hop; }}; ipv6 {{ import all; export none; }}; }}\n"
        )
    }));
    let kernels = "protocol kernel { merge paths on; ipv4 { export all; }; }\n\
                   protocol kernel { merge paths on; ipv6 { export all; }; }";
    let config = format!(
        "router id 192.168.77.254;\nprotocol device {{ scan time 1; }}\n{kernels}\n{sessions}"
    );
    Software::Bird.start(lab, UNDERLAY, &config)
}

#[test]
fn sessions_start_with_link_local_routers_other_sources_and_ttl_security() {
    Software::Bird.require();
    let routers = "'169.254.255.1 as 65001 for node n1', 'fe80::254%eth0 as 65001 for node n2', \
                   '192.168.77.254 as 65001 for rack=a from 192.168.77.96/28'";
    let lab = cluster(
        "routers",
        &format!(
            "[bgp]\nasn = 1\nannounce_pods = true\nttl_security = true\nrouters = [{routers}]\n"
        ),
    );
    let on = |place: &str, command: &str| run(&lab.namespace(place).unwrap(), command);
    let route = on(UNDERLAY, "ip -o route get 192.168.77.1");
    let bridge = route.split(' ').skip_while(|word| *word != "dev").nth(1).unwrap();
    on(UNDERLAY, &format!("ip address add 169.254.255.1/32 dev {bridge}"));
    on(UNDERLAY, &format!("ip address add fe80::254/64 dev {bridge} nodad"));
    on("n2", "ip address flush dev eth0 scope link");
    on("n2", "ip address add fe80::2/64 dev eth0 nodad");
    on("n2", "ip address add 192.168.77.102/24 dev eth0");
    // The routing table prefers another address than the one by which the router knows n1.
    on("n1", "ip address add 192.168.77.201/32 dev eth0");
    on("n1", "ip route add 169.254.255.1 dev eth0 src 192.168.77.201");
    let node = "{apiVersion: v1, kind: Node, metadata: {name: n2, labels: {rack: a}}}";
    fs::write(lab.manifests().join("node.yaml"), node).unwrap();
    let router = bird(
        &lab,
        &[
            "local 169.254.255.1 as 65001; neighbor 192.168.77.1 as 1; multihop 1; ttl security on;",
            &format!(
                "local fe80::254 as 65001; neighbor fe80::2 as 1; interface \"{bridge}\"; ttl security on;"
            ),
            "local 192.168.77.254 as 65001; neighbor 192.168.77.102 as 1; ttl security on;",
        ],
    );
    for (node, count) in [("n1", 1), ("n2", 2)] {
        within(PATIENCE, || {
            let sessions = lab.admin(node).unwrap().bgp().unwrap().sessions;
            let is_right =
                sessions.len() == count && sessions.iter().all(|session| session.announced == 2);
            if is_right { Ok(()) } else { Err(format!("{node}: {sessions:?}")) }
        });
    }
    drop(router);
    lab.finish();
}

#[test(costly)]
fn next_hops_follow_the_addresses_and_uninstall_withdraws_at_once() {
    Software::Bird.require();
    let mut lab = cluster("hops", &format!("{SPEAKER}restart_time_s = 600\n"));
    let (router, node) = (Software::Bird.route(&lab, None), lab.namespace("n1").unwrap());
    let subnets = leases(&lab, "n1");
    wait_for_hops(&lab, &subnets, &[1]);
    run(&node, "ip -6 address flush dev eth0 scope global");
    eventually("the missing family is reported", || {
        unexpected_problems(&lab, "n1").iter().any(|problem| problem.text.contains("IPv6 prefixes"))
    });
    run(&node, "ip address add fd00:77::7/128 dev eth0 nodad");
    wait_for_hops(&lab, &subnets[1..], &[7]);
    run(&node, "ip address add fd00:77::8/64 dev eth0 nodad");
    wait_for_hops(&lab, &subnets[1..], &[8]);
    run(&node, "ip address add fd00:77::9/64 dev eth0 nodad");
    run(&node, "ip address change fd00:77::8/64 dev eth0 nodad preferred_lft 0");
    wait_for_hops(&lab, &subnets[1..], &[9]);
    let probing = || fs::read_to_string("/proc/sys/net/ipv4/tcp_mtu_probing").unwrap();
    assert_eq!(lab.namespace("n1-p1").unwrap().run(probing).unwrap(), "1\n");

    lab.stop("n1").unwrap();
    wait_for_hops(&lab, &subnets[..1], &[1]);
    assert!(daemon::start(&lab, "n1", &["--uninstall"], |text| text).wait().unwrap().success());
    wait_for_hops(&lab, &subnets, &[]);
    drop(router);
    lab.finish();
}

#[test]
fn pods_reach_the_other_addresses_of_a_node_without_masquerading() {
    let lab = cluster("exempt", "[routing]\nno_masquerade = ['192.168.77.0/24']\n");
    run(&lab.namespace("n2").unwrap(), "ip address add 192.168.77.102/32 dev eth0");
    serve(&lab, "n2", 80);
    let client = pod(&lab, "n1-p1");
    let answer = within(PATIENCE, || tcp(&client.namespace, ([192, 168, 77, 102], 80).into()));
    assert_eq!(answer.seen.to_canonical(), client.addresses[0]);
    lab.finish();
}

#[test]
fn a_node_without_a_router_is_reported() {
    let lab = cluster(
        "unselected",
        "[bgp]\nasn = 1\nannounce_pods = true\nrouters = ['192.168.77.254 as 2 for node n2']\n",
    );
    eventually("n1 reports it", || {
        unexpected_problems(&lab, "n1")
            .iter()
            .any(|problem| problem.text.contains("is for this node"))
    });
    lab.finish();
}

#[test(costly)]
fn a_node_announces_an_address_only_while_it_can_serve_it() {
    Software::Bird.require();
    let mut lab = cluster("serving", SPEAKER);
    let router = Software::Bird.route(&lab, None);
    let manifest = lab.manifests().join("web.yaml");
    fs::write(&manifest, fs::read_to_string(&manifest).unwrap().replace("Local", "Cluster"))
        .unwrap();
    let server = add_server(&mut lab, "n2");
    wait_for_hops(&lab, &BALANCED, &[1, 2]);

    let n1 = lab.namespace("n1").unwrap();
    nft(
        &n1,
        "table ip block { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }",
    );
    wait_for_hops(&lab, &BALANCED, &[2]);
    nft(&n1, "delete table ip block");
    wait_for_hops(&lab, &BALANCED, &[1, 2]);

    for (status, nodes) in [("False", &[2][..]), ("True", &[1, 2])] {
        let node = format!(
            "{{apiVersion: v1, kind: Node, metadata: {{name: n1}}, \
             status: {{conditions: [{{type: Ready, status: '{status}', message: node is shutting down}}]}}}}"
        );
        fs::write(lab.manifests().join("node.yaml"), node).unwrap();
        wait_for_hops(&lab, &BALANCED, nodes);
    }

    let leaving = "{apiVersion: v1, kind: Node, metadata: {name: n1}, \
        spec: {taints: [{key: ToBeDeletedByClusterAutoscaler, effect: NoSchedule}]}}";
    fs::write(lab.manifests().join("node.yaml"), leaving).unwrap();
    wait_for_hops(&lab, &BALANCED, &[2]);
    fs::remove_file(lab.manifests().join("node.yaml")).unwrap();
    let only_ipv4 = format!(
        "{{apiVersion: v1, kind: Endpoints, metadata: {{name: web, namespace: lab}}, \
         subsets: [{{addresses: [{{ip: {}}}], ports: [{{port: 80}}]}}]}}",
        pod(&lab, &server).addresses[0]
    );
    let service = fs::read_to_string(&manifest).unwrap();
    fs::write(
        &manifest,
        format!("{}\n---\n{only_ipv4}", service.replace("selector: {app: web}, ", "")),
    )
    .unwrap();
    wait_for_hops(&lab, &BALANCED[1..], &[]);
    // n1 still counts as leaving, although its Node is gone.
    wait_for_hops(&lab, &BALANCED[..1], &[2]);
    fs::write(&manifest, service).unwrap();

    lab.remove_pod(&server).unwrap();
    wait_for_hops(&lab, &BALANCED, &[]);
    lab.stop("n2").unwrap();
    lab.start("n2").unwrap();
    let routes = || lab.admin("n2").unwrap().bgp().unwrap().routes;
    let first = within(PATIENCE, || Some(routes()).filter(|it| !it.is_empty()).ok_or("no routes"));
    assert_eq!(first, leases(&lab, "n2"), "a restart announces no address without endpoints");
    drop(router);
    lab.finish();
}

#[test]
fn an_unnumbered_link_carries_ipv4_and_its_strict_filter_is_reported() {
    Software::Bird.require();
    let lab = cluster(
        "unnumbered",
        "[bgp]\nasn = 1\nannounce_pods = true\nrouters = ['fe80::254%eth1 as 65001 for node n1']\n",
    );
    let [node, underlay] = ["n1", UNDERLAY].map(|name| lab.namespace(name).unwrap());
    let route = run(&underlay, "ip -o route get 192.168.77.1");
    let bridge = route.split(' ').skip_while(|word| *word != "dev").nth(1).unwrap();
    run(&underlay, &format!("ip address add fe80::254/64 dev {bridge} nodad"));
    run(&node, "ip link add eth1 link eth0 address 02:00:00:00:00:01 up type macvlan");
    let session =
        format!("local fe80::254 as 65001; neighbor fe80::ff:fe00:1 as 1; interface \"{bridge}\";");
    let (router, subnet) = (bird(&lab, &[&session]), leases(&lab, "n1")[0]);
    eventually("the IPv4 route has an IPv6 next hop", || {
        run(&underlay, &format!("ip route show {subnet}")).contains("via inet6 fe80::ff:fe00:1")
    });
    for name in ["all", "eth1"] {
        node.run(|| fs::write(format!("/proc/sys/net/ipv4/conf/{name}/rp_filter"), "1"))
            .unwrap()
            .unwrap();
    }
    eventually("the filter is reported", || {
        unexpected_problems(&lab, "n1")
            .iter()
            .any(|problem| problem.text.contains("eth1/rp_filter=2"))
    });
    node.run(|| fs::write("/proc/sys/net/ipv4/conf/eth1/forwarding", "0")).unwrap().unwrap();
    eventually("so is forwarding", || {
        unexpected_problems(&lab, "n1")
            .iter()
            .any(|problem| problem.text.contains("eth1/forwarding=1"))
    });
    drop(router);
    lab.finish();
}

#[test]
fn with_the_policy_local_a_node_announces_only_the_families_of_its_endpoints() {
    let mut lab = cluster("families", "[bgp]\nkernel_table = 100\n");
    add_server(&mut lab, "n2");
    let routes = |node| lab.admin(node).unwrap().bgp().unwrap().routes;
    let announces = |node| BALANCED.map(|address| routes(node).contains(&address.parse().unwrap()));
    eventually("n2 announces both", || announces("n2") == [true; 2]);
    assert_eq!(routes("n2").len(), 2, "the pod subnets are not announced by default");
    let slice = format!(
        "{{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{{port: 80}}], \
         metadata: {{name: old, namespace: lab, labels: {{kubernetes.io/service-name: web}}}}, \
         endpoints: [{{addresses: [{}], nodeName: n1}}]}}",
        pod(&lab, "n1-p1").addresses[0]
    );
    fs::write(lab.manifests().join("old.yaml"), slice).unwrap();
    eventually("n1 announces IPv4", || announces("n1")[0]);
    assert!(!announces("n1")[1]);
    lab.finish();
}

#[test]
fn a_local_service_on_a_node_without_a_router_is_reported() {
    let settings = "[bgp]\nasn = 1\nrouters = ['192.168.77.254 as 2 for node n2']\n";
    let mut lab = cluster("unrouted", settings);
    add_server(&mut lab, "n1");
    eventually("n1 reports it", || {
        unexpected_problems(&lab, "n1")
            .iter()
            .any(|problem| problem.text.contains("198.51.100.1 is not announced"))
    });
    lab.finish();
}

#[test]
fn the_next_hop_is_in_a_prefix_that_the_router_has() {
    Software::Bird.require();
    let mut lab = cluster("prefixes", SPEAKER);
    run(&lab.namespace("n1").unwrap(), "ip address add fd00:99::9/64 dev eth0 nodad");
    lab.stop("n1").unwrap();
    lab.start("n1").unwrap();
    let router = Software::Bird.route(&lab, None);
    wait_for_hops(&lab, &leases(&lab, "n1"), &[1]);
    drop(router);
    lab.finish();
}
