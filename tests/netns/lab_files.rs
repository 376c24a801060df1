//! Lab files, `weft lab run` and link faults.

use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::time::{Duration, Instant};

use weft::lab::{Lab, LabConfig};

use crate::common::manual::{follow, script};
use crate::common::{IP, NFT, PING, TestLab, eventually, require_labs, require_programs};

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
    require_programs(&[IP, NFT, PING, ("curl", "curl"), ("pytest-3", "python3-pytest")]);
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
    let mut lossy = weft::lab::Impairment::default();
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
