//! Subnets of absent nodes in a full range.

use std::process::{Command, Output};

use api::LeasePhase;
use lab::{Lab, LabConfig};

use super::{problems, wait_for_traffic};
use crate::common::place::leases;
use crate::common::{TestLab, eventually, require_labs};

/// Returns a lab whose two subnets are taken, and whose node `n3` waits for one.
fn full_range(name: &str, extra: &str) -> TestLab {
    require_labs();
    let lease = Some("ranges = [\"10.244.0.0/23\"]".to_owned());
    let config = LabConfig { nodes: 2, pods_per_node: 1, lease, ..LabConfig::new(name) };
    let mut lab = TestLab::up(LabConfig { extra: extra.to_owned(), ..config });
    let waiting = lab.add_idle_node().unwrap();
    lab.launch(&waiting).unwrap();
    eventually("n3 waits", || problems(&lab, "n3").contains("weft leases --reclaim"));
    lab
}

fn reclaim(lab: &Lab, node: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
    command.args(["leases", "--reclaim", node, "--socket"]).arg(lab::socket(lab.dir(), "n3"));
    command.output().unwrap()
}

fn stop_n2(lab: &mut Lab) {
    lab.stop("n2").unwrap();
    let admin = lab.admin("n3").unwrap();
    eventually("n3 sees n2 leave", || admin.status().unwrap().nodes_alive == 2);
}

#[test]
fn a_short_absence_costs_no_subnet_unless_an_operator_reclaims_it() {
    let mut lab = full_range("absence", "");
    let subnets = leases(&lab, "n2");
    let refused = String::from_utf8(reclaim(&lab, "n2").stderr).unwrap();
    assert!(refused.contains("is running"), "{refused}");
    stop_n2(&mut lab);
    // A claim would start within a second and be confirmed 1.5 s later.
    let admin = lab.admin("n3").unwrap();
    let until = admin.status().unwrap().uptime_s + 4;
    eventually("n3 has had time to claim", || {
        let status = admin.status().unwrap();
        assert_eq!(status.lease_state, LeasePhase::Exhausted);
        status.uptime_s >= until
    });
    lab.start("n2").unwrap();
    wait_for_traffic(&lab, "n1-p1", "n2-p1");

    stop_n2(&mut lab);
    assert!(reclaim(&lab, "n2").status.success());
    lab.wait_until_ready("n3").unwrap();
    assert_eq!(leases(&lab, "n3"), subnets);
    lab.finish();
}

#[test]
fn a_subnet_is_reclaimed_after_the_configured_absence() {
    let mut lab = full_range("reclaimed", "[reclaim]\nafter_s = 2\n");
    let subnets = leases(&lab, "n2");
    stop_n2(&mut lab);
    lab.wait_until_ready("n3").unwrap();
    assert_eq!(leases(&lab, "n3"), subnets);
    lab.finish();
}
