//! Lost gateways, lost clusters and restarts. The benchmark `links` measures how long they take.

use std::fs;
use std::time::Duration;

use lab::{Cluster, LabConfig};

use super::{DIG, PATIENCE, WEB, linked, resolve, server, wait_for_endpoints};
use crate::common::links::{apply, clusters_lab, exported, link, link_status, wait_for_link};
use crate::common::service::{Connection, silent, tcp};
use crate::common::{
    IP, NFT, daemon, eventually, nft, require_labs, require_programs, run, wait_for_problem,
    wait_until_healthy, within,
};

#[test(costly)]
fn connections_survive_the_loss_of_either_gateway_in_either_cluster() {
    require_programs(&[DIG, NFT]);
    let (east, west) = (["n1", "n2", "n3"], ["n4", "n5", "n6"]);
    let mut lab = linked(LabConfig::new("gateways"), &east, &west);
    let web = "selector: {lab/pod: n6-p1}, ports: [{port: 80}]";
    apply(&lab, "n4", &exported("web", web));
    wait_for_endpoints(&lab, "n3", "web", &[("west", 1)]);
    let ends = [
        ("n3-p1", resolve(&lab, "n3-p1", "web")),
        ("n3-p1", server(&lab, "n3", "west", "n6-p1")),
        ("n6-p1", server(&lab, "n6", "east", "n3-p1")),
    ];
    let mut connections = ends.map(|(from, to)| {
        let client = lab.namespace(from).unwrap();
        within(PATIENCE, || Connection::open_within(&client, to, PATIENCE))
    });
    let mut check = || connections.iter_mut().for_each(|connection| connection.many(3).unwrap());
    for (killed, cut) in [("n1", "n4"), ("n5", "n2")] {
        lab.kill(killed).unwrap();
        check();
        lab.cut(cut).unwrap();
        check();
        wait_for_problem(&lab, "n3", "the link to west lacks a gateway");
        lab.start(killed).unwrap();
        lab.heal(cut).unwrap();
        wait_for_link(&lab, &east, "west");
        wait_for_link(&lab, &west, "east");
        check();
    }
    wait_until_healthy(&lab, PATIENCE);
    lab.finish();
}

#[test(costly)]
fn a_restart_or_an_outage_resets_and_refuses_no_connection() {
    require_programs(&[DIG, NFT]);
    let mut lab = linked(LabConfig::new("outage"), &["n1"], &["n2"]);
    apply(&lab, "n1", &exported("web", WEB));
    apply(&lab, "n2", &[exported("web", WEB), exported("db", WEB)].concat());
    wait_for_endpoints(&lab, "n1", "web", &[("east", 1), ("west", 1)]);
    let [web, db] = ["web", "db"].map(|name| resolve(&lab, "n1-p1", name));
    let client = lab.namespace("n1-p1").unwrap();
    let mut connection = within(PATIENCE, || Connection::open_within(&client, db, PATIENCE));

    // The next daemon has the imports before the other cluster has answered.
    lab.stop("n1").unwrap();
    lab.cut("n2").unwrap();
    lab.start("n1").unwrap();
    wait_for_endpoints(&lab, "n1", "db", &[("west", 1)]);
    lab.heal("n2").unwrap();
    connection.again().unwrap();
    assert_eq!(resolve(&lab, "n1-p1", "db"), db);

    // The only gateway of the other cluster restarts, and takes longer than the link's patience.
    lab.stop("n2").unwrap();
    wait_for_endpoints(&lab, "n1", "web", &[("east", 1), ("west", 0)]);
    wait_for_problem(&lab, "n1", "the link to west is down");
    (0..20).for_each(|_| assert_eq!(tcp(&client, web).unwrap().server, "n1-p1"));
    let attempt = Connection::open_within(&client, db, Duration::from_secs(1));
    silent("the import of the absent cluster", &attempt.map(|connection| connection.first));
    lab.start("n2").unwrap();
    connection.again().unwrap();
    assert_eq!(Connection::open_within(&client, db, PATIENCE).unwrap().first.server, "n2-p1");
    wait_until_healthy(&lab, PATIENCE);
    lab.finish();
}

#[test(costly)]
fn damaged_catalogs_are_fetched_again_and_damaged_records_stop_the_daemon() {
    require_programs(&[NFT]);
    let mut lab = linked(LabConfig::new("damaged"), &["n1"], &["n2"]);
    apply(&lab, "n2", &exported("web", WEB));
    wait_for_endpoints(&lab, "n1", "web", &[("west", 1)]);
    lab.stop("n1").unwrap();
    let state = lab.config_file("n1").with_file_name("state");
    let records = fs::read(state.join("links.json")).unwrap();
    for name in ["links.json", "link-catalogs.json"] {
        fs::write(state.join(name), &records[..records.len() / 2]).unwrap();
    }
    assert!(!daemon::start(&lab, "n1", &[], |text| text).wait().unwrap().success());
    assert_eq!(fs::read(state.join("links.json")).unwrap(), records[..records.len() / 2]);

    fs::write(state.join("links.json"), records).unwrap();
    lab.start("n1").unwrap();
    wait_for_endpoints(&lab, "n1", "web", &[("west", 1)]);
    wait_until_healthy(&lab, PATIENCE);
    lab.finish();
}

