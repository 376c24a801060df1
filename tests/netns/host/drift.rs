//! Changes to the host by other programs are reverted.
//!
//! `WEFT_SEED` seeds `random_damage_is_repaired`.

use std::fs;
use std::time::Duration;

use api::check::CheckRequest;
use lab::LabConfig;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{assert_no_problems, assert_recovers, cluster, on_node, problems, repairs};
use crate::common::damage::DAMAGES;
use crate::common::{IP, NFT, SYSCTL, TestLab, eventually, require_labs, require_programs, within};

fn damageable(name: &str) -> TestLab {
    let lab = cluster(name, "");
    require_programs(&[SYSCTL]);
    on_node(&lab, "ip link add bystander type bridge");
    lab
}

#[test(costly)]
fn every_kind_of_drift_is_repaired_and_counted() {
    let lab = damageable("drift");
    assert_eq!(repairs(&lab, ""), 0, "Weft's own changes are not drift");
    for (damage, part) in DAMAGES {
        let before = repairs(&lab, part);
        on_node(&lab, damage);
        eventually(&format!("`{damage}` is counted under {part}"), || repairs(&lab, part) > before);
        assert_recovers(&lab, damage);
        let findings = lab.admin("n1").unwrap().check(&CheckRequest::default()).unwrap();
        let log = fs::read_to_string(lab.log_path("n1")).unwrap();
        let causes = findings
            .iter()
            .filter_map(|it| it.detail.split_once(" s ago: ")?.1.split_once(". Exclude"));
        let latest = log.lines().rfind(|line| line.contains("host-repaired")).unwrap();
        assert!(
            causes.into_iter().any(|(cause, _)| latest.contains(cause)),
            "`weft check` lacks {latest}: {findings:#?}"
        );
    }
    assert_no_problems(&lab);
    assert!(!on_node(&lab, "ip link").contains("renamed"));
    lab.finish();
}

#[test]
fn the_host_keeps_accepting_router_advertisements() {
    let lab = damageable("accept-ra");
    on_node(&lab, "sysctl -w net.ipv6.conf.eth0.accept_ra=1 net.ipv6.conf.bystander.accept_ra=0");

    let setting = |name| on_node(&lab, &format!("sysctl -n net.ipv6.conf.{name}.accept_ra"));
    eventually("the setting is repaired", || setting("eth0").trim() == "2");
    assert_eq!(setting("bystander").trim(), "0");
    lab.finish();
}

#[test]
fn random_damage_is_repaired() {
    let lab = damageable("damage");
    let seed = std::env::var("WEFT_SEED").map_or(29, |seed| seed.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(seed);
    for round in 0..8 {
        let count = rng.random_range(2..6);
        let damages: Vec<&str> =
            DAMAGES.sample(&mut rng, count).map(|(damage, _)| *damage).collect();
        // A command fails if an earlier one removed its target; the others still apply.
        let script = format!("{}; true", damages.join("; "));
        assert!(lab.command("n1", "sh").unwrap().args(["-c", &script]).status().unwrap().success());
        assert_recovers(&lab, &format!("round {round} of WEFT_SEED={seed}: {damages:?}"));
    }
    assert_no_problems(&lab);
    lab.finish();
}

#[test(costly)]
fn repeated_drift_is_logged_once_and_reported() {
    let lab = damageable("fight");
    eventually("the status reports the other program", || {
        on_node(&lab, "sysctl -w net.ipv4.ip_forward=0");
        problems(&lab).contains("another program keeps changing the host")
    });
    let log = fs::read_to_string(lab.log_path("n1")).unwrap();
    assert_eq!(log.matches("host-repaired").count(), 1, "{log}");
    assert_no_problems(&lab);
    lab.finish();
}

#[test]
fn changes_to_other_tables_do_not_reload_the_table() {
    let lab = damageable("bystander");
    let handles = || on_node(&lab, "nft -a list chain inet weft untracked_in");
    let before = handles();
    on_node(&lab, "nft add table inet other; nft add table ip weft; nft delete table inet other");
    // The next repair shows that a check has run since.
    on_node(&lab, "sysctl -w net.ipv4.conf.weft0.accept_local=0");
    eventually("a check has run", || repairs(&lab, "sysctls") == 1);
    assert_eq!((handles(), repairs(&lab, "nftables")), (before, 0));
    lab.finish();
}

#[test]
fn restart_with_many_load_balancer_routes_completes() {
    const SERVICES: usize = 2000;
    require_labs();
    require_programs(&[NFT, IP]);
    let extra = "[services]\nload_balancer_pool = [\"198.18.0.0/20\"]\n".to_owned();
    let mut lab =
        TestLab::up(LabConfig { nodes: 1, pods_per_node: 0, extra, ..LabConfig::new("many") });
    let service = |n| {
        format!(
            "---\n{{apiVersion: v1, kind: Service, metadata: {{name: s{n}}}, spec: {{type: LoadBalancer, ports: [{{port: 80}}]}}}}\n"
        )
    };
    fs::write(lab.manifests().join("all.yaml"), (0..SERVICES).map(service).collect::<String>())
        .unwrap();
    let routes = |lab: &TestLab| on_node(lab, "ip route show root 198.18.0.0/20").lines().count();
    within(Duration::from_secs(90), || {
        (routes(&lab) == SERVICES).then_some(()).ok_or("an address has no route")
    });
    lab.stop("n1").unwrap();
    lab.start("n1").unwrap();
    assert_eq!((routes(&lab), repairs(&lab, "")), (SERVICES, 0));
    lab.finish();
}
