//! The host routes between its other networks only if it would do so without Weft.

use std::net::{IpAddr, TcpListener, TcpStream};

use lab::Namespace;

use super::{PATIENCE, PORT, assert_recovers, cluster, on_node, problems};
use crate::common::{SYSCTL, TestLab, eventually, require_programs, run};

const FORWARDING: [&str; 2] = ["net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"];

/// The addresses of the server in the private network.
const SERVER: [&str; 2] = ["172.19.0.2", "fd00:19::2"];

/// The node `n1`, whose host does not route, with a private network on the bridge `private`.
struct Site {
    lab: TestLab,
    /// The server and another machine on that bridge.
    machines: [Namespace; 2],
    _listener: TcpListener,
}

impl Site {
    fn up(name: &str) -> Self {
        let lab = cluster(name, "");
        require_programs(&[SYSCTL]);

        // A new namespace may have inherited forwarding.
        on_node(&lab, "sysctl -w net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0");
        on_node(
            &lab,
            "ip link add private up type bridge; ip address add 172.19.0.1/24 dev private; \
             ip address add fd00:19::1/64 dev private nodad",
        );
        let machines = [2, 3].map(|number| add_machine(&lab, number));
        let listener = machines[0].run(|| TcpListener::bind(("::", PORT))).unwrap().unwrap();

        let neighbor = lab.namespace("n2").unwrap();
        run(&neighbor, "ip route add 172.19.0.0/24 via 192.168.77.1");
        run(&neighbor, "ip route add fd00:19::/64 via fd00:77::1");

        assert_recovers(&lab, "forwarding is disabled");
        let node = lab.namespace("n1").unwrap();
        eventually("the host reaches the server", || reaches(&node) == [true; 2]);
        Self { lab, machines, _listener: listener }
    }

    /// Returns for each family whether the LAN reaches the server.
    fn routes(&self) -> [bool; 2] {
        reaches(&self.lab.namespace("n2").unwrap())
    }

    fn uninstall(&self) {
        let weftd = self.lab.dir().join("bin/weftd");
        let config = self.lab.config_file("n1");
        let command = format!("{} --uninstall --config {}", weftd.display(), config.display());
        on_node(&self.lab, &command);
    }

    fn sysctl(&self, name: &str) -> String {
        on_node(&self.lab, &format!("sysctl -n {name}")).trim().to_owned()
    }

    fn finish(self) {
        self.machines.into_iter().for_each(|machine| machine.remove().unwrap());
        self.lab.finish();
    }
}

fn add_machine(lab: &TestLab, number: u8) -> Namespace {
    let machine = Namespace::create(lab.dir().join(format!("ns/private{number}"))).unwrap();
    let peer = format!("peer name eth0 netns {}", machine.path().display());
    on_node(lab, &format!("ip link add port{number} up master private type veth {peer}"));

    run(&machine, "ip link set eth0 up");
    run(&machine, &format!("ip address add 172.19.0.{number}/24 dev eth0"));
    run(&machine, &format!("ip address add fd00:19::{number}/64 dev eth0 nodad"));
    run(&machine, "ip route add default via 172.19.0.1");
    run(&machine, "ip route add default via fd00:19::1");
    machine
}

/// Returns for each family whether `client` reaches the server.
fn reaches(client: &Namespace) -> [bool; 2] {
    SERVER.map(|address| {
        let server = (address.parse::<IpAddr>().unwrap(), PORT).into();
        client.run(|| TcpStream::connect_timeout(&server, PATIENCE)).unwrap().is_ok()
    })
}

#[test]
fn a_host_does_not_become_a_router() {
    let mut site = Site::up("no-router");
    eventually("the drops are reported", || {
        assert_eq!(site.routes(), [false; 2]);
        problems(&site.lab).contains("routes between its other interfaces")
    });
    eventually("the bridge still switches", || reaches(&site.machines[1]) == [true; 2]);

    site.lab.stop("n1").unwrap();
    assert_eq!(site.routes(), [false; 2], "without the daemon");

    site.uninstall();
    assert_eq!(FORWARDING.map(|name| site.sysctl(name)), ["0"; 2]);
    assert_eq!(site.sysctl("net.ipv4.conf.all.accept_redirects"), "0");
    assert_eq!(site.routes(), [false; 2], "after the removal");
    site.finish();
}

#[test]
fn forwarding_that_others_enable_applies_and_outlasts_weft() {
    let mut site = Site::up("later-router");

    on_node(
        &site.lab,
        "sysctl -w net.ipv4.conf.eth0.forwarding=1 net.ipv4.conf.private.forwarding=1",
    );
    eventually("those interfaces route IPv4", || site.routes() == [true, false]);

    on_node(&site.lab, "sysctl -w net.ipv6.conf.all.forwarding=1");
    eventually("the host routes IPv6", || site.routes() == [true; 2]);

    site.lab.stop("n1").unwrap();
    site.uninstall();
    assert_eq!(FORWARDING.map(|name| site.sysctl(name)), ["0", "1"]);
    eventually("the host still routes", || site.routes() == [true; 2]);
    site.finish();
}
