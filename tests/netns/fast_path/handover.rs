//! A handover loses no packet and no lookup. `WEFT_TEST_PODS` sets the number of pods on the node.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

use weft::lab::{Family, Plan, WORLD};

use super::{PATIENCE, PORT, SERVICE, cluster, server, until_cached};
use crate::common::service::{ask, serve, udp_socket};
use crate::common::{NFT, StopOnDrop, daemon, eventually, require_programs};

/// A query for the A record of the Service.
const QUERY: &[u8] =
    b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03web\x03lab\x03svc\x07cluster\x05local\0\0\x01\0\x01";

#[test]
fn no_datagram_and_no_lookup_is_lost() {
    require_programs(&[NFT]);
    let mut lab = cluster("lossless", "");
    let pods = std::env::var("WEFT_TEST_PODS").map_or(8, |count| count.parse().unwrap());
    let last = Vec::from_iter((2..pods).map(|_| lab.add_pod("n1").unwrap())).pop().unwrap();
    serve(&lab, &last, PORT);
    serve(&lab, WORLD, PORT);
    let paths = [
        ("n2-p2", server(&lab, "n1-p1", false)),
        ("n2-p2", server(&lab, &last, true)),
        ("n1", server(&lab, &last, true)),
        (&last, SERVICE[0].parse().unwrap()),
        (&last, (Plan::world(Family::V4).ip(), PORT).into()),
    ];
    for (from, to) in paths {
        let socket = udp_socket(&lab.namespace(from).unwrap(), to).unwrap();
        until_cached(&lab, &["n1"], || drop(ask(&socket).unwrap()));
    }
    let (dns, is_done) = (SocketAddr::from(([10, 96, 0, 10], 53)), &AtomicBool::new(false));
    let next = thread::scope(|scope| {
        let _stop = StopOnDrop(is_done);
        for (from, to) in paths.into_iter().chain([("n1-p1", dns), (&last, dns)]) {
            let namespace = lab.namespace(from).unwrap();
            scope.spawn(move || {
                // Each socket is a new flow, and nothing is sent twice.
                while !is_done.load(Ordering::Relaxed) {
                    let (socket, mut answer) = (udp_socket(&namespace, to).unwrap(), [0; 512]);
                    socket.set_read_timeout(Some(PATIENCE)).unwrap();
                    for _ in 0..3 {
                        socket.send(if to == dns { QUERY } else { b"?" }).unwrap();
                        let len = socket
                            .recv(&mut answer)
                            .unwrap_or_else(|error| panic!("{from} to {to}: {error}"));
                        assert!(
                            to != dns || answer[..len].ends_with(&[10, 96, 0, 80]),
                            "{:?}",
                            &answer[..len]
                        );
                        thread::park_timeout(Duration::from_millis(2));
                    }
                }
            });
        }
        let health = lab.dir().join("health");
        let arguments = ["--take-over", "--health-file", &health.to_string_lossy()];
        let next = daemon::start(&lab, "n1", &arguments, |text| text);
        eventually("the new daemon has taken over", || {
            fs::read(&health).is_ok_and(|state| state == b"ready\n")
        });
        eventually("its grace period is over", || {
            lab.admin("n1").unwrap().status().unwrap().uptime_s > 6
        });
        next
    });
    lab.kill("n1").unwrap();
    daemon::stop(next);
    lab.finish();
}
