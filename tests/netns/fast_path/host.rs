//! The fast path on hosts with their own firewall, routing rules and tc filters.

use std::net::UdpSocket;

use lab::probe::Ping;
use lab::{Family, Lab, LabConfig, UNDERLAY};

use super::{
    RANGES, REQUIRED, SERVICE, TC, allow_only, cluster, connect, filter_wire, reaches, server,
    start, status, until_cached, write,
};
use crate::common::place::pod;
use crate::common::{NFT, counted, daemon, eventually, nft, require_programs, run};

/// Drops n1's tunnel packets with an inner IPv4 packet. Path probes have another EtherType.
const GUARD: &str = "table ip guard { chain out { type filter hook postrouting priority 0; \
    udp dport 4789 @th,224,16 0x0800 counter drop; }; }";

fn on_n1(lab: &Lab, command: &str) -> String {
    run(&lab.namespace("n1").unwrap(), command)
}

#[track_caller]
fn wait_for_obstacle(lab: &Lab, text: Option<&str>) {
    eventually(&format!("the obstacle is {text:?}"), || {
        let status = status(lab, "n1");
        match (text, status.bypass_obstacle) {
            (Some(text), Some(obstacle)) => !status.bypass && obstacle.contains(text),
            (None, None) => status.bypass,
            (Some(_), None) | (None, Some(_)) => false,
        }
    });
}

#[track_caller]
fn kernel_forwards(lab: &Lab) {
    let mut connection = connect(lab, "n1-p1", server(lab, "n2-p1", true));
    until_cached(lab, &["n1", "n2"], || drop(connection.again().unwrap()));
}

fn pings_by_ipv4(lab: &Lab) -> bool {
    let ping = Ping::new(server(lab, "n2-p1", true).ip());
    ping.run(&lab.namespace("n1-p1").unwrap()).unwrap().received > 0
}

#[test(costly)]
fn rules_of_the_host_end_the_bypass_while_they_exist() {
    require_programs(&[NFT, TC, ("iptables-nft", "iptables")]);
    let lab = cluster("rules", "");
    for harmless in [
        "iptables-nft -N KUBE-FIREWALL",
        "iptables-nft -A OUTPUT -j KUBE-FIREWALL",
        "iptables-nft -t nat -A POSTROUTING -s 172.17.0.0/16 -j MASQUERADE",
        "nft add table ip kube-proxy ; add chain ip kube-proxy in { type filter hook input priority 0 ; } ; \
         add rule ip kube-proxy in counter",
        "iptables-legacy -P FORWARD DROP",
        "ip rule add to 10.244.0.0/16 lookup main priority 1",
    ] {
        on_n1(&lab, harmless);
    }
    for (add, remove, named) in [
        ("ip rule add iif lo lookup 100 priority 7", "ip rule del priority 7", "priority 7"),
        ("iptables-nft -A INPUT -s 192.0.2.1 -j DROP", "iptables-nft -F INPUT", "192.0.2.1"),
        (
            "nft add table inet own ; add chain inet own in { type filter hook input priority 0 ; } ; \
             add rule inet own in counter",
            "nft delete table inet own",
            "table own",
        ),
        (
            "nft add table inet weft-own ; \
             add chain inet weft-own out { type filter hook output priority 0 ; } ; \
             add rule inet weft-own out counter",
            "nft delete table inet weft-own",
            "table weft-own",
        ),
        (
            "nft add table ip raw ; add chain ip raw OUTPUT { type filter hook output priority 5 ; } ; \
             add rule ip raw OUTPUT counter",
            "nft delete table ip raw",
            "table raw",
        ),
        (
            "nft add table netdev own ; \
             add chain netdev own out { type filter hook egress device eth0 priority 0 ; } ; \
             add rule netdev own out counter",
            "nft delete table netdev own",
            "table own",
        ),
        (
            "iptables-legacy -A OUTPUT -d 192.0.2.2 -j DROP",
            "iptables-legacy -F OUTPUT",
            "192.0.2.2",
        ),
    ] {
        wait_for_obstacle(&lab, None);
        on_n1(&lab, add);
        wait_for_obstacle(&lab, Some(named));
        kernel_forwards(&lab);
        on_n1(&lab, remove);
    }
    wait_for_obstacle(&lab, None);
    lab.finish();
}

