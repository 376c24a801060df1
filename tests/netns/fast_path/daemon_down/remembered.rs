//! A restart of the only daemon that knows a node without one.

use std::fs;
use std::path::Path;

use lab::{Lab, socket};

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

fn is_saved(path: &Path) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text.contains("n2-p1"))
}

#[test(costly)]
fn the_node_and_its_pods_are_kept() {
    let mut lab = cluster("remembered", "");
    let volatile = socket(lab.dir(), "n1").with_file_name("departed-pods.json");
    let lasting = lab.dir().join("nodes/n1/state/peer-pods.json");
    eventually("its pods are saved", || is_saved(&lasting));
    lab.kill("n2").unwrap();

    // The first restart comes before gossip has noticed the crash.
    for loses_run_directory in [false, true] {
        lab.kill("n1").unwrap();
        if loses_run_directory {
            fs::remove_file(&volatile).unwrap();
        }
        lab.launch("n1").unwrap();
        wait_until_found(&lab);

        assert_eq!(connect(&lab, "n1-p2", SERVICE[0].parse().unwrap()).first.server, "n2-p1");
    }

    lab.kill("n1").unwrap();
    fs::write(&volatile, "{").unwrap();
    lab.launch("n1").unwrap();
    wait_until_found(&lab);
    eventually("the loss of its pods is reported", || {
        format!("{:?}", unexpected_problems(&lab, "n1")).contains("the pods of n2 are unknown")
    });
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
