//! IPv4 link-local traffic between a pod and its node. The tests assign every address that they use
//! inside their own namespaces.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use lab::{Lab, LabConfig, Namespace, UNDERLAY, WORLD};
use plan::explain::{Query, Verdict};
use socket2::{Domain, Socket, Type};
use vswitch::verdict::Reason;

use crate::common::place::pod;
use crate::common::service::{Connection, serve};
use crate::common::{
    IP, NFT, TestLab, eventually, require_fast_path, require_labs, require_programs, run,
    unexpected_problems, within,
};
use crate::policy_attachments::{apply, policy};

const ADDRESS: &str = "169.254.20.10";
const PORT: u16 = 8080;
const FAST_PATH: &str = "[fast_path]\nmode = \"required\"\n";
const PATIENCE: Duration = Duration::from_secs(20);

#[test]
fn pod_and_node_use_an_assigned_address_subject_to_policy() {
    let lab = cluster("link-local", "");
    let (node, pod) = (lab.namespace("n1").unwrap(), pod(&lab, "n1-p1"));
    run(&node, &format!("ip address add {ADDRESS}/32 dev lo"));
    eventually("the pod reaches the node", || server(&lab).as_deref() == Some("n1"));
    assert_eq!(explain(&lab), Verdict::Forward);
    let probe = || {
        let socket = node.run(|| Socket::new(Domain::IPV4, Type::STREAM, None)).unwrap()?;
        socket.bind(&SocketAddr::new(ADDRESS.parse().unwrap(), 0).into())?;
        let to = SocketAddr::new(pod.addresses[0], PORT);
        socket.connect_timeout(&to.into(), Duration::from_secs(3))?;
        Connection::of(TcpStream::from(socket))
    };
    assert_eq!(probe().unwrap().first.seen.to_string(), ADDRESS);

    apply(&lab, &policy("deny", "{podSelector: {}, policyTypes: [Ingress, Egress]}"), "deny");
    assert_eq!((server(&lab), explain(&lab)), (None, Verdict::Drop));
    assert!(probe().is_err());
    let peer = format!("[{{ipBlock: {{cidr: {ADDRESS}/32}}}}]");
    let allow =
        format!("{{podSelector: {{}}, ingress: [{{from: {peer}}}], egress: [{{to: {peer}}}]}}");
    apply(&lab, &policy("allow", &allow), "allow");
    eventually("the policy allows both", || server(&lab).is_some() && probe().is_ok());

    run(&node, &format!("ip address del {ADDRESS}/32 dev lo"));
    eventually("the address is blocked again", || explain(&lab) == Verdict::Drop);
    lab.finish();
}

#[test]
fn pod_answers_probes_with_snat_to_an_address_that_the_node_does_not_have() {
    let lab = cluster("link-local-snat", "");
    let node = lab.namespace("n1").unwrap();
    assign_beyond_node(&lab);
    snat_probes(&node);
    let to = SocketAddr::new(pod(&lab, "n1-p1").addresses[0], PORT);
    let mut probe = Connection::open(&node, to).unwrap();
    assert_eq!(probe.first.seen.to_string(), ADDRESS);
    probe.many(1000).unwrap();
    assert_eq!(server(&lab), None, "the probe does not open the address to the pod");

    apply(&lab, &policy("egress", "{podSelector: {}, policyTypes: [Egress]}"), "egress");
    Connection::open(&node, to).unwrap();
    apply(&lab, &policy("ingress", "{podSelector: {}, policyTypes: [Ingress]}"), "ingress");
    assert!(Connection::open(&node, to).is_err());
    lab.finish();
}

#[test]
fn ipv6_metadata_addresses_are_closed_like_link_local_ones() {
    for (extra, is_open) in [("", false), ("[link_local]\nforward = true\n", true)] {
        let lab = cluster("metadata-v6", extra);
        run(&lab.namespace(WORLD).unwrap(), "ip address add fd00:ec2::254/128 dev lo");
        run(&lab.namespace(UNDERLAY).unwrap(), "ip route add fd00:ec2::254 via 2001:db8:113::a");
        let reaches = |place: &str, to: &str| {
            let to = SocketAddr::new(to.parse().unwrap(), PORT);
            Connection::open_within(&lab.namespace(place).unwrap(), to, Duration::from_secs(1))
                .is_ok()
        };

        eventually("the node reaches the server", || reaches("n1", "fd00:ec2::254"));
        eventually("the pod reaches its other address", || reaches("n1-p1", "2001:db8:113::a"));
        eventually("the setting decides", || reaches("n1-p1", "fd00:ec2::254") == is_open);
        lab.finish();
    }
}

