//! LoadBalancer IPs and egress addresses on a link that does not have the preferred default route.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use lab::{LabConfig, UNDERLAY, WORLD};

use crate::common::service::{serve, tcp};
use crate::common::{
    IP, NFT, TestLab, eventually, require_labs, require_programs, run, unexpected_problems, within,
};

const PATIENCE: Duration = Duration::from_secs(30);

const OBJECTS: &str = "{apiVersion: v1, kind: Service, metadata: {name: web, namespace: lab}, \
    spec: {type: LoadBalancer, selector: {lab/pod: n1-p1}, ports: [{port: 80}]}}\n---\n\
    {apiVersion: weft.io/v1alpha1, kind: EgressAddress, metadata: {name: fixed}, spec: \
    {addresses: [172.20.0.250], namespaceSelector: {}, podSelector: {matchLabels: {lab/pod: n1-p2}}}}";

/// A node with a second link to its router, which checks source addresses.
fn site(name: &str) -> TestLab {
    require_labs();
    require_programs(&[IP, NFT]);
    let extra = "[services]\nload_balancer_pool = ['172.20.0.16/32']\n".to_owned();
    let lab = TestLab::up(LabConfig { nodes: 1, extra, ..LabConfig::new(name) });
    let [node, router] = ["n1", UNDERLAY].map(|name| lab.namespace(name).unwrap());
    for (host, own, other) in [(&node, 1, 254), (&router, 254, 1)] {
        run(
            host,
            &format!("ip link add eth1 up type vxlan id 9 remote 192.168.77.{other} dstport 9999"),
        );
        run(host, &format!("ip address add 172.20.0.{own}/24 dev eth1"));
    }

    for (host, interface, mode) in
        [(&router, "all", "1"), (&router, "br0", "1"), (&node, "all", "2")]
    {
        let path = format!("/proc/sys/net/ipv4/conf/{interface}/rp_filter");
        host.run(move || fs::write(path, mode)).unwrap().unwrap();
    }
    run(&lab.namespace(WORLD).unwrap(), "ip route add 172.20.0.0/24 via 203.0.113.1");
    serve(&lab, "n1-p1", 80);
    serve(&lab, WORLD, 80);
    fs::write(lab.manifests().join("all.yaml"), OBJECTS).unwrap();
    lab
}

#[track_caller]
fn both_addresses_work(lab: &TestLab) {
    let server = SocketAddr::from(([203, 0, 113, 10], 80));
    within(PATIENCE, || tcp(&lab.namespace(WORLD).unwrap(), ([172, 20, 0, 16], 80).into()));

    for (pod, source) in [("n1-p2", [172, 20, 0, 250]), ("n1-p1", [192, 168, 77, 1])] {
        within(PATIENCE, || match tcp(&lab.namespace(pod).unwrap(), server) {
            Ok(answer) if answer.seen == IpAddr::from(source) => Ok(()),
            other => Err(format!("{pod}: {other:?}")),
        });
    }
}

#[test]
fn traffic_takes_the_default_route_of_its_address() {
    let lab = site("second-link");
    let node = lab.namespace("n1").unwrap();
    let before = run(&node, "ip rule");
    run(&node, "ip route add default via 172.20.0.254 metric 200");
    both_addresses_work(&lab);

    run(&node, "ip rule del pref 32765");
    eventually("a deleted rule returns", || {
        run(&node, "ip rule").contains("suppress_prefixlength")
    });
    both_addresses_work(&lab);

    fs::remove_file(lab.manifests().join("all.yaml")).unwrap();
    eventually("the rules and routes are gone", || {
        let routes = run(&node, "ip -4 route show table all");
        run(&node, "ip rule") == before && routes.matches("via 172.20.0.254").count() == 1
    });
    lab.finish();
}

#[test]
fn traffic_follows_the_rule_that_the_host_has_for_its_address() {
    let lab = site("source-rule");
    let node = lab.namespace("n1").unwrap();
    run(&node, "ip route add default via 172.20.0.254 table 100");
    run(&node, "ip rule add from 172.20.0.0/24 lookup 100");

    both_addresses_work(&lab);
    lab.finish();
}

#[test]
fn a_pool_address_that_another_host_has_is_reported() {
    let lab = site("in-use");
    let router = lab.namespace(UNDERLAY).unwrap();
    let is_reported = || {
        let problems = unexpected_problems(&lab, "n1");
        problems.iter().any(|problem| problem.text.contains("also answers for 172.20.0.16"))
    };

    run(&router, "ip address add 172.20.0.16/24 dev eth1");
    eventually("the other host is reported", is_reported);
    run(&router, "ip address del 172.20.0.16/24 dev eth1");
    eventually("the problem ends", || !is_reported());
    lab.finish();
}
