//! One TCP stream over an encrypted link, beside the plaintext userspace path and wireguard-go.
//!
//! ```console
//! # cargo bench --bench encryption
//! ```
//!
//! Weft's streams run between pods. That of wireguard-go runs between the nodes themselves, which
//! favours it. Needs root, and the packages iproute2, wireguard-go and wireguard-tools.

// A benchmark stops at the first failure and prints its table.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use weft::lab::probe::{Amount, Ping, Transfer};
use weft::lab::{Interrupt, Lab, LabConfig, Labs, Wait, sandbox};

const ROUNDS: usize = 7;
const STREAM: Transfer = Transfer { amount: Amount::For(Duration::from_secs(2)), verify: false };

fn main() {
    assert!(sandbox::is_privileged(), "this needs root");
    let version =
        Command::new("wireguard-go").arg("--version").output().expect("wireguard-go is installed");
    let version = String::from_utf8_lossy(&version.stdout).lines().next().unwrap().to_owned();
    let place = tempfile::Builder::new().prefix("weft-bench-").tempdir_in("/tmp").unwrap();
    let [plain, encrypted] = ["off", "require"].map(|mode| {
        let config = LabConfig {
            nodes: 2,
            pods_per_node: 1,
            extra: format!("[encryption]\nmode = \"{mode}\"\n"),
            program: Some(PathBuf::from(env!("CARGO_BIN_EXE_weft"))),
            ..LabConfig::new(mode)
        };
        Lab::up(&Labs::under(place.path()), config).unwrap()
    });
    let peers = [(1, 2), (2, 1)].map(|(own, other)| wireguard_go(&plain, own, other));
    let pods =
        |lab| (lab, ["n1-p1", "n2-p1"], Lab::state(lab).pod("n2-p1").unwrap().1.addresses[0]);
    let paths = [pods(&encrypted), pods(&plain), (&plain, ["n1", "n2"], [10, 99, 0, 2].into())];
    let round = |_| {
        paths.map(|(lab, ends, address)| {
            let [from, to] = ends.map(|name| lab.namespace(name).unwrap());
            until(|| Ping::new(address).run(&from).unwrap().is_ok());
            STREAM.run(&from, &to, address).unwrap().bits_per_s() / 1e9
        })
    };
    let rounds = Vec::from_iter((0..ROUNDS).map(round));
    let median = |value: &dyn Fn(&[f64; 3]) -> f64| {
        let mut values = Vec::from_iter(rounds.iter().map(value));
        values.sort_by(f64::total_cmp);
        values[ROUNDS / 2]
    };
    println!("{:<28} {:>7} {:>17}", "", "Gbit/s", "encrypted / this");
    for (ix, name) in ["Weft, encrypted", "Weft, plaintext", &version].into_iter().enumerate() {
        println!("{name:<28} {:>7.2} {:>17.2}", median(&|it| it[ix]), median(&|it| it[0] / it[ix]));
    }
    for mut peer in peers {
        rustix::process::kill_process(
            rustix::process::Pid::from_child(&peer),
            rustix::process::Signal::TERM,
        )
        .unwrap();
        peer.wait().unwrap();
    }
    [plain, encrypted].into_iter().for_each(|lab| lab.down().unwrap());
}

fn until(mut holds: impl FnMut() -> bool) {
    let check =
        || Ok(if holds() { Wait::Done(()) } else { Wait::NotYet("the link is not up".to_owned()) });
    Interrupt::default().wait_for(Duration::from_secs(20), check).unwrap();
}

fn wireguard_go(lab: &Lab, own: u8, other: u8) -> Child {
    // The control sockets of all namespaces share one directory.
    let (node, device) = (format!("n{own}"), format!("wg{own}-{}", std::process::id()));
    let mut command = lab.command(&node, "wireguard-go").unwrap();
    let daemon =
        command.args(["-f", &device]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let script = format!(
        "key() {{ printf %032d $1 | base64; }}
         wg set {device} listen-port 51820 private-key <(key {own}) peer $(key {other} | wg pubkey) \
             endpoint 192.168.77.{other}:51820 allowed-ips 10.99.0.{other} &&
         ip address add 10.99.0.{own}/24 dev {device} && ip link set {device} up"
    );
    until(|| {
        lab.command(&node, "bash").unwrap().args(["-c", &script]).output().unwrap().status.success()
    });
    daemon
}
