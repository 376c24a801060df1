//! A restart of the only daemon that knows a node without one.

use weft::lab::{Lab, socket};

use super::super::{PATIENCE, SERVICE, cluster, connect, server};
use crate::common::{eventually, unexpected_problems, within};

/// Waits until n1 has n2 as a peer again, and its own grace period has ended.
fn wait_until_found(lab: &Lab) {
    within(3 * PATIENCE, || {
        let admin = lab.admin("n1").map_err(|error| error.to_string())?;
        let status = admin.status().map_err(|error| error.to_string())?;
        (status.ready && status.uptime_s > 7).then_some(()).ok_or_else(|| format!("{status:?}"))
    });
    eventually("the status names the node", || is_reported(lab));
}

fn is_reported(lab: &Lab) -> bool {
    format!("{:?}", unexpected_problems(lab, "n1")).contains("weftd does not answer on n2")
}

#[test]
fn the_node_and_its_pods_are_kept() {
    let mut lab = cluster("remembered", "");
    let saved_pods = socket(lab.dir(), "n1").with_file_name("departed-pods.json");
    lab.kill("n2").unwrap();
    eventually("the status names the node", || is_reported(&lab));
    eventually("its pods are saved", || saved_pods.exists());

    for _ in 0..2 {
        lab.kill("n1").unwrap();
        lab.launch("n1").unwrap();
        wait_until_found(&lab);

        assert_eq!(connect(&lab, "n1-p2", SERVICE[0].parse().unwrap()).first.server, "n2-p1");
    }
    lab.finish();
}

#[test]
fn a_node_whose_daemon_went_down_meanwhile_is_found() {
    let mut lab = cluster("meanwhile", "");
    let on_n1 = server(&lab, "n1-p1", true);
    let on_n2 = server(&lab, "n2-p1", true);
    lab.stop("n1").unwrap();
    lab.kill("n2").unwrap();

    lab.launch("n1").unwrap();
    wait_until_found(&lab);
    connect(&lab, "n1-p1", on_n2);
    connect(&lab, "n2-p1", on_n1);

    lab.start("n2").unwrap();
    eventually("the node has returned", || !is_reported(&lab));
    lab.finish();
}
