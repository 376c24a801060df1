//! Lab files, `weft lab run` and link faults.

use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::time::{Duration, Instant};

use lab::{Lab, LabConfig};

use crate::common::manual::{follow, script};
use crate::common::{
    IP, Missing, NFT, PING, TestLab, eventually, require_labs, require_programs, skip,
};

/// Runs a script in a copy of the shipped examples.
fn with_examples(script: &str) -> (String, tempfile::TempDir) {
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    for name in ["lab.toml", "web.yaml", "test_lab.py"] {
        fs::copy(
            Path::new(env!("CARGO_MANIFEST_DIR")).join("conf/lab").join(name),
            dir.path().join(name),
        )
        .unwrap();
    }
    (
        follow(
            &format!("trap 'weft lab down --all' ERR\n{script}"),
            dir.path(),
            &dir.path().join("labs"),
        ),
        dir,
    )
}

#[test]
fn the_manual_works() {
    require_labs();
    require_programs(&[
        IP,
        NFT,
        PING,
        ("curl", "curl"),
        ("pytest-3", "python3-pytest"),
        ("python3", "python3"),
    ]);
    let (output, dir) = with_examples(&format!(
        "ln -s \"$(command -v pytest-3)\" pytest; PATH=$PWD:$PATH\n{}",
        script("lab.md")
    ));
    assert!(
        output.contains("3 passed") && output.contains("dropped: policy_denied_ingress"),
        "{output}"
    );
    assert!(!dir.path().join("labs").exists());
}

#[test]
fn run_returns_the_exit_code_and_always_cleans_up() {
    require_labs();
    let (output, dir) = with_examples(
        "echo 'nodes = 1' >one.toml
        weft lab run -f one.toml -- sh -c 'weft status --node n1 && exit 7' || echo code $?
        weft lab run -f one.toml -- /missing || echo code $?
        test ! -e labs
        printf 'nodes = 1\\nmanifests = [\"bad.yaml\"]' >bad.toml
        printf 'apiVersion: v1\\nkind: Service\\nmetadata: {name: A}' >bad.yaml
        weft lab run -f bad.toml -- true || echo code $?
        weft lab run -f one.toml -- sh -c 'kill -9 $PPID; exec sleep 100' || echo code $?",
    );
    let codes = Vec::from_iter(output.lines().filter_map(|line| line.strip_prefix("code ")));
    assert_eq!(codes, ["7", "127", "125", "137"], "{output}");
    assert!(output.contains("bad.toml:2: bad.yaml:"), "{output}");
    eventually("the guard has removed the lab", || !dir.path().join("labs").exists());
}

#[test]
fn programs_start_in_order_and_their_failures_are_shown() {
    require_labs();
    let (output, dir) = with_examples(
        r#"lab() { printf '%s\n' 'nodes = 1' "$@" >programs.toml; weft lab run -f programs.toml -- weft lab logs a; }
        lab 'pods.a = { node = "n1", command = "cat note", after = ["b"] }' \
            'pods.b = { node = "n1", command = "sleep 1; echo is $WORD >note; sleep 999", env.WORD = "first", ready.command = ["test", "-s", "note"] }'
        lab 'pods.a = { node = "n1", command = "echo is $((1 + 1)); exit 3", ready.port = 80 }' || echo code $?
        lab 'pods.a = { node = "n1", command = "sleep 999", ready.command = "echo is $(cat /proc/sys/kernel/hostname).; false", ready_timeout_s = 10 }' || echo code $?"#,
    );
    for expected in ["is first", "exit status: 3", "is 2", "it is not ready", "is a."] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
    assert_eq!(output.lines().filter(|line| *line == "code 125").count(), 2);
    assert!(!dir.path().join("labs").exists());
}

#[test]
fn pods_have_their_own_sysfs_name_server_and_segment_mtu() {
    require_labs();
    require_programs(&[IP, PING]);
    with_examples(
        r#"echo 'nodes = 2
        mtu = 9100
        config = "[services]\nranges = [\"172.30.0.0/16\"]\n[dns]\naddresses = [\"172.30.0.10\"]"
        pods = { a.node = "n1", b.node = "n2" }
        segments.lan = { a = ["192.168.50.1/24"], b = ["192.168.50.2/24"] }' >jumbo.toml
        weft lab up -f jumbo.toml
        for pod in a b; do weft lab exec $pod -- ip link set lan mtu 9000; done
        weft lab exec a -- grep 9000 /sys/class/net/lan/mtu
        weft lab exec a -- grep 172.30.0.10 /etc/resolv.conf
        weft lab exec a -- ping -c1 -w30 -Mdo -s 8000 192.168.50.2
        weft lab down"#,
    );
}