#[test]
fn a_firewall_rule_applies_unless_the_bypass_is_forced() {
    require_programs(&[NFT]);
    let config = |name, bypass: &str| {
        let extra = format!("{REQUIRED}bypass = \"{bypass}\"\n{RANGES}");
        LabConfig { nodes: 2, extra, ..LabConfig::new(name) }
    };
    for (name, bypass) in [("guarded", "auto"), ("unbypassed", "never"), ("forced", "always")] {
        let lab = start(config(name, bypass));
        wait_for_obstacle(&lab, (bypass == "never").then_some("never"));
        nft(&lab.namespace("n1").unwrap(), GUARD);
        if bypass == "always" {
            on_n1(&lab, "ip rule add iif lo lookup 100");
            kernel_forwards(&lab);
            assert!(pings_by_ipv4(&lab) && status(&lab, "n1").bypass);
        } else {
            eventually("the rule drops pod traffic", || !pings_by_ipv4(&lab));
            assert!(counted(&lab.namespace("n1").unwrap(), "ip guard out") > 0);
        }
        lab.finish();
    }
}

#[test]
fn a_default_ipsec_policy_ends_the_bypass() {
    let lab = cluster("xfrm-default", "");
    on_n1(&lab, "ip xfrm policy setdefault out block");
    wait_for_obstacle(&lab, Some("IPsec"));
    on_n1(&lab, "ip xfrm policy setdefault out accept");
    wait_for_obstacle(&lab, None);
    lab.finish();
}

#[test]
fn a_rule_that_is_taken_for_harmless_applies_once_the_path_is_down() {
    require_programs(&[NFT, ("iptables-nft", "iptables")]);
    let lab = cluster("unnoticed", "");
    on_n1(&lab, "iptables-nft -N KUBE-FIREWALL");
    on_n1(&lab, "iptables-nft -A OUTPUT -j KUBE-FIREWALL");
    on_n1(&lab, "iptables-nft -A KUBE-FIREWALL -p udp --dport 4789 -j DROP");
    eventually("the rule drops pod traffic", || !pings_by_ipv4(&lab));
    on_n1(&lab, "iptables-nft -F KUBE-FIREWALL");
    eventually("traffic resumes", || pings_by_ipv4(&lab));
    lab.finish();
}

#[test(costly)]
fn the_switch_sends_while_only_packets_of_processes_may_leave() {
    require_programs(&[NFT]);
    let lab = cluster("owner", "");
    let rules = "table ip guard { chain out { type filter hook output priority 0; \
        meta skuid >= 0 accept; udp dport 4789 drop; }; }";
    nft(&lab.namespace("n1").unwrap(), rules);
    eventually("n1 falls back", || {
        pings_by_ipv4(&lab) && status(&lab, "n1").userspace_nodes == ["n2"]
    });
    on_n1(&lab, "nft delete table ip guard");
    eventually("n1 returns", || status(&lab, "n1").userspace_nodes.is_empty());
    lab.finish();
}

#[test(costly)]
fn a_host_that_marks_by_owner_sends_from_the_daemons_socket() {
    require_programs(&[NFT]);
    let lab = cluster("split", "");
    let rules = "table ip vpn { chain out { type route hook output priority 0; meta skuid 0 meta mark set 7; }; }";
    nft(&lab.namespace("n1").unwrap(), rules);
    eventually("n1 uses the switch", || status(&lab, "n1").userspace_nodes == ["n2"]);
    eventually("pods connect", || pings_by_ipv4(&lab));

    // A NAT rule cannot apply to the tunnel, which is not tracked.
    let rules = "table ip mesh { chain probes { meta skuid 0 meta l4proto tcp masquerade; }; \
        chain out { type nat hook postrouting priority 100; jump probes; }; }";
    nft(&lab.namespace("n1").unwrap(), rules);
    on_n1(&lab, "nft delete table ip vpn");
    eventually("n1 returns", || status(&lab, "n1").userspace_nodes.is_empty());
    lab.finish();
}

#[test]
fn legacy_rules_send_packets_through_the_daemons_socket_only_if_they_match_an_owner() {
    require_programs(&[("iptables-legacy", "iptables")]);
    let lab = cluster("legacy-owner", "");
    on_n1(&lab, "iptables-legacy -t mangle -A OUTPUT -m comment --comment owner -j ACCEPT");
    on_n1(&lab, "iptables-legacy -t mangle -A OUTPUT -p udp --dport 9 -m owner --uid-owner 0");
    eventually("n1 uses the switch", || status(&lab, "n1").userspace_nodes == ["n2"]);
    let obstacle = status(&lab, "n1").bypass_obstacle.unwrap();
    assert!(obstacle.contains("matches an owner"), "{obstacle}");

    on_n1(&lab, "iptables-legacy -t mangle -D OUTPUT 2");
    eventually("n1 returns", || status(&lab, "n1").userspace_nodes.is_empty());
    lab.finish();
}

