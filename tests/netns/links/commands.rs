//! Invitations, and the commands that change a link.

use std::fs;

use api::links::LinkPhase;
use lab::{Cluster, Lab, LabConfig};

use super::{PATIENCE, linked, server};
use crate::common::links::{apply, clusters_lab, exported, link, link_status, wait_for_link};
use crate::common::manual::{follow, shell};
use crate::common::service::{Connection, serve};
use crate::common::{
    NFT, eventually, require_labs, require_programs, wait_for_problem, wait_until_healthy, within,
};

#[track_caller]
fn assert_fails(lab: &Lab, arguments: &str, message: &str) {
    let output = shell(lab, &format!("if weft link {arguments}; then exit 1; fi"));
    assert!(output.contains(message), "{output}");
}

#[test]
fn an_invitation_works_once_and_either_cluster_can_end_the_link() {
    require_programs(&[NFT]);
    require_labs();
    let clusters = [("east", &["n1", "n2"][..]), ("west", &["n3"]), ("south", &["n4"])];
    let clusters = clusters.map(|(name, nodes)| (name, Cluster::of(nodes)));
    let extra = "[links]\nport = 5000\n".to_owned();
    let mut lab = clusters_lab(LabConfig { extra, ..LabConfig::new("invite") }, &clusters);
    serve(&lab, "n3-p1", 80);
    assert_fails(&lab, "invite --node n1", "pass --name");
    assert_fails(&lab, "invite --node n1 --name east --gateway n3", "n3 is not a live node");
    assert_fails(&lab, "invite --node n1 --name east --alias 10.96.0.0/16", "overlaps");
    assert_fails(&lab, "accept --node n3 --name west nonsense", "begins with weft-link-1.");
    let file = lab.dir().join("invitation");
    let from_file = format!("< {}", file.display());
    shell(
        &lab,
        &format!("weft link invite --node n1 --name east --gateway n1 >{}", file.display()),
    );
    assert_fails(&lab, "invite --node n1 --name other", "is named east");
    assert_fails(&lab, &format!("accept --node n1 {from_file}"), "has made or already accepted");
    assert_fails(&lab, &format!("accept --node n3 --name east {from_file}"), "east");
    shell(&lab, &format!("weft link accept --node n3 --name west {from_file}"));
    assert_fails(&lab, &format!("accept --node n4 --name south {from_file}"), "has refused");
    assert!(lab.admin("n4").unwrap().links().unwrap().links.is_empty());

    wait_for_link(&lab, &["n1", "n2"], "west");
    let via = link_status(&lab, "n2", "west").unwrap().gateways[0].via;
    assert_eq!(via, "192.168.77.3:5000".parse().ok());
    let (client, to) = (lab.namespace("n2-p1").unwrap(), server(&lab, "n2", "west", "n3-p1"));
    let mut connection = within(PATIENCE, || Connection::open_within(&client, to, PATIENCE));

    // The other cluster learns of a new gateway, and keeps it across a restart.
    shell(&lab, "weft link gateways --node n1 west n2");
    eventually("n2 is the gateway", || {
        let via = link_status(&lab, "n3", "east").unwrap().gateways[0].via;
        via == "192.168.77.2:5000".parse().ok()
    });
    connection.again().unwrap();
    lab.stop("n3").unwrap();
    lab.start("n3").unwrap();
    connection.again().unwrap();
    wait_until_healthy(&lab, PATIENCE);
    for node in ["n1", "n2"] {
        let log = fs::read_to_string(lab.log_path(node)).unwrap();
        assert!(!log.contains("weft-link-1."), "{log}");
    }

    shell(&lab, "weft link remove --node n3 east");
    wait_for_problem(&lab, "n1", "west has not removed the link");
    wait_for_problem(&lab, "n1", "If west is behind NAT, a gateway of either cluster needs");
    assert_eq!(link_status(&lab, "n1", "west").unwrap().state, LinkPhase::Down);
    shell(&lab, "weft link remove --node n2 west");
    eventually("n1 has removed it", || link_status(&lab, "n1", "west").is_none());
    assert_fails(&lab, "remove --node n1 west", "there is no link west");
    wait_until_healthy(&lab, PATIENCE);

    // Without links, a cluster may take another name.
    link(&lab, ("n3", "--name north"), ("n1", "--name east"));
    wait_for_link(&lab, &["n1", "n2"], "north");
    let former = to;
    let to = server(&lab, "n2", "north", "n3-p1");
    assert_ne!(to, former, "north has the alias of the removed link");
    within(PATIENCE, || Connection::open(&client, to));
    lab.finish();
}

#[test]
fn a_lab_has_a_cluster_behind_one_router_and_adds_a_node_to_a_named_one() {
    require_labs();
    require_programs(&[NFT]);
    let script = r#"trap 'weft lab down --all' EXIT
cat >lab.toml <<'END'
nodes = 3
config = "[encryption]\nmode = 'require'"
sites.home.nodes = ["n2", "n3"]
clusters = { east.nodes = ["n1"], west.nodes = ["n2", "n3"] }
END
weft lab up -f lab.toml
weft nodes --node n2 | grep '^n3 '
if weft lab add-node || weft lab add-node --cluster north; then exit 1; fi
weft lab add-node --cluster east
weft nodes --node n4 | grep '^n1 '
"#;
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let output = follow(script, dir.path(), &dir.path().join("labs"));
    assert_eq!(output.matches("clusters: east, west").count(), 2, "{output}");
}

#[test]
fn a_node_without_nft_reports_that_it_cannot_close_its_ports_to_the_link() {
    let lab = linked(LabConfig::new("no-nft"), &["n1"], &["n2"]);
    wait_for_problem(&lab, "n1", "nft");
    lab.finish();
}

#[test]
fn the_status_names_an_export_whose_endpoints_are_all_hosts() {
    let lab = linked(LabConfig::new("host-export"), &["n1"], &["n2"]);
    let endpoints = "{apiVersion: v1, kind: Endpoints, metadata: {name: ledger, namespace: lab}, \
                     subsets: [{addresses: [{ip: 192.168.77.2}], ports: [{port: 80}]}]}";
    apply(&lab, "n2", &(exported("ledger", "ports: [{port: 80}]") + endpoints));
    wait_for_problem(&lab, "n2", "the export lab/ledger is empty");
    lab.finish();
}
