//! Required encryption where an address or a client is not plainly the cluster's.
//!
//! # Limits
//!
//! - An address on `lo` outside the host's subnets is the node's own, as on a routed host. `weft status` reports
//!   such an address if several nodes have it.
//! - With `require`, the single address of a `local` route, such as a forwarded IP of Google Cloud, is treated like
//!   an address on `lo`. An address that several nodes have goes to the node with the lowest underlay address.
//! - Pods cannot reach a node whose daemon has never run, nor the prefixes of its guests, until the node is removed
//!   or its address is listed as external.
//! - The unused part of a range on `lo` or in a `local` route is closed, except for other machines on the networks
//!   of the pod's host. If a node has more than 64 such ranges in an address family, wider ranges that cover them
//!   are closed.
//! - An address that a node has given up stays closed until another node has it, or until all daemons have been up
//!   for 15 s, or until its node has been at another site for that long. TCP connections that began encrypted are
//!   still dropped for 16 minutes, or until a restart.
//! - Pods and hosts cannot reach an unused address of a LoadBalancer pool that is not on one of the host's
//!   networks.
//! - With `require`, a port refuses plaintext connections from any node for 5 s after it opens. At a new address,
//!   those 5 s begin once all live peers answer through the tunnel.
//! - Ports that another program forwards, such as the `portmap` plugin, count as the host's own.
//! - A host's packets for its own pods may take any Ethernet route without a gateway, because other CNI plugins add
//!   such routes.
//! - The table `inet weft.guard` needs Linux 5.12, and `netdev weft` needs Linux 5.16. `weft status` reports an
//!   older kernel.
//! - A cluster with both an egress address and a policy for `nodes` keeps the pods of other nodes from a node's new
//!   address for 5 s.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use api::encryption::LinkState;
use lab::{Family, Lab, UNDERLAY};
use vswitch::verdict::Reason;

use super::{PATIENCE, REQUIRE, cluster, count_bare, reports, wait_for};
use crate::common::place::pod;
use crate::common::service::{expose, serve, silent, tcp, udp_socket};
use crate::common::{IP, NFT, eventually, require_programs, run, wait_for_problem, within};

/// Waits until a server of `n2` at `address` sees the pod's own address, as it does only through the tunnel.
#[track_caller]
fn wait_for_tunnel(lab: &Lab, address: [u8; 4]) {
    let client = pod(lab, "n1-p1");
    eventually("the node sees the pod's address", || {
        tcp(&client.namespace, (address, 80).into())
            .is_ok_and(|reply| reply.seen.to_canonical() == client.addresses[0])
    });
}

#[test]
fn the_host_of_a_node_without_encryption_gets_no_connection() {
    require_programs(&[NFT]);
    let mut lab = cluster("off-host", Family::V4, REQUIRE);
    let host = lab.namespace("n2").unwrap();
    let node_port = SocketAddr::from(([192, 168, 77, 1], 30_001));
    serve(&lab, "n1-p1", 80);
    expose(&lab, node_port.port(), pod(&lab, "n1-p1").addresses[0]);
    within(PATIENCE, || tcp(&host, node_port));

    lab.restart_with("n2", "").unwrap();
    wait_for(&lab, LinkState::Blocked);

    // These attempts outlast the time in which the port counts as new.
    for _ in 0..3 {
        let before = lab.dropped("n1", Reason::Awaited);
        silent("a plaintext connection", &tcp(&host, node_port));
        assert!(lab.dropped("n1", Reason::Awaited) > before);
    }

    lab.restart_with("n2", REQUIRE).unwrap();
    within(PATIENCE, || tcp(&host, node_port));
    lab.finish();
}

#[test]
fn the_address_of_a_deleted_service_does_not_follow_the_default_route() {
    require_programs(&[IP, NFT]);
    let pool = "[services]\nload_balancer_pool = ['203.0.113.240/32']\n";
    let lab = cluster("routed-pool", Family::V4, &format!("{pool}{REQUIRE}"));
    let [host, client] = ["n1", "n1-p1"].map(|place| lab.namespace(place).unwrap());
    let balancer = SocketAddr::from(([203, 0, 113, 240], 80));
    let service = "{apiVersion: v1, kind: Service, metadata: {name: a, namespace: lab}, \
                   spec: {type: LoadBalancer, selector: {lab/pod: n2-p1}, ports: [{port: 80}]}}";
    let manifest = lab.manifests().join("a.yaml");
    fs::write(&manifest, service).unwrap();
    serve(&lab, "n2-p1", 80);
    within(PATIENCE, || tcp(&client, balancer));

    let bare = count_bare(&lab, "n1", balancer.ip());
    fs::remove_file(manifest).unwrap();
    eventually("the route is gone", || !run(&host, "ip route show").contains("203.0.113.240"));
    silent("a pod's connection", &tcp(&client, balancer));
    udp_socket(&host, balancer).unwrap().send(b"x").unwrap_err();

    assert_eq!(bare(), 0);
    lab.finish();
}

