//! Host firewalls are either opened or named in the status.

use std::fs;

use lab::WORLD;

use super::{assert_no_problems, assert_recovers, broken_paths, cluster, on_node, problems};
use crate::common::service::{serve, tcp};
use crate::common::{IPTABLES, Missing, TestLab, eventually, nft, require_programs, skip};

/// Sets policies as ufw does, with Weft's two ports open.
fn drop_by_default(lab: &TestLab, backend: &str) {
    for program in [format!("iptables-{backend}"), format!("ip6tables-{backend}")] {
        for rule in [
            "-A INPUT -i lo -j ACCEPT",
            "-A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT",
            "-A INPUT -p ipv6-icmp -j ACCEPT",
            "-A INPUT -p udp --dport 4789 -j ACCEPT",
            "-A INPUT -p udp --dport 7946 -j ACCEPT",
            "-P INPUT DROP",
            "-P FORWARD DROP",
        ] {
            on_node(lab, &format!("{program} -w {rule}"));
        }
    }
}

fn accept_rules_are_kept_and_removed(backend: &str) {
    let mut lab = cluster(&format!("ipt-{backend}"), "");
    require_programs(&[IPTABLES]);
    let program = crate::common::find(&format!("iptables-{backend}")).unwrap();
    let probe = lab.command("n2", &program.to_string_lossy()).unwrap().arg("-S").output().unwrap();
    if !probe.status.success() {
        skip(Missing::KernelFeature, String::from_utf8_lossy(&probe.stderr).trim());
    }
    let rules = |lab: &TestLab| {
        on_node(lab, &format!("iptables-{backend} -w -S; ip6tables-{backend} -w -S"))
    };
    drop_by_default(&lab, backend);
    assert_recovers(&lab, "DROP policies");
    on_node(&lab, &format!("iptables-{backend} -w -F FORWARD"));
    assert_recovers(&lab, "a firewall reload");
    assert_no_problems(&lab);

    let before = rules(&lab);
    lab.stop("n1").unwrap();
    lab.start("n1").unwrap();
    assert_recovers(&lab, "a restart");
    assert_eq!(rules(&lab), before, "a restart adds no duplicates");

    lab.stop("n1").unwrap();
    let (weftd, config) = (lab.dir().join("bin/weftd"), lab.dir().join("nodes/n1/weft.toml"));
    on_node(&lab, &format!("{} --uninstall --config {}", weftd.display(), config.display()));
    let left = rules(&lab);
    assert!(!left.contains("weft") && left.contains("--dport 4789"), "{left}");
    lab.finish();
}

#[test(costly)]
fn drop_policies_of_iptables_nft_get_accept_rules() {
    accept_rules_are_kept_and_removed("nft");
}

#[test(costly)]
fn drop_policies_of_iptables_legacy_get_accept_rules() {
    accept_rules_are_kept_and_removed("legacy");
}

/// podman, ufw and kube-proxy all add such a rule.
#[test]
fn other_nodes_reach_node_ports_where_invalid_packets_are_dropped() {
    let lab = cluster("invalid", "");
    require_programs(&[IPTABLES]);
    on_node(&lab, "iptables -w -A FORWARD -m conntrack --ctstate INVALID -j DROP");
    let (client, node_port) = (lab.namespace("n2").unwrap(), "192.168.77.1:30080".parse().unwrap());
    eventually("the NodePort answers", || {
        super::Connection::open_within(&client, node_port, super::PATIENCE).is_ok()
    });
    lab.finish();
}

#[test]
fn a_deny_rule_that_is_appended_later_holds() {
    let lab = cluster("ipt-later", "");
    require_programs(&[IPTABLES]);
    drop_by_default(&lab, "nft");
    assert_recovers(&lab, "DROP policies");

    on_node(&lab, "iptables-nft -w -A FORWARD -s 203.0.113.10 -m conntrack --ctstate NEW -j DROP");
    eventually(
        "only the NodePort is closed",
        || matches!(&broken_paths(&lab)[..], [path] if path.contains(":30080")),
    );
    lab.finish();
}

#[test]
fn a_rule_for_traffic_that_stays_in_the_switch_is_reported_until_it_says_so() {
    let lab = cluster("missed-rule", "");
    require_programs(&[IPTABLES]);
    let advice = "add `! -o weft0`";

    on_node(&lab, "iptables-nft -w -A FORWARD -s 10.244.0.0/16 -j DROP");
    eventually("the rule is reported", || problems(&lab).contains(advice));

    on_node(&lab, "iptables-nft -w -R FORWARD 1 -s 10.244.0.0/16 ! -o weft0 -j DROP");
    eventually("the report ends", || !problems(&lab).contains(advice));
    lab.finish();
}

#[test]
fn a_mangle_rule_from_before_the_start_closes_a_node_port() {
    let mut lab = cluster("mangle", "");
    let rule = "ip daddr 192.168.77.1 tcp dport 30080 counter drop";
    let chain = format!("chain early {{ type filter hook prerouting priority mangle; {rule}; }}");

    lab.stop("n1").unwrap();
    let node = lab.namespace("n1").unwrap();
    nft(&node, "flush ruleset");
    nft(&node, &format!("table ip guard {{ {chain}; }}"));
    lab.start("n1").unwrap();
    eventually(
        "only the NodePort is closed",
        || matches!(&broken_paths(&lab)[..], [path] if path.contains(":30080")),
    );

    nft(&node, "delete table ip guard");
    assert_recovers(&lab, "the removal of the rule");
    lab.finish();
}

