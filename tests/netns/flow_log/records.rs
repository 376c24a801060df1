//! What the nodes record.

use std::collections::BTreeSet;
use std::fs;

use flowlog::{Kind, Query};
use lab::WORLD;
use lab::probe::{Amount, Ping, Transfer};

use super::{
    DB, JOB, ONLY_WEB, PATIENCE, SERVICE, WEB, at, connect, is_denied, node_port, report,
    set_policies, shop, wait_for_edges,
};
use crate::common::capture::{self, Capture, require_capture};
use crate::common::manual::shell;
use crate::common::place::pod;
use crate::common::service::{ask_at_length, serve, udp_socket};
use crate::common::{
    IP, NFT, daemon, eventually, require_fast_path, require_programs, run, within,
};

const FAST_PATH: &str = "[fast_path]\nmode = 'required'\n";

#[test(costly)]
fn counts_agree_with_tshark_in_userspace() {
    counts_agree_with_tshark("");
}

#[test(costly)]
fn counts_agree_with_tshark_in_the_kernel() {
    require_fast_path();
    counts_agree_with_tshark(FAST_PATH);
}

fn counts_agree_with_tshark(extra: &str) {
    require_capture();
    let lab = shop("counts", extra);
    let [web, db] = [WEB, DB].map(|name| pod(&lab, name));
    let captures = [WEB, DB].map(|name| {
        Capture::start(&lab.namespace(name).unwrap(), "eth0", lab.dir().join(name), 128)
    });
    for policies in ["", ONLY_WEB] {
        set_policies(&lab, policies);
        for to in db.addresses.iter().map(|address| (*address, 8080).into()).chain(SERVICE.parse())
        {
            (0..10).for_each(|count| connect(&lab, WEB, to).many(100 * count).unwrap());
            ask_at_length(&udp_socket(&web.namespace, to).unwrap(), 1000).unwrap();
        }
        Transfer { amount: Amount::Bytes(1 << 20), verify: true }
            .run(&web.namespace, &db.namespace, db.addresses[0])
            .unwrap();
    }
    // Nothing is retransmitted after the captures end.
    for namespace in [&web.namespace, &db.namespace] {
        eventually("all data is acknowledged", || namespace.run(is_all_acknowledged).unwrap());
    }
    let fields = ["tcp.stream", "udp.stream", "tcp.len", "udp.length"];
    let [sent, received] = captures.map(|capture| capture::read(&capture.finish(), &fields));
    let payload = |rows: &[Vec<String>]| {
        rows.iter()
            .map(|row| row[2].parse().unwrap_or(0) + row[3].parse().unwrap_or(8) - 8)
            .sum::<u64>()
    };
    let streams =
        BTreeSet::from_iter(sent.iter().map(|row| &row[..2]).filter(|stream| *stream != ["", ""]));
    let expected = [streams.len() as u64, payload(&sent), payload(&received)];
    within(PATIENCE, || {
        let add = |sum: [u64; 3], more: [u64; 3]| [0, 1, 2].map(|ix| sum[ix] + more[ix]);
        let edges = report(&lab, true)
            .edges
            .into_iter()
            .map(|it| [it.counts.connections, it.counts.bytes_sent, it.counts.bytes_received]);
        let connections = report(&lab, false)
            .connections
            .into_iter()
            .map(|it| [u64::from(!it.resumed), it.bytes_sent, it.bytes_received]);
        let found = [edges.fold([0; 3], add), connections.fold([0; 3], add)];
        (found == [expected; 2])
            .then_some(())
            .ok_or_else(|| format!("{found:?} instead of {expected:?}"))
    });
    assert_eq!(lab.admin("n1").unwrap().fast_path().unwrap().packets > 0, extra == FAST_PATH);
    lab.finish();
}

/// Whether no TCP socket of the thread's namespace has a `tx_queue` (proc_net(5)).
fn is_all_acknowledged() -> bool {
    ["tcp", "tcp6"].iter().all(|name| {
        let table = fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap();
        let mut queues = table.lines().skip(1).map(|line| line.split_whitespace().nth(4).unwrap());
        queues.all(|queues| queues.starts_with("00000000:"))
    })
}

#[test]
fn a_nodes_address_in_the_other_family_has_its_name() {
    require_programs(&[IP, NFT]);
    let lab = shop("family", "");
    for (node, address) in [("n1", "fd00:77::1"), ("n2", "fd00:77::2")] {
        let command = format!("ip address replace {address}/64 dev eth0 nodad");
        run(&lab.namespace(node).unwrap(), &command);
    }
    serve(&lab, "n2", 8080);

    eventually("the server is the node", || {
        connect(&lab, WEB, "[fd00:77::2]:8080".parse().unwrap());
        let mut servers = report(&lab, true).edges.into_iter().map(|total| total.edge.server);
        servers.any(|server| server.kind == Kind::Node && server.name == "n2")
    });
    lab.finish();
}

#[test(costly)]
fn each_connection_has_its_names_and_its_rule_in_userspace() {
    each_connection_has_its_names_and_its_rule("");
}

#[test(costly)]
fn each_connection_has_its_names_and_its_rule_in_the_kernel() {
    require_fast_path();
    each_connection_has_its_names_and_its_rule(FAST_PATH);
}

