//! L2 segments across nodes, with real guests' software.

use std::fs;
use std::process::{Child, Stdio};

use lab::probe::Ping;
use lab::{Lab, LabConfig};
use vswitch::device::veth::{PacketBuffers, Veth};

use crate::common::container::Container;
use crate::common::service::{serve, tcp};
use crate::common::{DNSMASQ, IP, TestLab, eventually, find, require_labs, require_programs, run};

/// Three nodes. Each of `members` gets the interface `lan` with the address 192.168.50.N.
fn cluster(name: &str, members: &[&str]) -> TestLab {
    require_labs();
    require_programs(&[IP]);
    let lab = TestLab::up(LabConfig::new(name));
    for (number, pod) in (1..).zip(members) {
        lab.join_segment(pod, "lan", &[format!("192.168.50.{number}/24").parse().unwrap()])
            .unwrap();
    }
    eventually("the members reach each other", || {
        (2..=members.len()).all(|to| pings(&lab, members[0], to))
    });
    lab
}

fn pings(lab: &Lab, from: &str, to: usize) -> bool {
    Ping::new(format!("192.168.50.{to}").parse().unwrap())
        .run(&lab.namespace(from).unwrap())
        .unwrap()
        .is_ok()
}

fn start(lab: &Lab, pod: &str, line: &str) -> Child {
    let mut words = line.split_whitespace();
    let mut command =
        lab.command(pod, find(words.next().unwrap()).unwrap().to_str().unwrap()).unwrap();
    command.args(words).stderr(Stdio::null()).spawn().unwrap()
}

fn stop(mut child: Child) {
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn any_frame_reaches_exactly_the_members_and_a_mac_can_move() {
    let mut lab = cluster("frames", &["n1-p1", "n1-p2", "n2-p1"]);
    lab.join_segment("n3-p1", "other", &[]).unwrap();
    let open =
        |pod, device| lab.namespace(pod).unwrap().run(|| Veth::open(device).unwrap()).unwrap();
    let sockets = [
        open("n1-p1", "lan"),
        open("n1-p2", "lan"),
        open("n2-p1", "lan"),
        open("n3-p1", "other"),
        open("n2-p2", "eth0"),
    ];
    let frame = |to: u8, from: u8, tags: &[u8]| {
        [&[to; 6], &[from; 6], tags, &[0x88, 0xb5], &[7; 1400]].concat()
    };
    let mut buffers = PacketBuffers::default();
    let mut send = |sender: usize, frame: Vec<u8>, expected: [u32; 5]| {
        sockets[sender].write(&frame).unwrap();
        let mut counts = [0; 5];
        eventually("the frame arrives", || {
            for (socket, count) in sockets.iter().zip(&mut counts) {
                while socket
                    .read_packets(&mut buffers, |read| *count += u32::from(read == Ok(&frame)))
                    .unwrap()
                {}
            }
            counts.iter().sum::<u32>() >= expected.iter().sum()
        });
        assert_eq!(counts, expected);
    };
    for tags in [&[][..], &[0x81, 0, 0x20, 7], &[0x88, 0xa8, 0, 9, 0x81, 0, 0, 7]] {
        send(0, frame(0xff, 2, tags), [0, 1, 1, 0, 0]);
        send(2, frame(2, 4, tags), [1, 0, 0, 0, 0]);
        // The address 02:… moves to the other node.
        send(2, frame(0xff, 2, tags), [1, 1, 0, 0, 0]);
        send(1, frame(2, 6, tags), [0, 0, 1, 0, 0]);
    }
    drop(sockets);
    assert_eq!(lab.admin("n1").unwrap().segments().unwrap()[0].nodes, ["n2"]);

    // Full-size frames exceed the underlay's MTU.
    serve(&lab, "n2-p1", 80);
    let to = "192.168.50.3:80".parse().unwrap();
    crate::common::service::Connection::open(&lab.namespace("n1-p1").unwrap(), to)
        .unwrap()
        .many(5000)
        .unwrap();
    assert!(tcp(&lab.namespace("n2-p2").unwrap(), to).is_err(), "the routed network is separate");

    lab.kill("n2").unwrap();
    lab.start("n2").unwrap();
    eventually("the segment is restored", || pings(&lab, "n1-p1", 3));
    lab.remove_pod("n2-p1").unwrap();
    eventually("n2 leaves the segment", || {
        lab.admin("n1").unwrap().segments().unwrap()[0].nodes.is_empty()
    });
    lab.finish();
}

#[test]
fn the_cni_verbs_manage_a_member() {
    let lab = cluster("verbs", &[]);
    let container = Container::new(&lab, "n1", "c").with_interface("net1");
    let mut config = container.config();
    (config["segment"], config["args"]) =
        ("lan".into(), serde_json::json!({ "cni": { "ips": ["10.9.0.1"] } }));
    assert_eq!(container.call("ADD", &config).unwrap_err()["code"], 7);
    config["args"]["cni"]["ips"][0] = "10.9.0.1/24".into();
    config["prevResult"] = container.call("ADD", &config).unwrap();
    assert_eq!(config["prevResult"]["ips"][0]["address"], "10.9.0.1/24");
    container.call("CHECK", &config).unwrap();
    container.call("DEL", &config).unwrap();
    assert!(container.call("CHECK", &config).is_err() && !container.has_interface("net1"));
    lab.finish();
}

#[test(costly)]
fn keepalived_elects_one_master_and_fails_over() {
    require_programs(&[("keepalived", "keepalived")]);
    let mut lab = cluster("vrrp", &["n1-p1", "n2-p1", "n3-p1"]);
    let routers = [("n1-p1", 200), ("n2-p1", 100)].map(|(pod, priority)| {
        let base = lab.dir().join(pod).display().to_string();
        let instance = format!("interface lan\nvirtual_router_id 5\npriority {priority}\nadvert_int 1\nvirtual_ipaddress {{\n192.168.50.100/24\n}}");
        fs::write(format!("{base}.conf"), format!("vrrp_instance test {{\n{instance}\n}}\n")).unwrap();
        start(&lab, pod, &format!("keepalived -nlP -f {base}.conf -p {base}.pid -r {base}.vrrp"))
    });
    let has_address =
        |lab: &Lab, pod| run(&lab.namespace(pod).unwrap(), "ip address").contains("50.100");
    eventually("n1-p1 is the only master", || {
        has_address(&lab, "n1-p1") && !has_address(&lab, "n2-p1") && pings(&lab, "n3-p1", 100)
    });
    lab.cut("n1").unwrap();
    eventually("n2-p1 takes over", || has_address(&lab, "n2-p1") && pings(&lab, "n3-p1", 100));
    lab.heal("n1").unwrap();
    eventually("n2-p1 steps down", || !has_address(&lab, "n2-p1"));
    routers.into_iter().for_each(stop);
    lab.finish();
}

#[test]
fn a_guest_serves_dhcp_to_a_guest_on_another_node() {
    require_programs(&[DNSMASQ, ("busybox", "busybox-static")]);
    let lab = cluster("dhcp", &["n1-p1", "n2-p1"]);
    let options = "-d -C /dev/null --port=0 --interface=lan --leasefile-ro --no-ping --dhcp-range=192.168.50.77,192.168.50.77";
    let server = start(&lab, "n1-p1", &format!("dnsmasq {options}"));
    let mut client = lab.command("n2-p1", "busybox").unwrap();
    let output =
        client.args("udhcpc -i lan -fqn -t 20 -T 1 -s /bin/true".split(' ')).output().unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("lease of 192.168.50.77"),
        "{output:?}"
    );
    stop(server);
    lab.finish();
}