/// RFC 7348, section 5, recommends source ports from 49152.
#[test]
fn the_vxlan_device_uses_high_source_ports_and_the_hosts_marks_stay_outside_pods() {
    require_programs(&[NFT]);
    let lab = cluster("marks", "");
    let [node, pod] = ["n1", "n1-p1"].map(|name| lab.namespace(name).unwrap());
    let chain = |rules: &str| {
        format!("table ip t {{ chain c {{ type filter hook prerouting priority 0; {rules}; }}; }}")
    };
    nft(&node, &chain("meta mark set 1"));
    nft(&pod, &chain("meta mark 1 counter"));
    filter_wire(&lab, "udp dport 4789 udp sport < 49152 counter");
    wait_for_obstacle(&lab, Some("table t"));
    for _ in 0..20 {
        connect(&lab, "n1-p1", server(&lab, "n2-p1", true));
    }
    assert_eq!(counted(&pod, "ip t c"), 0);
    assert_eq!(counted(&lab.namespace(UNDERLAY).unwrap(), "netdev wire in"), 0);
    lab.finish();
}

#[test]
fn a_rule_also_applies_while_the_daemon_is_down() {
    require_programs(&[NFT]);
    let mut lab = cluster("unattended", "");
    lab.kill("n1").unwrap();
    nft(&lab.namespace("n1").unwrap(), GUARD);
    eventually("the rule drops pod traffic", || !pings_by_ipv4(&lab));
    on_n1(&lab, "nft delete table ip guard");
    eventually("traffic resumes", || pings_by_ipv4(&lab));
    lab.finish();
}

#[test(costly)]
fn a_shaper_and_foreign_filters_work_in_either_order() {
    require_programs(&[TC]);
    let mut lab = cluster("filters", "");
    on_n1(&lab, "tc qdisc add dev eth0 handle ffff: ingress");
    on_n1(
        &lab,
        "tc filter add dev eth0 parent ffff: prio 3 protocol ip u32 match u32 0 0 flowid :1",
    );
    let links = on_n1(&lab, "ip -br link");
    let names = links.lines().filter_map(|line| line.split(['@', ' ']).next());
    for name in names.filter(|name| name.starts_with("weft") && !["weft0", "weftD"].contains(name))
    {
        on_n1(
            &lab,
            &format!("tc filter add dev {name} ingress prio 1 u32 match u32 0 0 flowid :1"),
        );
    }
    for _ in 0..2 {
        wait_for_obstacle(&lab, Some("tc filter with priority 3"));
        connect(&lab, "n1-p1", SERVICE[0].parse().unwrap());
        kernel_forwards(&lab);
        lab.stop("n1").unwrap();
        connect(&lab, "n1-p1", SERVICE[0].parse().unwrap());
        lab.start("n1").unwrap();
    }

    // A program that stayed attached would take the pods' packets from the switch.
    lab.stop("n1").unwrap();
    let userspace = daemon::start(&lab, "n1", &["--fast-path", "off"], |text| text);
    daemon::wait_until_ready(&lab, "n1");
    connect(&lab, "n1-p1", SERVICE[0].parse().unwrap());
    daemon::stop(userspace);
    lab.finish();
}

#[test(costly)]
fn an_underlay_that_takes_no_filter_still_carries_the_tunnel() {
    require_programs(&[TC]);
    let mut lab = cluster("block", "");
    lab.stop("n1").unwrap();
    on_n1(&lab, "tc qdisc add dev eth0 ingress_block 7 ingress");
    let daemon = daemon::start(&lab, "n1", &[], |text| text + "\n[routing]\ndirect = true\n");
    daemon::wait_until_ready(&lab, "n1");
    wait_for_obstacle(&lab, Some("weft_underlay"));
    kernel_forwards(&lab);
    daemon::stop(daemon);
    lab.finish();
}

#[test]
fn auto_falls_back_if_the_kernel_cannot_have_the_port() {
    let mut lab = start(LabConfig { nodes: 2, extra: RANGES.into(), ..LabConfig::new("fallback") });
    lab.stop("n1").unwrap();
    // The vxlan device needs the port on all addresses, and the switch only on the underlay's.
    let _taken =
        lab.namespace("n1").unwrap().run(|| UdpSocket::bind("127.0.0.1:4789")).unwrap().unwrap();
    let daemon = daemon::start(&lab, "n1", &["--fast-path=auto"], |text| text);
    daemon::wait_until_ready(&lab, "n1");
    eventually("the pods work", || reaches(&lab, "n1-p1", "n2-p1"));
    let status = status(&lab, "n1");
    assert!(!status.active && status.reason.unwrap().contains("port 4789"));
    daemon::stop(daemon);
    lab.finish();
}

