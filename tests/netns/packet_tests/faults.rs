//! Faults that affect only workloads.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::UdpSocket;
use std::thread;
use std::time::{Duration, Instant};

use weft_test::{Fault, Lab};

use super::Bench;
use crate::common::eventually;

const SERVICE: &str = "{apiVersion: v1, kind: Service, metadata: {name: web, namespace: lab}, spec: \
                       {selector: {lab/pod: b}, ports: [{port: 80, targetPort: 9000, protocol: UDP}]}}";

/// UDP from a place to port 9000 of another.
struct Flow {
    client: UdpSocket,
    server: UdpSocket,
}

impl Flow {
    fn open(lab: &Lab, from: &str, to: &str, via: &str) -> Self {
        let server = lab.pod(to).unwrap().listen_udp(9000).unwrap();
        Self { client: lab.pod(from).unwrap().connect_udp(via).unwrap(), server }
    }

    fn direct(lab: &Lab, from: &str, to: &str) -> Self {
        Self::open(lab, from, to, &format!("{to}:9000"))
    }

    fn send(&self, number: u8) {
        self.client.send(&[number]).unwrap();
    }

    #[track_caller]
    fn receive(&self) -> u8 {
        let mut number = [0];
        self.server.recv(&mut number).unwrap();
        number[0]
    }

    /// Checks that `fault` drops a datagram, and that the next arrives once it has ended.
    #[track_caller]
    fn is_cut_by(&self, fault: Fault<'_>) {
        self.send(1);
        eventually("the fault drops it", || fault.counters().unwrap().dropped == 1);
        fault.release().unwrap();

        self.send(2);
        assert_eq!(self.receive(), 2);
    }
}

#[test]
fn a_seed_repeats_on_one_node_between_nodes_and_with_encryption() {
    let mut all = Vec::new();
    for more in ["", "config = 'encryption.mode = \"require\"'"] {
        let lab = Bench::up(more, "");
        for (to, names) in [("b", ["n1", "n2"]), ("c", ["a", "c"])] {
            let flow = Flow::direct(&lab, "a", to);
            let fault = lab.link(names[0], names[1]).loss(0.3).seed(7).apply().unwrap();
            (0..50).for_each(|number| flow.send(number));
            eventually("all have met the fault", || fault.counters().unwrap().matched == 50);

            let arrivals = 50 - fault.counters().unwrap().dropped;
            assert!((20..48).contains(&arrivals), "{arrivals}");
            all.push(Vec::from_iter((0..arrivals).map(|_| flow.receive())));
        }
    }
    assert_eq!(all[..2], all[2..]);
}