#[test]
fn faults_between_two_pods_spare_the_others_and_a_low_rate_keeps_the_mtu() {
    require_labs();
    require_programs(&[PING]);
    let (output, _dir) = with_examples(
        "weft lab up --nodes 2 --pods 2 --faults links
        weft lab impair n1-p1 n2-p1 --cut
        weft lab impair --delay 1ms
        weft lab exec n1-p1 -- ping -c1 -w30 n2-p2
        for family in -4 -6; do if weft lab exec n1-p1 -- ping $family -c1 -w1 n2-p1; then false; fi; done
        if weft lab impair n1-p1 n1-p2 --cut; then false; fi
        weft lab impair n1-p2 n2-p2 --cut
        weft lab remove-pod n2-p2
        if weft lab status | grep n2-p2; then false; fi
        weft lab impair --clear
        weft lab impair --rate 64Kbit
        weft lab exec n1-p1 -- ping -4 -q -w6 -i0.02 -Mdo -s 1400 n2-p1
        if grep -i 'path-narrow\\|path-down' labs/lab/nodes/*/weftd.log; then false; fi
        weft lab down",
    );
    assert!(output.contains("both pods are on n1"), "{output}");
    // 64 kbit/s carry 32 such frames in 6 s.
    let received = output.rsplit_once(" received").unwrap().0.rsplit(' ').next().unwrap();
    assert!((1..=33).contains(&received.parse::<u32>().unwrap()), "{output}");
}

#[test]
fn an_ordinary_user_runs_programs_that_drop_their_privileges() {
    require_labs();
    require_programs(&[("tcpdump", "tcpdump"), ("setpriv", "util-linux")]);
    if !fs::read_to_string("/proc/self/uid_map").unwrap().contains("4294967295") {
        skip(Missing::Privilege, "changing to another user needs root");
    }
    let (output, _dir) = with_examples(
        r#"printf '%s\n' 'nodes = 2' 'pods.a = { node = "n1", command = "chown 5:5 users.toml" }' >users.toml
        cp "$(command -v weft)" .
        chown -R 4242 .
        unshare --mount sh -ec 'mount -t tmpfs tmpfs /dev/net; mknod -m 666 /dev/net/tun c 10 200
            setpriv --reuid 4242 --regid 4242 --clear-groups ./weft lab run -f users.toml -- \
                weft lab exec underlay -- timeout 60 tcpdump -c1 -ni br0 udp'"#,
    );
    assert!(output.contains("1 packet captured"), "{output}");
}

/// Sends datagrams between two nodes. Returns the delay of each that arrives.
fn delays(lab: &Lab, from: &str, to: &str, count: usize) -> Vec<Duration> {
    let bind = |node: &str| {
        let address = lab.state().node(node).unwrap().underlay;
        lab.namespace(node).unwrap().run(|| UdpSocket::bind((address, 0))).unwrap().unwrap()
    };
    let (sender, receiver, start) = (bind(from), bind(to), Instant::now());
    receiver.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..count {
                sender
                    .send_to(
                        &start.elapsed().as_micros().to_be_bytes(),
                        receiver.local_addr().unwrap(),
                    )
                    .unwrap();
                // Sets the rate.
                std::thread::park_timeout(Duration::from_millis(2));
            }
        });
        let mut sent = [0; 16];
        Vec::from_iter(std::iter::from_fn(|| {
            receiver.recv(&mut sent).ok()?;
            Some(
                start.elapsed()
                    - Duration::from_micros(u128::from_be_bytes(sent).try_into().unwrap()),
            )
        }))
    })
}

#[test]
fn measured_faults_match_their_settings() {
    require_labs();
    let mut lab = TestLab::up(LabConfig { nodes: 2, pods_per_node: 0, ..LabConfig::new("impair") });
    let mut lossy = lab::Impairment::default();
    (lossy.loss, lossy.delay_us, lossy.seed) = (0.2, 40_000, 3);
    lab.impair(|all| all.set(Some("n1"), Some("n2"), lossy)).unwrap();
    let arrived = delays(&lab, "n1", "n2", 1000);
    assert!((740..860).contains(&arrived.len()), "{}", arrived.len());
    let shortest = arrived.into_iter().min().unwrap();
    assert!((40..60).contains(&shortest.as_millis()), "{shortest:?}");
    assert_eq!(delays(&lab, "n2", "n1", 100).len(), 100);

    lab.impair(|all| all.set(None, None, Default::default())).unwrap();
    lab.add_node().unwrap();
    lab.impair(|all| all.groups = vec![vec!["n1".to_owned(), "n3".to_owned()]]).unwrap();
    let counts = [("n1", "n3"), ("n1", "n2"), ("n2", "n3")]
        .map(|(from, to)| delays(&lab, from, to, 20).len());
    assert_eq!(counts, [20, 0, 0]);
    lab.impair(|all| all.groups.clear()).unwrap();
    lab.wait_for_map(&["n1", "n2", "n3"], Duration::from_secs(60)).unwrap();
    lab.finish();
}
