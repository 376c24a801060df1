//! Weft connects directly whatever Nebula connects on the same routers.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use api::sites::SitePath;
use lab::{LabConfig, Nat};

use crate::common::nebula::{NEBULA, Nebula};
use crate::common::sites::{path, sites_lab};
use crate::common::{NFT, nft, require_labs, require_programs, within};

/// How long Nebula may try. It gives a handshake up after 5 s, and then starts another.
const ATTEMPTS: Duration = Duration::from_secs(12);

#[test(costly)]
fn pairs_that_nebula_connects_have_direct_paths() {
    require_labs();
    require_programs(&[NEBULA, NFT]);
    let sites: [(_, _, &[_]); 5] = [
        ("home", Nat::Masquerade, &["n2", "n3"]),
        ("office", Nat::Double, &["n4"]),
        ("mobile", Nat::Symmetric, &["n5"]),
        ("cloud", Nat::Static, &["n6"]),
        ("careless", Nat::Masquerade, &["n7"]),
    ];
    let mut lab = sites_lab(LabConfig { nodes: 6, ..LabConfig::new("nebula") }, &sites);
    // This router tracks the probes that arrive too early, and then takes another port.
    nft(&lab.namespace("careless").unwrap(), "flush chain inet router input");
    lab.add_node().unwrap();
    let nebula = Nebula::start(&lab);
    let sockets = Vec::from_iter(lab.nodes().iter().map(|node| {
        let socket = lab
            .namespace(&node.name)
            .unwrap()
            .run(|| UdpSocket::bind("0.0.0.0:7"))
            .unwrap()
            .unwrap();
        socket.set_nonblocking(true).unwrap();
        socket
    }));
    let (mut connected, end) = (BTreeSet::new(), Instant::now() + ATTEMPTS);
    within(Duration::from_secs(90), || {
        for (own, socket) in (1..).zip(&sockets) {
            for other in (1..=7).filter(|other| *other != own) {
                socket.send_to(&[own], (Nebula::address(other), 7)).unwrap();
            }
            let mut sender = [0];
            while socket.recv(&mut sender).is_ok() {
                connected.insert((sender[0], own));
            }
        }
        let has_punched = connected.contains(&(2, 4));
        (has_punched && Instant::now() > end)
            .then_some(())
            .ok_or_else(|| format!("Nebula connects {connected:?}"))
    });
    drop(nebula);
    println!("Nebula connects {connected:?}");
    for (from, to) in connected {
        within(Duration::from_secs(100), || {
            match path(&lab, &format!("n{from}"), &format!("n{to}")) {
                Some(SitePath::Direct { .. } | SitePath::Local { .. }) => Ok(()),
                other => Err(format!("the path from n{from} to n{to} is {other:?}")),
            }
        });
    }
    lab.finish();
}
