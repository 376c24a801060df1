//! DNS on a node whose daemon is down.

use lab::{Lab, LabConfig};

use crate::common::{DNSMASQ, NFT, eventually, find, require_programs, run, wait_for_problem};
use crate::fast_path::{RANGES, REQUIRED, cluster, start};
use crate::group::Group;

#[test(costly)]
fn lookups_move_on_from_a_silent_node() {
    require_programs(&[NFT, ("dig", "bind9-dnsutils")]);
    let extra = format!("{REQUIRED}{RANGES}");
    let mut lab =
        start(LabConfig { nodes: 3, pods_per_node: 1, extra, ..LabConfig::new("silent") });
    lab.kill("n1").unwrap();
    lab.kill("n2").unwrap();
    for _ in 0..10 {
        let dig = "dig +short +time=2 +tries=3 @10.96.0.10 web.lab.svc.cluster.local";
        assert!(run(&lab.namespace("n1-p1").unwrap(), dig).ends_with("10.96.0.80\n"));
    }
    lab.finish();
}

#[test]
fn the_interface_has_the_dns_address_if_its_device_cannot_be_created() {
    require_programs(&[NFT, ("dig", "bind9-dnsutils")]);
    let mut lab = cluster("no-device", "");
    let host = lab.namespace("n1").unwrap();
    lab.stop("n1").unwrap();
    run(&host, "ip link add weftD type bridge");

    lab.start("n1").unwrap();
    wait_for_problem(&lab, "n1", "will resolve no cluster names");
    assert!(run(&host, "ip address show dev weft0").contains("10.96.0.10"));

    run(&host, "ip link delete weftD");
    eventually("the address moves", || {
        !run(&host, "ip address show dev weft0").contains("10.96.0.10")
    });
    assert!(
        run(&host, "dig +short @10.96.0.10 web.lab.svc.cluster.local").ends_with("10.96.0.80\n")
    );
    lab.finish();
}

/// As NodeLocal DNSCache does, the cache binds the cluster DNS address on a device of its own.
#[test(costly)]
fn a_cache_on_the_dns_address_takes_over_and_a_wildcard_server_does_not() {
    require_programs(&[NFT, ("dig", "bind9-dnsutils"), DNSMASQ]);
    let mut lab = cluster("cache", "");
    let host = lab.namespace("n1").unwrap();
    let dnsmasq = |lab: &Lab, binding: &str| {
        let mut command = lab.command("n1", find("dnsmasq").unwrap().to_str().unwrap()).unwrap();
        command.args(["--no-daemon", "--conf-file=/dev/null", "--no-resolv"]);
        command.arg("--address=/cluster.local/192.0.2.1").args(binding.split_whitespace());
        Group::start(&mut command)
    };
    let answer = |lab: &Lab, place: &str, question: &str| {
        let mut dig = lab.command(place, find("dig").unwrap().to_str().unwrap()).unwrap();
        dig.args(["+short", "+time=1", "+tries=1", "web.lab.svc.cluster.local"]);
        let output = dig.args(question.split_whitespace()).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let expect = |lab: &Lab, address: &str| {
        for place in ["n1", "n1-p1"] {
            for question in ["@10.96.0.10 +notcp", "@10.96.0.10 +tcp"] {
                eventually(&format!("{place} gets {address} from {question}"), || {
                    answer(lab, place, question).trim() == address
                });
            }
        }
    };
    run(&host, "ip link add nodelocaldns type bridge");
    run(&host, "ip address add 10.96.0.10/32 dev nodelocaldns");

    let cache = dnsmasq(&lab, "--bind-interfaces --listen-address=10.96.0.10,127.0.0.1");
    eventually("the cache runs", || answer(&lab, "n1", "@127.0.0.1").trim() == "192.0.2.1");
    expect(&lab, "10.96.0.80");
    lab.kill("n1").unwrap();
    expect(&lab, "192.0.2.1");
    drop(cache);

    let wildcard = dnsmasq(&lab, "");
    eventually("the server runs", || answer(&lab, "n1", "@127.0.0.1").trim() == "192.0.2.1");
    for question in ["@10.96.0.10 +notcp", "@10.96.0.10 +tcp"] {
        assert!(!answer(&lab, "n1", question).contains("192.0.2.1"));
    }
    lab.start("n1").unwrap();
    expect(&lab, "10.96.0.80");
    drop(wildcard);
    lab.finish();
}