#[test]
fn faults_begin_and_go_on_while_a_daemon_is_down() {
    let lab = Bench::up("", "");
    let flow = Flow::direct(&lab, "a", "b");
    let receiver = lab.pod("n2").unwrap();
    let once = lab.link("a", "b").loss(1.0).first(1).apply().unwrap();
    flow.send(1);
    eventually("the first is dropped", || once.counters().unwrap().dropped == 1);

    receiver.kill().unwrap();
    assert_eq!(once.counters().unwrap().dropped, 1);
    let cut = lab.link("a", "b").loss(1.0).apply().unwrap();
    thread::scope(|scope| {
        let starting = scope.spawn(|| lab.weft("lab start n2"));
        eventually("it has started under traffic", || {
            flow.send(2);
            starting.is_finished()
        });
    });

    eventually("the new fault drops", || {
        flow.send(2);
        cut.counters().unwrap().dropped > 0
    });
    flow.server.set_nonblocking(true).unwrap();
    assert_eq!(flow.server.recv(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    assert_eq!(once.counters().unwrap().dropped, 1);
}

#[test]
fn one_selector_covers_services_the_world_and_segments() {
    let lab =
        Bench::up("[segments.lan]\na = ['192.168.50.1/24']\nb = ['192.168.50.2/24']", SERVICE);
    let cut = |from, to| lab.link(from, to).only("udp port 9000").loss(1.0).apply().unwrap();

    Flow::direct(&lab, "a", "world").is_cut_by(cut("n1", "world"));
    Flow::direct(&lab, "a", "c").is_cut_by(lab.isolate("c").unwrap());
    Flow::open(&lab, "a", "b", "192.168.50.2:9000").is_cut_by(cut("a", "n2"));

    // The reply has the Service's address and port by the time that it is delivered.
    let flow = Flow::open(&lab, "a", "b", "web:80");
    flow.is_cut_by(cut("a", "b"));
    let fault = cut("b", "a");
    flow.send(3);
    let (_, client) = flow.server.recv_from(&mut [0]).unwrap();
    flow.server.send_to(&[4], client).unwrap();
    eventually("the reply is dropped", || fault.counters().unwrap().dropped == 1);
}

#[test]
fn a_one_way_cut_spares_gossip_and_outlasts_a_restart() {
    let lab = Bench::up("", "");
    let [open, closed] = [Flow::direct(&lab, "a", "b"), Flow::direct(&lab, "b", "a")];
    let fault = lab.link("n2", "*").loss(1.0).apply().unwrap();
    assert!(lab.weft("status --node n1").contains("FAULTS     n2 > *: loss 100%"));

    // A node that gossip has lost would have no routes by then.
    let end = Instant::now() + Duration::from_secs(5);
    eventually("the other direction has worked throughout", || {
        open.send(1);
        assert_eq!(open.receive(), 1);
        Instant::now() > end
    });

    let node = lab.pod("n1").unwrap();
    node.kill().unwrap();
    closed.send(1);
    node.start().unwrap();
    eventually("the new daemon has the fault", || {
        closed.send(1);
        fault.counters().unwrap().dropped > 0
    });

    lab.heal().unwrap();
    closed.send(2);
    assert_eq!(closed.receive(), 2);
}

#[test]
fn delayed_and_held_packets_arrive_in_order() {
    let lab = Bench::up("", "");
    let flow = Flow::direct(&lab, "a", "b");
    let delay = Duration::from_millis(300);
    let _delayed = lab.link("a", "b").delay(delay).apply().unwrap();
    let held = lab.link("a", "b").hold().unwrap();

    (0..100).for_each(|number| flow.send(number));
    eventually("all are held", || held.counters().unwrap().held == 100);

    let released = Instant::now();
    held.release().unwrap();
    assert_eq!(Vec::from_iter((0..100).map(|_| flow.receive())), Vec::from_iter(0..100));
    assert!(released.elapsed() >= delay);
}

#[test]
fn a_reset_reaches_both_ends() {
    let lab = Bench::up("", "");
    let listener = lab.pod("b").unwrap().listen(80).unwrap();
    for address in lab.resolve("b").unwrap() {
        let target = std::net::SocketAddr::new(address, 80).to_string();
        let mut client = lab.pod("a").unwrap().connect(&target).unwrap();
        let (mut server, _) = listener.accept().unwrap();

        let _fault = lab.link("a", "b").reset().apply().unwrap();
        client.write_all(b"x").unwrap();
        for end in [&mut client, &mut server] {
            assert_eq!(end.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
        }
    }
}

#[test]
fn commands_add_and_end_faults_and_heal_returns_when_traffic_flows() {
    let lab = Bench::up("", "");
    let flow = Flow::direct(&lab, "a", "b");

    assert_eq!(lab.weft("lab impair a b --cut --only udp --first 1"), "added fault 1\n");
    flow.send(1);
    flow.send(2);
    assert_eq!(flow.receive(), 2);
    assert!(lab.weft("lab show").contains("a | b, udp: loss 100%, first 1"));

    lab.weft("lab partition a");
    assert!(lab.weft("lab impair --clear").starts_with("ended fault 1:"));
    flow.send(3);
    eventually("the partition drops it", || {
        lab.show().unwrap()["faults"][0]["counters"]["dropped"] == 1
    });

    lab.weft("lab cut n2");
    eventually("n1 has lost n2", || !lab.weft("status --node n1").contains("2 alive"));
    lab.weft("lab heal");
    flow.send(4);
    assert_eq!(flow.receive(), 4);

    let error = lab.link("a", "nobody").loss(1.0).apply().unwrap_err();
    assert!(error.to_string().contains("available: a, c, b, n1, n2, world"), "{error}");
}
