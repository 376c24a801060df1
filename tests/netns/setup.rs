//! `weft init` and `weft join` on two hosts, with the default paths and a stand-in for systemctl.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;

use harness::require_programs;
use lab::Namespace;
use rustix::process::{Pid, Signal, kill_process};

use crate::common::{NFT, eventually, nft, require_labs, run};

/// Like systemd, `start` returns once the daemon answers.
const SYSTEMCTL: &str = r#"#!/bin/sh
echo "$*" >>/run/systemctl.log
[ "$1" = start ] || exit 0
weftd --node-name "$HOST" </dev/null >/run/weftd.log 2>&1 &
echo $! >/run/weftd.pid
timeout 20 sh -c 'until weft nodes >/dev/null 2>&1; do sleep 0.05; done'
"#;

/// A network namespace with its own /etc, /run and /var/lib.
struct Host {
    name: &'static str,
    root: tempfile::TempDir,
    namespace: Namespace,
}

impl Host {
    fn new(name: &'static str) -> Self {
        let root = tempfile::tempdir().unwrap();
        for dir in ["bin", "etc", "lib", "run/systemd/system"] {
            fs::create_dir_all(root.path().join(dir)).unwrap();
        }
        let bin = root.path().join("bin");
        symlink(env!("CARGO_BIN_EXE_weft"), bin.join("weft")).unwrap();
        symlink("weft", bin.join("weftd")).unwrap();
        fs::write(bin.join("systemctl"), SYSTEMCTL).unwrap();
        fs::set_permissions(bin.join("systemctl"), fs::Permissions::from_mode(0o755)).unwrap();
        let namespace = Namespace::create(root.path().join("netns")).unwrap();
        Self { name, root, namespace }
    }

    /// Runs a shell script, which must succeed, and returns its output.
    fn shell(&self, script: &str) -> String {
        let script = format!(
            "mount -n --bind etc /etc; mount -n --bind lib /var/lib; mount -n --bind run /run
             PATH=$PWD/bin:$PATH; {script}"
        );
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", &script]);
        command.env("HOST", self.name).current_dir(self.root.path());
        self.namespace.start_inside(&mut command, false).unwrap();
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Ok(pid) = fs::read_to_string(self.root.path().join("run/weftd.pid")) {
            let pid = Pid::from_raw(pid.trim().parse().unwrap()).unwrap();
            if let Err(error) = kill_process(pid, Signal::KILL) {
                eprintln!("{}: weftd has exited: {error}", self.name);
            }
        }
        self.namespace.remove().unwrap();
    }
}

/// Returns two hosts on one link, with the addresses 192.168.0.1 and 192.168.0.2.
fn two_hosts() -> (Host, Host) {
    require_programs(&[("ip", "iproute2"), ("unshare", "util-linux"), ("mount", "mount")]);
    require_labs();
    let (first, second) = (Host::new("first"), Host::new("second"));
    let peer = second.namespace.path().display();
    run(&first.namespace, &format!("ip link add eth0 type veth peer name eth0 netns {peer}"));
    for (host, address) in [(&first, "192.168.0.1/24"), (&second, "192.168.0.2/24")] {
        run(&host.namespace, &format!("ip address add {address} dev eth0"));
        run(&host.namespace, "ip link set eth0 up");
        run(&host.namespace, "ip link set lo up");
    }
    run(&first.namespace, "ip route add default via 192.168.0.254");
    (first, second)
}

#[test]
fn two_commands_connect_two_hosts() {
    let (first, second) = two_hosts();

    let printed = first.shell("weft init --pod-range 10.200.0.0/16 --service-range 10.201.0.0/16");
    let line =
        printed.lines().find_map(|line| line.strip_prefix("  ssh root@192.168.0.1 ")).unwrap();
    let (list, join) = line.split_once(" | sudo ").unwrap();
    let secret = first.shell(list);
    assert!(!printed.contains(secret.split_whitespace().nth(1).unwrap()), "the key was printed");

    let own = second.shell(&format!("echo '{secret}' | weft join 192.168.0.2 2>&1 || true"));
    assert!(own.contains("the seed is this host"), "{own}");
    let joined = second.shell(&format!("echo '{secret}' | {join}"));
    assert!(joined.contains("in contact with node first"), "{joined}");
    assert_eq!(second.shell("cat /run/systemctl.log"), "enable weftd\nstart weftd\n");
    assert_eq!(first.shell("cat /etc/weft/weft.toml"), second.shell("cat /etc/weft/weft.toml"));
    let nodes = second.shell("weft nodes");
    assert!(nodes.lines().any(|row| row.contains("first") && row.contains(" ok")), "{nodes}");
    eventually("the first host reports a working tunnel", || {
        let nodes = first.shell("weft nodes");
        nodes.lines().any(|row| row.contains("second") && row.contains(" ok"))
    });

    first.shell("weft init --pod-range 10.200.0.0/16 --service-range 10.201.0.0/16 --no-start");
    assert_eq!(first.shell(list), secret, "a repeated init must keep the key");
}

