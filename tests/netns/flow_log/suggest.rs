//! `weft policy suggest`.

use std::fs;
use std::net::SocketAddr;

use weft::lab::WORLD;

use super::{
    DB, JOB, PORTS, SERVICE, WEB, at, connect, is_denied, set_policies, shop, wait_for_edges,
};
use crate::common::manual::shell;
use crate::common::{DNSMASQ, NFT, eventually, find, require_programs};
use crate::group::Group;

#[test]
fn the_suggestions_allow_the_recorded_traffic_and_deny_all_other_pairs() {
    require_programs(&[NFT, DNSMASQ, ("dig", "bind9-dnsutils")]);
    let lab =
        shop("suggest", "[dns]\nupstreams = ['203.0.113.10:5353']\nresolv_conf = '/dev/null'\n");
    let mut dnsmasq = lab.command(WORLD, find("dnsmasq").unwrap().to_str().unwrap()).unwrap();
    let dnsmasq = Group::start(dnsmasq.args("--no-daemon --conf-file=/dev/null --no-resolv --port=5353 --host-record=pay.example.test,203.0.113.10,600".split(' ')));
    for name in [WEB, JOB] {
        let lookup = format!("weft lab exec {name} -- dig +short pay.example.test. || true");
        eventually("the name resolves", || shell(&lab, &lookup).contains("203.0.113.10"));
    }
    assert!(
        shell(&lab, "if weft policy suggest --node n1; then exit 1; fi")
            .contains("no traffic to allow")
    );
    let external = |port| SocketAddr::from(([203, 0, 113, 10], port));
    let recorded = [
        (WEB, SERVICE.parse().unwrap()),
        (WEB, external(8080)),
        (JOB, at(&lab, WEB, 9090)),
        (DB, external(9090)),
        (WORLD, "192.168.77.1:30080".parse().unwrap()),
    ];
    let mut open = recorded.map(|(from, to)| connect(&lab, from, to));
    wait_for_edges(
        &lab,
        &[
            "1 shop/db > 203.0.113.10 TCP 9090 allowed",
            "1 shop/job > shop/web TCP 9090 allowed",
            "1 shop/web > shop/db via shop/db:sql TCP 8080 allowed",
            "1 shop/web > pay.example.test TCP 8080 allowed",
            "1 internet > shop/db via shop/db:sql TCP 8080 allowed",
        ],
    );
    let file = lab.dir().join("suggested.yaml");
    shell(&lab, &format!("weft policy suggest --node n2 -n shop > {}", file.display()));
    assert_eq!(lab.admin("n2").unwrap().policy_list().unwrap(), []);
    set_policies(&lab, &fs::read_to_string(file).unwrap());

    for ((from, to), connection) in recorded.into_iter().zip(&mut open) {
        connect(&lab, from, to);
        connection.again().unwrap();
    }
    for from in [WEB, JOB, DB] {
        let others = [WEB, JOB, DB].into_iter().filter(|to| *to != from);
        for to in
            others.flat_map(|to| PORTS.map(|port| at(&lab, to, port))).chain(PORTS.map(external))
        {
            let is_recorded =
                recorded.contains(&(from, to)) || (from, to) == (WEB, at(&lab, DB, 8080));
            assert!(is_recorded || is_denied(&lab, from, to), "{from} reaches {to}");
        }
    }
    drop(dnsmasq);
    lab.finish();
}
