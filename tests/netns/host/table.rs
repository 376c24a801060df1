//! Weft replaces the contents of its nftables table without disturbing traffic.

use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use lab::WORLD;

use super::{PORT, SERVICE, assert_recovers, cluster, on_node, repairs};
use crate::common::service::{ask, udp_socket};
use crate::common::{StopOnDrop, TestLab, eventually, nft};

/// Runs `script` on `n1` as one transaction, and waits for the repair.
fn edit(lab: &TestLab, script: &str) {
    let before = repairs(lab, "nftables");
    nft(&lab.namespace("n1").unwrap(), script);
    eventually("the table is repaired", || repairs(lab, "nftables") > before);
}

/// Returns the sorted lines of the table, without counts and set elements.
fn listing(lab: &TestLab) -> Vec<String> {
    let text = on_node(lab, "nft --stateless --terse list table inet weft");
    let mut lines = Vec::from_iter(text.lines().map(str::to_owned));
    lines.sort();
    lines
}

#[test(costly)]
fn a_replacement_loses_no_datagram_for_a_node_port() {
    let lab = cluster("reload", "");
    let service = SERVICE.replace("nodePort: 30080", "nodePort: 30080, protocol: UDP");
    fs::write(lab.manifests().join("web.yaml"), service).unwrap();
    let world = lab.namespace(WORLD).unwrap();
    let socket = udp_socket(&world, "192.168.77.1:30080".parse().unwrap()).unwrap();
    eventually("the NodePort answers", || ask(&socket).is_ok());

    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                ask(&socket).unwrap();
            }
        });
        for _ in 0..5 {
            edit(&lab, "add chain inet weft foreign");
        }
    });
    lab.finish();
}

#[test]
fn a_replacement_remembers_the_clients_of_wildcard_udp_servers() {
    let lab = cluster("reload-udp", "");
    let node = lab.namespace("n1").unwrap();
    let server = node.run(|| UdpSocket::bind(("0.0.0.0", PORT))).unwrap().unwrap();
    let to = SocketAddr::from(([192, 168, 77, 1], PORT));
    let client = udp_socket(&lab.namespace("n1-p1").unwrap(), to).unwrap();
    for socket in [&server, &client] {
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    }

    client.send(b"?").unwrap();
    let (_, sender) = server.recv_from(&mut [0]).unwrap();
    edit(&lab, "add chain inet weft foreign");
    server.send_to(b"!", sender).unwrap();

    // The socket is connected, so it discards replies from any other address.
    assert_eq!(client.recv(&mut [0]).unwrap(), 1);
    lab.finish();
}

#[test(costly)]
fn a_replacement_undoes_every_kind_of_edit() {
    let lab = cluster("reload-all", "");
    let before = listing(&lab);
    for script in [
        "add chain inet weft foreign { type filter hook input priority 0; policy drop; }",
        "add set inet weft foreign { type ipv4_addr; flags dynamic; }",
        "add chain inet weft target; add map inet weft jumps { type mark : verdict; elements = { 1 : jump target }; }",
        "add counter inet weft foreign",
        "add chain inet weft untracked_in { policy drop; }",
        "add table inet weft { flags dormant; }",
        "delete table inet weft; add table inet weft; add set inet weft nodes4 { type mark; }",
        "delete chain inet weft sockets_in; add chain inet weft sockets_in { type filter hook forward priority 7; }",
        "delete chain inet weft sockets_in; add chain inet weft sockets_in",
    ] {
        edit(&lab, script);
        assert_eq!(listing(&lab), before, "{script}");
    }

    edit(&lab, "add element inet weft nodes4 { 192.0.2.1 }");
    assert!(!on_node(&lab, "nft list set inet weft nodes4").contains("192.0.2.1"));
    assert_recovers(&lab, "the edits");
    lab.finish();
}