#[test(costly)]
fn of_two_gateways_that_have_lost_each_other_the_one_with_the_endpoints_is_used() {
    require_programs(&[DIG, NFT]);
    let lab = linked(LabConfig::new("split"), &["n1", "n2"], &["n3"]);
    apply(&lab, "n1", &exported("web", "selector: {lab/pod: n2-p1}, ports: [{port: 80}]"));
    let (client, web) = (lab.namespace("n3-p1").unwrap(), resolve(&lab, "n3-p1", "web"));
    within(PATIENCE, || tcp(&client, web));
    let cut = "table inet cut { chain c { type filter hook input priority 0; ip saddr 192.168.77.2 drop; }; }";
    nft(&lab.namespace("n1").unwrap(), cut);
    wait_for_endpoints(&lab, "n1", "web", &[("east", 0)]);
    eventually("west uses n2", || {
        link_status(&lab, "n3", "east").unwrap().gateways[0].via == "192.168.77.2:4787".parse().ok()
    });
    assert_eq!(within(PATIENCE, || tcp(&client, web)).server, "n2-p1");
    lab.finish();
}

#[test(costly)]
fn a_link_outlives_the_removal_of_all_its_first_gateways() {
    require_programs(&[NFT]);
    let mut lab = linked(LabConfig::new("rolling"), &["n1", "n2", "n3"], &["n4"]);
    let only_replies = "table ip nat { chain c { type filter hook input priority 0; udp dport 4787 ct state new drop; }; }";
    nft(&lab.namespace("n4").unwrap(), only_replies);
    let client = lab.namespace("n4-p1").unwrap();
    let to = server(&lab, "n4", "east", "n3-p1");
    let mut connection = within(PATIENCE, || Connection::open_within(&client, to, PATIENCE));

    for node in ["n1", "n2"] {
        lab.stop(node).unwrap();
        let mut removal = daemon::start(&lab, node, &["--uninstall", "--files"], |text| text);
        assert!(removal.wait().unwrap().success());
        connection.many(3).unwrap();

        within(PATIENCE, || {
            let gateways = link_status(&lab, "n3", "west").unwrap().gateways;
            let is_reached =
                gateways.iter().any(|gateway| gateway.node == "n3" && gateway.via.is_some());
            is_reached.then_some(()).ok_or("west has not reached n3")
        });
    }
    lab.finish();
}

#[test]
fn the_status_names_a_gateway_that_has_been_renamed() {
    require_labs();
    let clusters = [("east", Cluster::of(&["n1"])), ("west", Cluster::of(&["n2"]))];
    let mut lab = clusters_lab(LabConfig::new("renamed"), &clusters);
    link(&lab, ("n1", "--name east --gateway n1"), ("n2", "--name west"));

    lab.stop("n1").unwrap();
    let rename = |text: String| text.replace("name = \"n1\"", "name = \"cloud\"");
    let renamed = daemon::start(&lab, "n1", &[], rename);
    daemon::wait_until_ready(&lab, "n1");
    wait_for_problem(&lab, "n1", "no known node has the name n1");

    daemon::stop(renamed);
    lab.finish();
}

#[test(costly)]
fn a_link_follows_the_name_of_a_gateway() {
    require_labs();
    require_programs(&[IP, NFT, ("unshare", "util-linux"), ("mount", "mount")]);
    let clusters = [("east", Cluster::of(&["n1"])), ("west", Cluster::of(&["n2"]))];
    let mut lab = clusters_lab(LabConfig::new("dynamic-dns"), &clusters);
    let hosts = lab.dir().join("names");
    fs::write(&hosts, "192.168.77.101 east.test\n").unwrap();
    let daemons = ["n1", "n2"].map(|node| {
        lab.stop(node).unwrap();
        let daemon = daemon::start_with_hosts(&lab, node, &hosts);
        daemon::wait_until_ready(&lab, node);
        daemon
    });

    // East has a forwarded port, and west admits only replies.
    let [east, west] = ["n1", "n2"].map(|node| lab.namespace(node).unwrap());
    let forward = |last: u8| {
        run(&west, &format!("ip route add 192.168.77.{last} via 192.168.77.1"));
        let rules = format!(
            "table ip router\ndelete table ip router\ntable ip router {{\n\
             chain old {{ type filter hook prerouting priority raw; udp dport 4787 ip daddr != 192.168.77.{last} drop; }}\n\
             chain new {{ type nat hook prerouting priority dstnat; udp dport 4787 dnat to 192.168.77.1; }}\n}}"
        );
        nft(&east, &rules);
    };
    nft(
        &west,
        "table ip nat { chain c { type filter hook input priority 0; udp dport 4787 ip saddr 192.168.77.1 drop; }; }",
    );
    forward(101);
    link(&lab, ("n1", "--name east --gateway n1=East.test"), ("n2", "--name west"));

    forward(102);
    fs::write(&hosts, "192.168.77.102 east.test\n").unwrap();
    within(PATIENCE, || {
        let via = link_status(&lab, "n2", "east").unwrap().gateways[0].via;
        (via == "192.168.77.102:4787".parse().ok()).then_some(()).ok_or_else(|| format!("{via:?}"))
    });
    daemons.into_iter().for_each(daemon::stop);
    lab.finish();
}