#[test(costly)]
fn such_probes_need_no_daemon_with_the_fast_path() {
    require_fast_path();
    let mut lab = cluster("link-local-down", FAST_PATH);
    let node = lab.namespace("n1").unwrap();
    assign_beyond_node(&lab);
    snat_probes(&node);
    let to = SocketAddr::new(pod(&lab, "n1-p1").addresses[0], PORT);
    let probe = || Connection::open_within(&node, to, Duration::from_secs(1));

    lab.kill("n1").unwrap();
    assert_eq!(within(PATIENCE, probe).first.seen.to_string(), ADDRESS);
    assert_eq!(server(&lab), None, "the probe does not open the address to the pod");

    lab.start("n1").unwrap();
    let peer = format!("[{{ipBlock: {{cidr: {ADDRESS}/32}}}}]");
    let allow = format!("{{podSelector: {{}}, ingress: [{{from: {peer}}}]}}");
    apply(&lab, &policy("allow", &allow), "allow");
    // The daemon learns the verdict from the first probe, and does not say when it has.
    eventually("the verdict outlives the daemon", || {
        (0..5).for_each(|_| drop(within(PATIENCE, probe)));
        lab.stop("n1").unwrap();
        let works = probe().is_ok();
        lab.start("n1").unwrap();
        works
    });

    apply(&lab, &policy("deny", "{podSelector: {}, policyTypes: [Ingress]}"), "deny");
    eventually("the policy denies the probe", || probe().is_err());
    lab.stop("n1").unwrap();
    assert!(probe().is_err());
    lab.finish();
}

#[test]
fn addresses_beyond_the_node_need_no_daemon_if_they_are_allowed() {
    require_fast_path();
    let mut lab =
        cluster("link-local-kernel", &format!("{FAST_PATH}[link_local]\nforward = true\n"));
    assign_beyond_node(&lab);
    eventually("the pod reaches the other host", || server(&lab).is_some());
    lab.stop("n1").unwrap();
    eventually("it still does", || server(&lab).as_deref() == Some(WORLD));
    lab.finish();
}

#[test]
fn switch_blocks_addresses_beyond_the_node_by_default() {
    let lab = cluster("link-local-off", "");
    assign_beyond_node(&lab);
    assert_eq!((server(&lab), explain(&lab)), (None, Verdict::Drop));
    // The packets do not reach the host, so this does not depend on nftables.
    assert!(lab.dropped("n1", Reason::Martian) > 0);
    let chain = run(&lab.namespace("n1").unwrap(), "nft list chain inet weft forward_seen");
    assert_eq!(chain.matches("169.254.0.0/16 counter packets 0 ").count(), 2, "{chain}");
    assert!(unexpected_problems(&lab, "n1").is_empty());
    lab.finish();
}

#[test]
fn setting_forwards_beyond_the_node() {
    let lab = cluster("link-local-on", "[link_local]\nforward = true\n");
    assign_beyond_node(&lab);
    eventually("the pod reaches the other host", || server(&lab).as_deref() == Some(WORLD));
    assert_eq!(explain(&lab), Verdict::Forward);
    lab.finish();
}

fn cluster(name: &str, extra: &str) -> TestLab {
    require_labs();
    require_programs(&[NFT, IP]);
    let extra = extra.to_owned();
    let lab = TestLab::up(LabConfig { nodes: 1, pods_per_node: 1, extra, ..LabConfig::new(name) });
    for place in ["n1", "n1-p1", WORLD] {
        serve(&lab, place, PORT);
    }
    lab
}

/// Gives the node's connections to its pods the address as their source, as Istio does.
fn snat_probes(node: &Namespace) {
    run(node, "nft add table ip probes");
    run(node, "nft add chain ip probes out { type nat hook postrouting priority 90 ; }");
    run(
        node,
        &format!("nft add rule ip probes out oifname weft0 tcp dport {PORT} snat to {ADDRESS}"),
    );
}

/// Assigns the address to the lab's external host, and checks that the node reaches it there.
fn assign_beyond_node(lab: &Lab) {
    run(&lab.namespace(WORLD).unwrap(), &format!("ip address add {ADDRESS}/32 dev lo"));
    run(&lab.namespace(UNDERLAY).unwrap(), &format!("ip route add {ADDRESS} via 203.0.113.10"));
    let node = lab.namespace("n1").unwrap();
    eventually("the node reaches the other host", || server_for(&node).as_deref() == Some(WORLD));
}

/// Returns the server that answers the pod at the address.
fn server(lab: &Lab) -> Option<String> {
    server_for(&lab.namespace("n1-p1").unwrap())
}

fn server_for(client: &Namespace) -> Option<String> {
    let to = SocketAddr::new(ADDRESS.parse().unwrap(), PORT);
    Some(Connection::open_within(client, to, Duration::from_secs(1)).ok()?.first.server)
}

fn explain(lab: &Lab) -> Verdict {
    let [from, to, port] = ["lab/n1-p1", ADDRESS, &PORT.to_string()].map(str::to_owned);
    let query = Query { from, to, port, protocol: None, node: None };
    lab.admin("n1").unwrap().explain(&query).unwrap().answer.verdict
}