fn each_connection_has_its_names_and_its_rule(extra: &str) {
    require_programs(&[NFT]);
    let lab = shop("names", extra);
    connect(&lab, WORLD, node_port(&lab));
    connect(&lab, "n1", at(&lab, DB, 9090));
    connect(&lab, DB, "203.0.113.10:8080".parse().unwrap());
    Ping::new(at(&lab, WEB, 0).ip()).run(&lab.namespace(JOB).unwrap()).unwrap();
    let mut expected = vec![
        "1 shop/db > 203.0.113.10 TCP 8080 allowed",
        "1 shop/job > shop/web ICMP allowed",
        "1 n1 > shop/db TCP 9090 allowed",
        "1 internet > shop/db via shop/db:sql TCP 8080 allowed",
    ];
    wait_for_edges(&lab, &expected);

    set_policies(&lab, ONLY_WEB);
    connect(&lab, WEB, SERVICE.parse().unwrap());
    assert!(is_denied(&lab, JOB, SERVICE.parse().unwrap()));
    expected.insert(
        1,
        "1 shop/job > shop/db via shop/db:sql TCP 8080 denied no ingress rule of shop/only-web",
    );
    expected.insert(
        3,
        "1 shop/web > shop/db via shop/db:sql TCP 8080 allowed shop/only-web ingress[0]",
    );
    wait_for_edges(&lab, &expected);
    for (arguments, lines) in [
        ("--node n2 --verdict denied", 1),
        ("--node n2 --cluster --verdict denied", 1),
        ("--node n2 --cluster --edges --service db --port 8080 -n shop", 3),
        ("--node n1 --client shop/n1-p2 --server web", 1),
        ("--node n1 --cluster --max 2", 2),
        ("--node n1 --edges --service shop/db:80", 3),
        ("--node n1 --edges --server 10.96.0.80", 3),
    ] {
        let output = shell(&lab, &format!("weft flows --json-lines {arguments}"));
        assert_eq!(output.lines().filter(|line| line.starts_with('{')).count(), lines, "{output}");
    }
    let explained =
        shell(&lab, "weft explain --lab names --node n1 --from shop/web --to shop/job --port 80");
    assert!(explained.contains(WEB) && explained.contains(JOB), "{explained}");

    assert!(is_denied(&lab, WEB, "10.96.0.82:81".parse().unwrap()));
    expected.insert(4, "1 shop/web > shop/idle via shop/idle:81 TCP 81 allowed");
    wait_for_edges(&lab, &expected);
    assert!(shell(&lab, "weft flows --node n1 --edges --service idle:81").contains("no endpoint"));
    assert!(
        shell(&lab, "weft policy suggest --node n1")
            .contains("no endpoint at the time:\n#   shop/web to shop/idle")
    );
    lab.finish();
}

#[test(costly)]
fn the_history_survives_restarts_and_a_silent_node_is_named() {
    let mut lab = shop("history", "[policy]\naudit = true\n[fast_path]\nmode = 'auto'\n");
    set_policies(&lab, ONLY_WEB);
    connect(&lab, JOB, at(&lab, DB, 8080));
    // Its port looks like a client's.
    serve(&lab, JOB, 65_000);
    let mut connection = connect(&lab, WEB, at(&lab, JOB, 65_000));
    let expected = [
        "1 shop/job > shop/db TCP 8080 audited no ingress rule of shop/only-web",
        "1 shop/web > shop/job TCP 65000 allowed",
    ];
    wait_for_edges(&lab, &expected);
    daemon::hand_over_and_back(&lab, "n1", || wait_for_edges(&lab, &expected));
    lab.stop("n1").unwrap();
    assert!(
        shell(&lab, "weft flows --cluster --node n2").contains("the records of n1 are missing")
    );
    lab.start("n1").unwrap();
    wait_for_edges(&lab, &expected);
    connection.many(10).unwrap();
    within(PATIENCE, || {
        report(&lab, true)
            .edges
            .last()
            .filter(|total| total.counts.bytes_sent >= 60)
            .map(drop)
            .ok_or("no bytes")
    });
    wait_for_edges(&lab, &expected);

    lab.stop("n1").unwrap();
    let file = lab.dir().join("nodes/n1/state/flow-log.gz");
    fs::write(&file, "damaged").unwrap();
    lab.start("n1").unwrap();
    assert_eq!(
        within(PATIENCE, || fs::read_to_string(file.with_extension("gz.damaged"))),
        "damaged"
    );
    lab.finish();
}

#[test(costly)]
fn a_port_scan_hides_no_other_edge_and_stops_no_connection() {
    let lab = shop("scan", "[fast_path]\nmode = 'auto'\n");
    let scanner = lab
        .namespace(JOB)
        .unwrap()
        .run(|| std::net::UdpSocket::bind("0.0.0.0:0"))
        .unwrap()
        .unwrap();
    let (target, mut connection) = (at(&lab, DB, 0).ip(), connect(&lab, WEB, at(&lab, DB, 8080)));
    for port in 34_000..=u16::MAX {
        scanner.send_to(b"?", (target, port)).unwrap();
        if port % 500 == 0 {
            connection.again().unwrap();
        }
    }
    let edges = within(PATIENCE, || {
        let edges = report(&lab, true).edges;
        edges
            .iter()
            .any(|total| total.edge.server.kind == Kind::Other)
            .then_some(edges)
            .ok_or("no sum")
    });
    assert_eq!((edges.len(), edges[101].edge.client.name.as_str()), (102, "web"));
    // This response needs many messages.
    let query = Query { max: 3000, ..Query::default() };
    let report = lab.admin("n2").unwrap().flow_log(&query, true).unwrap();
    assert_eq!((report.connections.len(), report.more), (3000, true));
    lab.finish();
}