#[test]
fn an_address_stays_a_nodes_while_its_interface_is_down() {
    require_programs(&[IP, NFT]);
    let mut lab = cluster("ifdown", Family::V4, REQUIRE);
    let n2 = lab.namespace("n2").unwrap();
    let file = lab.config_file("n1").with_file_name("state/node-addresses");
    run(&n2, "ip link add second up type veth peer name other");
    run(&n2, "ip link set other up");
    run(&n2, "ip address add 172.30.0.2/24 dev second");
    serve(&lab, "n2", 80);
    wait_for_tunnel(&lab, [172, 30, 0, 2]);

    // A later change shows that n1 has heard of the first.
    run(&n2, "ip link set second down");
    run(&n2, "ip address add 192.168.77.102/24 dev eth0");
    eventually("n1 knows the next address", || fs::read_to_string(&file).unwrap().contains(".102"));
    wait_for_tunnel(&lab, [172, 30, 0, 2]);

    lab.stop("n2").unwrap();
    run(&n2, "ip address add 192.168.77.103/24 dev eth0");
    lab.start("n2").unwrap();
    eventually("n1 has heard from the next daemon", || {
        fs::read_to_string(&file).unwrap().contains(".103")
    });
    wait_for_tunnel(&lab, [172, 30, 0, 2]);
    lab.finish();
}

#[test]
fn after_a_flush_the_guard_returns_before_the_table_that_lets_packets_out() {
    require_programs(&[NFT]);
    let lab = cluster("flush-order", Family::V4, REQUIRE);
    let host = lab.namespace("n1").unwrap();
    let tables = || run(&host, "nft list tables");
    eventually("the guard exists", || tables().contains("netdev weft"));

    // The kernel lists tables in the order of their creation.
    eventually("the guard is the older table", || {
        run(&host, "nft flush ruleset");
        eventually("both tables are back", || tables().matches("weft\n").count() == 2);
        tables().find("netdev weft\n") < tables().find("inet weft\n")
    });
    lab.finish();
}

#[test]
fn the_address_of_a_local_route_is_tunnelled_and_a_range_is_closed() {
    require_programs(&[IP, NFT]);
    let lab = cluster("local-routes", Family::V4, REQUIRE);
    let n2 = lab.namespace("n2").unwrap();
    serve(&lab, "n2", 80);
    run(&n2, "ip route add local 172.30.5.1 dev eth0");
    wait_for_tunnel(&lab, [172, 30, 5, 1]);

    let client = lab.namespace("n1-p1").unwrap();
    let rest = SocketAddr::from(([172, 30, 12, 2], 80));
    run(&lab.namespace(UNDERLAY).unwrap(), "ip route add 172.30.12.0/24 via 192.168.77.2");
    run(&n2, "ip address add 172.30.12.1/24 dev lo");
    wait_for_problem(&lab, "n2", "accepts all of 172.30.12.0/24");
    wait_for_tunnel(&lab, [172, 30, 12, 1]);
    eventually("the rest is closed to pods", || tcp(&client, rest).is_err());
    assert_eq!(tcp(&lab.namespace("n1").unwrap(), rest).unwrap().server, "n2");

    run(&n2, "ip address del 172.30.12.1/24 dev lo");
    eventually("the report ends", || !reports(&lab, "n2", "172.30.12.0/24"));

    // The host answers ARP for a range on the nodes' own network.
    let on_link = SocketAddr::from(([192, 168, 77, 201], 80));
    run(&n2, "ip route add local 192.168.77.200/29 dev lo");
    wait_for_problem(&lab, "n2", "accepts all of 192.168.77.200/29");
    assert_eq!(tcp(&lab.namespace("n1").unwrap(), on_link).unwrap().server, "n2");
    assert!(tcp(&client, on_link).is_err());
    lab.finish();
}

#[test]
fn a_pod_that_reaches_nodes_through_another_interface_is_reported() {
    require_programs(&[IP, NFT]);
    let lab = cluster("second-bridge", Family::V4, REQUIRE);
    let client = lab.namespace("n1-p1").unwrap();
    let other = IpAddr::from([172, 18, 0, 2]);
    run(&client, "ip link add bridged up type veth peer name peer");
    run(&client, "ip link set peer up");
    run(&client, &format!("ip address add {other}/16 dev bridged"));
    run(&client, "ip route add 192.168.77.0/24 via 172.18.0.1");
    wait_for_problem(&lab, "n1", &format!("unencrypted, through its other interface with {other}"));

    run(&client, "ip link del bridged");
    eventually("the report ends", || !reports(&lab, "n1", "unencrypted"));
    lab.finish();
}