#[test]
fn join_fails_if_the_tunnel_carries_nothing() {
    require_programs(&[NFT]);
    let (first, second) = two_hosts();
    first.shell("weft init --encrypt");
    let secret = first.shell("weft key list --secret");

    let said = second.shell(&format!("! echo '{secret}' | weft join 192.168.0.1 2>&1"));

    assert!(said.contains("--encrypt --force") && !said.contains("Joined"), "{said}");
}

#[test]
fn a_range_with_a_resolver_or_an_open_connection_is_refused() {
    let (host, _other) = two_hosts();
    let refusal = |flags: &str| {
        host.shell(&format!("! weft init --no-start {flags} 2>&1; test ! -e /etc/weft/weft.toml"))
    };

    host.shell("echo nameserver 10.100.0.2 >/etc/resolv.conf");
    let said = refusal("");
    assert!(
        said.contains("10.100.0.2, a DNS resolver") && said.contains("--service-range"),
        "{said}"
    );

    let socket = host.namespace.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    socket.connect("10.244.7.7:514").unwrap();
    let said = refusal("--service-range 10.96.0.0/16");
    assert!(said.contains("10.244.7.7, the other end") && said.contains("--pod-range"), "{said}");

    host.shell("weft init --no-start --service-range 10.96.0.0/16 --pod-range 10.200.0.0/16");
}

#[test]
fn a_host_joins_from_behind_a_router() {
    require_programs(&[("ip", "iproute2"), ("unshare", "util-linux"), ("mount", "mount"), NFT]);
    require_labs();
    let [server, router, home] = ["server", "router", "home"].map(Host::new);
    for (host, link, own, gateway) in [
        (&server, "wan", "203.0.113.7", "203.0.113.1"),
        (&home, "lan", "192.168.1.10", "192.168.1.1"),
    ] {
        let peer = host.namespace.path().display();
        run(
            &router.namespace,
            &format!("ip link add {link} up type veth peer name eth0 netns {peer}"),
        );
        run(&router.namespace, &format!("ip address add {gateway}/24 dev {link}"));
        host.shell(&format!(
            "ip link set lo up; ip link set eth0 up; ip address add {own}/24 dev eth0; ip route add default via {gateway}"
        ));
    }
    router.shell("echo 1 >/proc/sys/net/ipv4/ip_forward");
    nft(
        &router.namespace,
        "table ip t { chain c { type nat hook postrouting priority srcnat; oifname wan masquerade; }; }",
    );
    // The internet would not carry the server's probes of the private address to this router.
    nft(
        &router.namespace,
        "table ip internet { chain c { type filter hook prerouting priority raw; \
         iifname wan ip daddr 192.168.1.0/24 drop; }; }",
    );

    assert!(
        server
            .shell("weft init --encrypt")
            .contains("weft join 203.0.113.7 --network weft --encrypt")
    );
    let secret = server.shell("weft key list --secret");
    let joined = home.shell(&format!("echo '{secret}' | weft join 203.0.113.7 --encrypt"));
    assert!(joined.contains("in contact with node server"), "{joined}");
    eventually("the server reports a working tunnel", || {
        let nodes = server.shell("weft nodes");
        nodes.lines().any(|row| row.contains(" ok") && row.ends_with("direct 203.0.113.1:4789"))
    });
}

#[test]
fn init_passes_over_the_address_that_all_guests_share() {
    require_programs(&[("ip", "iproute2"), ("unshare", "util-linux"), ("mount", "mount")]);
    require_labs();
    let host = Host::new("guest");
    run(&host.namespace, "ip link add eth0 type veth peer name eth1");
    for (interface, address) in [("eth0", "10.0.2.15/24"), ("eth1", "192.168.56.11/24")] {
        run(&host.namespace, &format!("ip address add {address} dev {interface}"));
        run(&host.namespace, &format!("ip link set {interface} up"));
    }
    run(&host.namespace, "ip route add default via 10.0.2.2");

    eventually("init chooses the private network", || {
        let said = host.shell("rm -f /etc/weft/weft.toml; weft init --no-start");
        said.contains("address is 192.168.56.11 on eth1")
    });
    let explicit = host.shell("weft init --no-start --force --underlay eth0");
    assert!(explicit.contains("address is 10.0.2.15"), "{explicit}");

    // A cloud server does not know the address under which other sites reach it.
    let encrypted = host.shell("weft init --no-start --force --encrypt");
    assert!(encrypted.contains("address is 10.0.2.15"), "the address has changed: {encrypted}");
    assert!(encrypted.contains("replace it with this host's public address"), "{encrypted}");
}
