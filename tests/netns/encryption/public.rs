//! The default mode, in a cluster whose node n2 has a public address.

use std::sync::atomic::Ordering;

use api::encryption::{LinkState, PlaintextCause};
use lab::probe::Ping;
use lab::{Family, Lab, LabConfig};

use super::{segment_works, states, with_secrets};
use crate::common::place::pod;
use crate::common::traffic::both_ways;
use crate::common::{IP, NFT, TestLab, eventually, require_fast_path, require_programs, run};

/// Starts n1 and n3 on their private addresses, and moves n2 to a public one.
fn mixed_cluster(name: &str, underlay: Family, fast_path_of_n2: &str) -> TestLab {
    require_fast_path();
    require_programs(&[IP, NFT]);
    let (public, seed) = match underlay {
        Family::V4 => ("198.51.100.2", "192.168.77.1"),
        Family::V6 => ("2001:db8:100::2", "fd00:77::1"),
    };
    let extra = format!("seeds = ['{seed}']\n[fast_path]\nmode = 'required'\n");
    let mut lab = TestLab::up(LabConfig {
        nodes: 3,
        pods_per_node: 1,
        underlay,
        extra,
        ..LabConfig::new(name)
    });

    let flags = if underlay == Family::V6 { " nodad" } else { "" };
    run(&lab.namespace("n2").unwrap(), &format!("ip address add {public} dev eth0{flags}"));
    for node in ["n1", "n3"] {
        run(&lab.namespace(node).unwrap(), &format!("ip route add {public} dev eth0"));
    }
    let settings = format!("underlay.address = '{public}'\nfast_path.mode = '{fast_path_of_n2}'\n");
    lab.restart_with("n2", &settings).unwrap();

    for (number, pod) in [(1, "n1-p1"), (2, "n2-p1")] {
        let address = format!("192.168.50.{number}/24").parse().unwrap();
        lab.join_segment(pod, "lan", &[address]).unwrap();
    }
    wait_until_encrypted(&lab);

    // The pods of a private node keep their MTU, so they have to discover that of the tunnel.
    let client = lab.namespace("n1-p1").unwrap();
    for address in pod(&lab, "n2-p1").addresses {
        let ping = Ping { payload_len: 4000, ..Ping::new(address) };
        eventually("long packets pass", || ping.run(&client).unwrap().is_ok());
    }
    lab
}

#[track_caller]
fn wait_until_encrypted(lab: &Lab) {
    eventually("only the tunnels of n2 are encrypted", || {
        let mut of_n1 = states(lab, "n1");
        of_n1.sort_by_key(|state| state.name());
        of_n1 == [LinkState::Encrypted, LinkState::Plaintext]
            && states(lab, "n2") == [LinkState::Encrypted; 2]
    });
    eventually("the segment works", || segment_works(lab));
}

fn reaches(lab: &Lab, from: &str, to: &str) -> bool {
    Ping::new(pod(lab, to).addresses[0]).run(&lab.namespace(from).unwrap()).unwrap().is_ok()
}

#[test]
fn by_default_a_public_tunnel_leaks_nothing_and_a_private_one_keeps_the_fast_path() {
    let mut lab = mixed_cluster("public", Family::V4, "required");
    let status = lab.admin("n1").unwrap().encryption().unwrap();
    assert_eq!(status.plaintext, [(PlaintextCause::Private, vec!["n3".to_owned()])].into());

    with_secrets(&mut lab, |lab, leaks| {
        both_ways(&pod(lab, "n1-p1"), &pod(lab, "n2-p1"), 1 << 20);
        assert_eq!(leaks.load(Ordering::Relaxed), 0, "running");

        lab.kill("n1").unwrap();
        assert!(reaches(lab, "n1-p1", "n3-p1"), "the kernel carries the private tunnel");
        assert!(!reaches(lab, "n1-p1", "n2-p1"));
        lab.start("n1").unwrap();
        wait_until_encrypted(lab);
        assert_eq!(leaks.load(Ordering::Relaxed), 0, "the private node has crashed");

        lab.stop("n2").unwrap();
        eventually("n2 has left", || states(lab, "n1") == [LinkState::Plaintext]);
        lab.stop("n1").unwrap();
        lab.start("n1").unwrap();
        eventually("n1 is back", || states(lab, "n1") == [LinkState::Plaintext]);
        assert!(!reaches(lab, "n1-p1", "n2-p1"));
        lab.start("n2").unwrap();
        wait_until_encrypted(lab);
        assert_eq!(leaks.load(Ordering::Relaxed), 0, "the public node was down");
    });

    lab.restart_with("n1", "encryption.mode = 'off'\n").unwrap();
    with_secrets(&mut lab, |lab, leaks| {
        eventually("`off` is respected", || reaches(lab, "n1-p1", "n2-p1"));
        eventually("the observer sees plaintext", || leaks.load(Ordering::Relaxed) > 0);
    });
    let status = lab.admin("n2").unwrap().encryption().unwrap();
    assert_eq!(status.plaintext, [(PlaintextCause::PeerOff, vec!["n1".to_owned()])].into());
}

#[test]
fn by_default_a_public_ipv6_tunnel_is_encrypted_between_the_two_data_paths() {
    let mut lab = mixed_cluster("public6", Family::V6, "off");
    with_secrets(&mut lab, |lab, leaks| {
        both_ways(&pod(lab, "n1-p1"), &pod(lab, "n2-p1"), 1 << 20);
        assert_eq!(leaks.load(Ordering::Relaxed), 0);
    });
}