#[test]
fn a_file_without_a_mode_gets_the_fast_path_unless_it_is_for_tests() {
    let extra = format!("{RANGES}[fast_path]\n");
    let mut lab = start(LabConfig { nodes: 2, extra, ..LabConfig::new("bare") });
    assert!(status(&lab, "n1").active);

    lab.restart_with("n1", "[testing]\nfaults = true\n").unwrap();
    let status = status(&lab, "n1");
    assert!(!status.active && status.reason.unwrap().contains("[testing]"));
    lab.finish();
}

#[test]
fn the_file_overrides_the_default_flag_but_not_the_other() {
    let extra = format!("{RANGES}[fast_path]\nmode = \"off\"\n");
    let mut lab = start(LabConfig { nodes: 2, extra, ..LabConfig::new("default") });
    lab.stop("n1").unwrap();
    for (flag, is_active) in [("--default-fast-path=auto", false), ("--fast-path=auto", true)] {
        let daemon = daemon::start(&lab, "n1", &[flag], |text| text);
        daemon::wait_until_ready(&lab, "n1");
        assert_eq!(status(&lab, "n1").active, is_active, "{flag}");
        daemon::stop(daemon);
    }
    lab.finish();
}

#[test(costly)]
fn packets_get_a_checksum_while_the_network_drops_those_without() {
    require_programs(&[NFT]);
    let lab = cluster("checksum", "");
    filter_wire(&lab, "udp dport 4789 udp checksum 0 drop");
    eventually("n1 falls back", || {
        pings_by_ipv4(&lab) && status(&lab, "n1").checksum_nodes == ["n2"]
    });
    assert_eq!(status(&lab, "n2").checksum_nodes, [""; 0]);
    nft(&lab.namespace(UNDERLAY).unwrap(), "delete table netdev wire");
    eventually("n1 returns", || status(&lab, "n1").checksum_nodes.is_empty());
    lab.finish();
}

/// RFC 7348, section 4.3.
#[test]
fn tunnel_packets_of_the_vxlan_device_are_not_fragmented() {
    require_programs(&[NFT]);
    let extra = format!("{REQUIRED}bypass = \"never\"\n{RANGES}");
    let lab = start(LabConfig { nodes: 2, extra, ..LabConfig::new("whole") });
    filter_wire(&lab, "ip frag-off & 0x2000 != 0 counter");
    on_n1(&lab, "ip route add 192.168.77.2 dev eth0 mtu 1200");
    let ping = Ping {
        payload_len: 1400,
        dont_fragment: true,
        ..Ping::new(server(&lab, "n2-p1", true).ip())
    };
    eventually("large packets pass", || ping.run(&pod(&lab, "n1-p1").namespace).unwrap().is_ok());
    assert_eq!(counted(&lab.namespace(UNDERLAY).unwrap(), "netdev wire in"), 0);
    lab.finish();
}

#[test]
fn the_switch_sends_while_an_ipv6_route_has_a_small_mtu() {
    let extra = format!("{REQUIRED}{RANGES}");
    let lab = start(LabConfig { nodes: 2, underlay: Family::V6, extra, ..LabConfig::new("small") });
    on_n1(&lab, "ip route add fd00:77::2 dev eth0 mtu 1300");
    let mut connection = connect(&lab, "n1-p1", server(&lab, "n2-p1", true));
    eventually("the switch sends", || {
        connection.again().unwrap();
        status(&lab, "n1").userspace_nodes == ["n2"]
    });
    connection.many(1000).unwrap();
    on_n1(&lab, "ip route del fd00:77::2");
    eventually("the kernel sends again", || status(&lab, "n1").userspace_nodes.is_empty());
    lab.finish();
}

#[test(costly)]
fn a_cached_connection_is_audited() {
    let lab = cluster("audit", "[policy]\naudit = true\n");
    allow_only(&lab, "n1-p1");
    let mut connection = connect(&lab, "n1-p1", server(&lab, "n2-p1", true));
    until_cached(&lab, &["n2"], || drop(connection.again().unwrap()));
    let deny = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, \
        metadata: {name: only, namespace: lab}, spec: {podSelector: {}}}";
    write(&lab, "policy.yaml", deny);
    eventually("the connection is audited", || {
        connection.again().unwrap();
        std::fs::read_to_string(lab.log_path("n2")).unwrap().contains("policy-audited")
    });
    lab.finish();
}