/// Sends traffic until the status contains all of `words`.
#[track_caller]
fn assert_reported(lab: &TestLab, words: &[&str]) {
    eventually(&format!("the status contains {words:?}"), || {
        let (broken, problems) = (broken_paths(lab), problems(lab));
        eprintln!("broken: {broken:?}; {problems}");
        words.iter().all(|word| problems.contains(word))
    });
}

#[test]
fn drop_policy_is_reported_if_accept_rules_are_off() {
    let lab = cluster("ipt-off", "[firewall]\naccept_rules = false\n");
    require_programs(&[IPTABLES]);
    drop_by_default(&lab, "nft");
    assert_reported(
        &lab,
        &["from pods to external hosts", "NodePorts", "DNS", "`ip filter FORWARD`"],
    );
    assert!(!on_node(&lab, "iptables-nft -S").contains("weft"));
    lab.finish();
}

#[test]
fn a_filter_table_that_iptables_cannot_read_is_named_with_its_drops() {
    let lab = cluster("ipt-foreign", "");
    require_programs(&[IPTABLES]);

    // IPv6 keeps working.
    let chain = "type filter hook forward priority 0; policy drop; ct state vmap { invalid : drop, untracked : accept };";
    nft(
        &lab.namespace("n1").unwrap(),
        &format!("table ip filter {{ chain FORWARD {{ {chain} }}; }}"),
    );

    assert_reported(&lab, &["from pods to external hosts", "cannot add its own accept rules"]);
    lab.finish();
}

#[test(costly)]
fn other_firewalls_are_named_until_they_are_opened() {
    let lab = cluster("firewalld", "");
    let file = lab.dir().join("firewall.nft");
    for (hook, rules, traffic) in [
        // firewalld's chains have the policy accept and end with a reject rule.
        (
            "forward",
            "ct state established,related accept; reject with icmpx admin-prohibited",
            "NodePorts",
        ),
        ("forward", "policy drop; ct state new accept", "replies"),
        (
            "input",
            "policy drop; iifname != weft0 accept; ct state established accept",
            "DNS queries",
        ),
        ("prerouting", "iifname weft0 drop", "all packets from pods"),
        ("output", "oifname weft0 drop", "from this node to pods"),
    ] {
        let table = format!(
            "table inet wall {{ chain rules {{ type filter hook {hook} priority 10; {rules}; }}; }}"
        );
        fs::write(&file, table).unwrap();
        on_node(&lab, &format!("nft -f {}", file.display()));
        assert_reported(&lab, &[traffic, "`inet wall rules`"]);
        on_node(&lab, "nft delete table inet wall");
        assert_recovers(&lab, "the firewall is removed");
        assert_no_problems(&lab);
    }
    lab.finish();
}

#[test]
fn a_notrack_rule_that_breaks_masquerading_is_reported() {
    let lab = cluster("notrack", "");
    let node = lab.namespace("n1").unwrap();
    nft(
        &node,
        "table ip tuning { chain early { type filter hook prerouting priority raw; notrack; }; }",
    );
    assert_reported(&lab, &["NOTRACK", "`ip tuning early`"]);

    nft(&node, "delete table ip tuning");
    assert_recovers(&lab, "the rule is removed");
    lab.finish();
}

#[test]
fn the_exemption_from_dockers_raw_rules_skips_none_of_the_operators() {
    require_programs(&[IPTABLES]);
    let lab = cluster("raw-rules", "");
    serve(&lab, WORLD, 81);
    let client = lab.namespace("n1-p1").unwrap();
    let connects = || tcp(&client, ([203, 0, 113, 10], 81).into()).is_ok();

    // These are the rules of Docker 28.
    on_node(&lab, "ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0");
    on_node(&lab, "iptables -w -t raw -A PREROUTING -d 172.17.0.2 ! -i docker0 -j DROP");
    on_node(&lab, "iptables -w -N DOCKER-FORWARD; iptables -w -A FORWARD -j DOCKER-FORWARD");
    eventually("the exemption is there", || {
        on_node(&lab, "iptables -w -t raw -S").contains("weft0")
    });
    eventually("the pod connects", connects);

    on_node(&lab, "iptables -w -t raw -A PREROUTING -p tcp --dport 81 -j DROP");
    assert!(!connects());
    on_node(&lab, "iptables -w -t raw -D PREROUTING -p tcp --dport 81 -j DROP");
    lab.finish();
}

#[test]
fn a_snat_rule_from_before_the_start_precedes_masquerading() {
    let mut lab = cluster("own-snat", "");
    lab.stop("n1").unwrap();
    on_node(&lab, "nft delete table inet weft; ip address add 192.168.77.101/24 dev eth0");
    let chain = "type nat hook postrouting priority srcnat; tcp dport 81 snat to 192.168.77.101;";
    nft(&lab.namespace("n1").unwrap(), &format!("table ip own {{ chain out {{ {chain} }}; }}"));
    lab.start("n1").unwrap();
    assert_recovers(&lab, "the start");

    serve(&lab, WORLD, 81);
    let answer = tcp(&lab.namespace("n1-p1").unwrap(), ([203, 0, 113, 10], 81).into()).unwrap();
    assert_eq!(answer.seen.to_canonical().to_string(), "192.168.77.101");
    lab.finish();
}
