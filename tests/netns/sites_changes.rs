//! Nodes behind NAT whose networks change.
//!
//! # Limits
//!
//! - A node's own new public address is external for the few seconds that its test takes.
//! - A node that returns to its seed's LAN keeps its last public address until a node at another site sees the new
//!   one. If it had taken that address, pods do not reach the machine there, which `weft status` reports.
//! - After a move to a network with the same private range, pods reach the machines at the addresses of their
//!   former neighbors only after 30 s, so that nothing leaves unencrypted meanwhile.
//! - A node that boots without any network attaches no pods until it has an address, because only gossip confirms
//!   its subnet.

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use lab::{Family, Lab, LabConfig, Namespace, Nat};

use crate::common::place::pod;
use crate::common::service::{address, serve, serve_in, tcp};
use crate::common::sites::{path, wait_for_path};
use crate::common::{
    IP, NFT, PING, daemon, eventually, nft, require_labs, require_programs, run,
    wait_until_healthy, within,
};
use crate::sites::{PATIENCE, cluster, connect};

/// Replaces a node's address by one on a second interface on its link.
fn plug_into_wifi(lab: &Lab, node: &str, address: &str, router: &str) {
    let host = lab.namespace(node).unwrap();
    run(&host, "ip link add wlan0 up type bridge");
    run(&host, "ip address flush dev eth0");
    run(&host, "ip link set eth0 master wlan0");
    run(&host, &format!("ip address add {address}/24 dev wlan0"));
    run(&host, &format!("ip route add default via {router}"));
}

/// Does that to a node that may roam, and waits for it to follow.
fn move_to_wifi(lab: &Lab, node: &str, address: &str, router: &str) {
    let pin = lab.config_file(node).with_file_name("state").join("underlay.json");
    let range = if router == "192.168.1.1" { "/0" } else { "/24" };
    eventually("the pin has a range", || {
        fs::read_to_string(&pin).is_ok_and(|text| text.contains(range))
    });

    plug_into_wifi(lab, node, address, router);

    let expected = address.parse::<IpAddr>().ok();
    eventually("the node moves", || {
        lab.admin(node).unwrap().status().unwrap().underlay == expected
    });
}

#[test(costly)]
fn a_node_follows_its_route_to_another_interface() {
    require_labs();
    require_programs(&[IP, NFT]);
    let config = LabConfig { nodes: 3, ..LabConfig::new("wifi") };
    let mut lab = cluster(config, &[("home", Nat::Masquerade, &["n3"])]);
    let daemons = ["n2", "n3"].map(|node| daemon::restart_with_automatic_underlay(&mut lab, node));
    let mut connections = ["n2", "n3"].map(|node| connect(&lab, node, "n1"));

    move_to_wifi(&lab, "n2", "192.168.77.52", "192.168.77.254");
    connections[0].many(10).unwrap();

    move_to_wifi(&lab, "n3", "192.168.1.20", "192.168.1.1");
    wait_for_path(&lab, "n3", "n1", "direct");
    connections[1].many(10).unwrap();

    daemons.into_iter().for_each(daemon::stop);
    lab.finish();
}

#[test(costly)]
fn a_node_stays_on_one_uplink_of_a_multipath_route() {
    require_labs();
    require_programs(&[IP, NFT, PING]);
    let config = LabConfig { nodes: 2, ..LabConfig::new("uplinks") };
    let mut lab = cluster(config, &[("home", Nat::Masquerade, &["n2"])]);
    let running = daemon::restart_with_automatic_underlay(&mut lab, "n2");
    connect(&lab, "n2", "n1").many(10).unwrap();

    let host = lab.namespace("n2").unwrap();
    run(&host, "ip link add second up link eth0 type macvlan");
    run(&host, "ip address add 192.168.1.20/32 dev second");
    host.run(|| fs::write("/proc/sys/net/ipv4/fib_multipath_hash_policy", "1")).unwrap().unwrap();
    run(
        &host,
        "ip route replace default nexthop via 192.168.1.1 dev eth0 nexthop via 192.168.1.1 dev second onlink",
    );

    // The route is looked up every second.
    let server = pod(&lab, "n1-p1").addresses[0];
    run(&pod(&lab, "n2-p1").namespace, &format!("ping -c 100 -i 0.2 -w 60 {server}"));
    let log = fs::read_to_string(daemon::log(&lab, "n2")).unwrap();
    assert!(!log.contains("underlay-changed"), "{log}");

    daemon::stop(running);
    lab.finish();
}

#[test]
fn a_node_without_its_seed_is_not_advised_to_give_up_its_alias() {
    require_labs();
    require_programs(&[NFT]);
    let config = LabConfig { nodes: 2, ..LabConfig::new("alone") };
    let mut lab = cluster(config, &[("home", Nat::Masquerade, &["n2"])]);

    lab.kill("n1").unwrap();
    let problem = within(PATIENCE, || {
        let problems = lab.admin("n2").unwrap().status().unwrap().problems;
        let mut texts = problems.into_iter().map(|problem| problem.text);
        texts.find(|text| text.contains("no other node answers")).ok_or("no such problem")
    });
    assert!(!problem.contains("[advertise]"), "{problem}");
    lab.finish();
}

#[test(costly)]
fn a_node_that_has_joined_in_its_seeds_lan_can_leave_it() {
    require_labs();
    require_programs(&[IP, NFT]);
    let mut lab = cluster(LabConfig { nodes: 2, ..LabConfig::new("leaves-home") }, &[]);
    let fixed = format!("address = \"{}\"", lab.state().node("n2").unwrap().underlay);
    let with_public_seed = |text: String| {
        text.replace(&fixed, "address = \"auto\"")
            .replace("seeds = [", "seeds = [\"203.0.113.9\", ")
    };
    lab.stop("n2").unwrap();
    let running = daemon::start(&lab, "n2", &[], with_public_seed);
    daemon::wait_until_ready(&lab, "n2");
    let mut connection = connect(&lab, "n2", "n1");

    run(&lab.namespace("n1").unwrap(), "ip address add 192.168.1.1/24 dev eth0");
    move_to_wifi(&lab, "n2", "192.168.1.20", "192.168.1.1");
    connection.many(10).unwrap();

    daemon::stop(running);
    lab.finish();
}

#[test(costly)]
fn a_node_with_a_public_address_leaves_an_interface_that_stays_down() {
    require_labs();
    require_programs(&[IP, NFT]);
    let mut lab = cluster(LabConfig { nodes: 2, ..LabConfig::new("goes-home") }, &[]);
    let [server, laptop] = ["n1", "n2"].map(|node| lab.namespace(node).unwrap());
    lab.stop("n2").unwrap();
    run(&laptop, "ip address flush dev eth0");
    run(&laptop, "ip address add 198.51.100.9/24 dev eth0");
    run(&laptop, "ip route add default via 198.51.100.1");
    for router in ["198.51.100.1", "192.168.1.1"] {
        run(&server, &format!("ip address add {router}/24 dev eth0"));
    }

    let fixed = format!("address = \"{}\"", lab.state().node("n2").unwrap().underlay);
    let with_public_seed = |text: String| {
        text.replace(&fixed, "address = \"auto\"")
            .replace("seeds = [", "seeds = [\"203.0.113.9\", ")
    };
    let running = daemon::start(&lab, "n2", &[], with_public_seed);
    daemon::wait_until_ready(&lab, "n2");
    let mut connection = connect(&lab, "n2", "n1");
    let pin = lab.config_file("n2").with_file_name("state").join("underlay.json");
    eventually("the node is pinned", || pin.exists());

    plug_into_wifi(&lab, "n2", "192.168.1.20", "192.168.1.1");
    within(PATIENCE, || {
        let underlay = lab.admin("n2").unwrap().status().unwrap().underlay;
        let has_moved = underlay == Some([192, 168, 1, 20].into());
        has_moved.then_some(()).ok_or_else(|| format!("the underlay is {underlay:?}"))
    });
    connection.many(10).unwrap();

    daemon::stop(running);
    lab.finish();
}

#[test(costly)]
fn a_node_leaves_a_vpn_into_which_it_has_roamed() {
    require_labs();
    require_programs(&[IP, NFT]);
    let config = LabConfig { nodes: 2, ..LabConfig::new("passing-vpn") };
    let mut lab = cluster(config, &[("home", Nat::Masquerade, &["n2"])]);
    let running = daemon::restart_with_automatic_underlay(&mut lab, "n2");
    let mut connection = connect(&lab, "n2", "n1");
    let pin = lab.config_file("n2").with_file_name("state").join("underlay.json");
    let wait_for_pin = |part: &str| {
        eventually(&format!("the pin has {part}"), || {
            fs::read_to_string(&pin).is_ok_and(|text| text.contains(part))
        });
    };
    wait_for_pin("/0");

    let laptop = lab.namespace("n2").unwrap();
    run(&laptop, "ip link add vpn0 up type vxlan id 9 dstport 4000");
    run(&laptop, "ip address add 10.8.0.2/24 dev vpn0");
    run(&laptop, "ip route add 128.0.0.0/1 dev vpn0");
    wait_for_pin("vpn0");

    run(&laptop, "ip link delete vpn0");
    wait_for_pin("eth0");
    connection.many(10).unwrap();

    daemon::stop(running);
    lab.finish();
}

#[test(costly)]
fn pods_reach_a_node_on_a_shared_network_that_no_path_uses() {
    require_labs();
    require_programs(&[IP, NFT]);
    let sites: [(_, _, &[_]); 2] =
        [("home", Nat::Masquerade, &["n2"]), ("vpn", Nat::Masquerade, &["n3"])];
    let lab = cluster(LabConfig { nodes: 3, ..LabConfig::new("unused-lan") }, &sites);
    let [n2, n3] = ["n2", "n3"].map(|node| lab.namespace(node).unwrap());

    // The network is too narrow for a path.
    let peer = n3.path().display();
    run(&n2, &format!("ip link add lan0 up mtu 1280 type veth peer lan0 mtu 1280 netns {peer}"));
    run(&n3, "ip link set lan0 up");
    run(&n2, "ip address add 172.16.2.2/24 dev lan0");
    run(&n3, "ip address add 172.16.2.3/24 dev lan0");
    serve(&lab, "n2", 8443);

    let client = pod(&lab, "n3-p1");
    eventually("the pod reaches it through the tunnel", || {
        let reply = tcp(&client.namespace, ([172, 16, 2, 2], 8443).into());
        reply.is_ok_and(|reply| client.addresses.contains(&reply.seen))
    });
    lab.finish();
}

#[test]
fn a_socket_that_is_bound_to_a_private_address_reaches_the_pods_of_other_sites() {
    require_labs();
    require_programs(&[NFT, PING]);
    let config = LabConfig { nodes: 2, ..LabConfig::new("bound") };
    let lab = cluster(config, &[("home", Nat::Masquerade, &["n2"])]);
    connect(&lab, "n2", "n1").many(1).unwrap();

    let server = address(&pod(&lab, "n1-p1").addresses, true);
    run(&lab.namespace("n2").unwrap(), &format!("ping -c1 -w20 -I 192.168.1.10 {server}"));
    lab.finish();
}

#[test(costly)]
fn a_node_leaves_its_deprecated_ipv6_prefix() {
    require_labs();
    require_programs(&[IP, NFT]);
    let config = LabConfig { nodes: 2, underlay: Family::V6, ..LabConfig::new("prefix") };
    let mut lab = cluster(config, &[]);
    let running = daemon::restart_with_automatic_underlay(&mut lab, "n2");
    connect(&lab, "n2", "n1").many(10).unwrap();

    let [seed, host] = ["n1", "n2"].map(|node| lab.namespace(node).unwrap());
    run(&seed, "ip route add fd00:78::/64 dev eth0");
    run(&host, "ip address add fd00:78::2/64 dev eth0 nodad");
    run(&host, "ip address change fd00:77::2/64 dev eth0 nodad valid_lft 7200 preferred_lft 0");
    eventually("the node moves", || {
        lab.admin("n2").unwrap().status().unwrap().underlay == "fd00:78::2".parse().ok()
    });
    connect(&lab, "n2", "n1").many(10).unwrap();

    daemon::stop(running);
    lab.finish();
}

#[test(costly)]
fn a_relay_replaces_a_direct_path_that_drops_the_encrypted_traffic() {
    // These are WireGuard's message types.
    check_replaced_path("filtered", "meta l4proto udp @th,64,8 { 1, 2, 4 }", PATIENCE);
}

#[test(costly)]
fn a_relay_replaces_a_direct_path_that_loses_half_of_the_encrypted_traffic() {
    check_replaced_path(
        "lossy-path",
        "meta l4proto udp @th,64,8 4 numgen random mod 2 0",
        3 * PATIENCE,
    );
}

/// Drops the `matches` in one direction of a direct path.
fn check_replaced_path(name: &str, matches: &str, patience: Duration) {
    require_labs();
    require_programs(&[NFT]);
    let sites: [(_, _, &[_]); 2] =
        [("one", Nat::Masquerade, &["n2"]), ("two", Nat::Masquerade, &["n3"])];
    let lab = cluster(LabConfig { nodes: 3, ..LabConfig::new(name) }, &sites);
    wait_for_path(&lab, "n2", "n3", "direct");
    let mut connection = connect(&lab, "n2", "n3");

    let filter = format!(
        "table ip filter {{ chain c {{ type filter hook forward priority 0; \
         ip daddr 192.168.77.202 {matches} drop; }}; }}"
    );
    nft(&lab.namespace("one").unwrap(), &filter);
    within(patience, || match path(&lab, "n2", "n3") {
        Some(found) if found.kind() == "relayed" => Ok(()),
        found => Err(format!("{found:?}")),
    });
    connection.many(10).unwrap();
    lab.finish();
}

/// Waits until n2 and n3 have stored each other's address in their LAN.
fn wait_for_neighbors(lab: &Lab) {
    for (node, neighbor) in [("n2", "192.168.1.11"), ("n3", "192.168.1.10")] {
        wait_for_neighbor(lab, node, neighbor);
    }
}

fn wait_for_neighbor(lab: &Lab, node: &str, neighbor: &str) {
    let memory = lab.config_file(node).with_file_name("state").join("sites.json");
    eventually("the neighbor is stored", || {
        fs::read_to_string(&memory).unwrap().contains(neighbor)
    });
}

#[test(costly)]
fn a_node_that_was_offline_finds_its_neighbor_without_their_seed() {
    require_labs();
    require_programs(&[IP, NFT]);
    let config = LabConfig { nodes: 3, ..LabConfig::new("comes-home") };
    let mut lab = cluster(config, &[("home", Nat::Masquerade, &["n2", "n3"])]);
    let running = daemon::restart_with_automatic_underlay(&mut lab, "n3");
    wait_for_path(&lab, "n3", "n2", "local");
    wait_for_neighbors(&lab);

    let laptop = lab.namespace("n3").unwrap();
    run(&laptop, "ip -4 address flush dev eth0");
    lab.kill("n1").unwrap();
    within(PATIENCE, || match lab.admin("n3").unwrap().sites().unwrap().paths {
        paths if paths.values().all(|path| path.kind() == "none") => Ok(()),
        paths => Err(format!("n3 still has paths: {paths:?}")),
    });

    run(&laptop, "ip address add 192.168.1.30/24 dev eth0");
    run(&laptop, "ip route add default via 192.168.1.1");
    connect(&lab, "n3", "n2").many(10).unwrap();

    daemon::stop(running);
    lab.finish();
}

#[test(costly)]
fn neighbors_keep_their_second_network_when_it_becomes_the_underlay() {
    require_labs();
    require_programs(&[IP, NFT]);
    let config = LabConfig { nodes: 3, ..LabConfig::new("last-network") };
    let mut lab = cluster(config, &[("home", Nat::Masquerade, &["n2", "n3"])]);
    let running = ["n2", "n3"].map(|node| daemon::restart_with_automatic_underlay(&mut lab, node));

    // This stands for the unique local addresses that outlast a provider's IPv6 prefix.
    for number in [2, 3] {
        let host = lab.namespace(&format!("n{number}")).unwrap();
        run(&host, &format!("ip address add 172.30.0.{number}/24 dev eth0"));
    }
    for (node, neighbor) in [("n2", "172.30.0.3"), ("n3", "172.30.0.2")] {
        wait_for_neighbor(&lab, node, neighbor);
    }

    for (node, address) in [("n2", "192.168.1.10"), ("n3", "192.168.1.11")] {
        run(&lab.namespace(node).unwrap(), &format!("ip address delete {address}/24 dev eth0"));
    }
    eventually("the node moves", || {
        lab.admin("n2").unwrap().status().unwrap().underlay == "172.30.0.2".parse().ok()
    });
    connect(&lab, "n2", "n3").many(10).unwrap();

    running.into_iter().for_each(daemon::stop);
    lab.finish();
}

#[test(costly)]
fn neighbors_meet_after_a_power_cut_without_their_seed() {
    require_labs();
    require_programs(&[NFT]);
    let config = LabConfig { nodes: 3, ..LabConfig::new("power-cut") };
    let mut lab = cluster(config, &[("home", Nat::Masquerade, &["n2", "n3"])]);
    wait_for_neighbors(&lab);

    for node in ["n1", "n2", "n3"] {
        lab.kill(node).unwrap();
    }
    for node in ["n2", "n3"] {
        lab.launch(node).unwrap();
    }
    connect(&lab, "n2", "n3").many(10).unwrap();
    wait_for_path(&lab, "n2", "n3", "local");
    lab.finish();
}

#[test(costly)]
fn a_clone_behind_nat_names_the_cause_and_leaves_the_original_connected() {
    require_labs();
    require_programs(&[NFT]);
    let sites: [(_, _, &[_]); 2] =
        [("one", Nat::Masquerade, &["n2"]), ("two", Nat::Masquerade, &["n3"])];
    let mut lab = cluster(LabConfig { nodes: 2, ..LabConfig::new("nat-clone") }, &sites);
    let mut connection = connect(&lab, "n2", "n1");

    let clone = lab.add_idle_node().unwrap();
    let [from, to] = ["n2", &clone].map(|node| lab.config_file(node).with_file_name("state"));
    fs::create_dir_all(&to).unwrap();
    for name in ["node-id", "gossip.json", "sites.json"] {
        fs::copy(from.join(name), to.join(name)).unwrap();
    }
    lab.launch(&clone).unwrap();

    within(PATIENCE, || {
        let status = format!("{:?}", lab.admin(&clone).unwrap().status());
        status.contains("If this machine is a clone").then_some(()).ok_or(status)
    });
    connection.many(10).unwrap();
    lab.finish();
}

/// Moves `guest` to 192.168.122.10, behind `host`. This is libvirt's default network.
fn connect_guest(host: &Namespace, guest: &Namespace) {
    run(guest, "ip link delete eth0");
    run(
        host,
        &format!("ip link add virbr0 up type veth peer name eth0 netns {}", guest.path().display()),
    );
    run(host, "ip address add 192.168.122.1/24 dev virbr0");
    run(guest, "ip address add 192.168.122.10/24 dev eth0");
    run(guest, "ip link set eth0 up");
    run(guest, "ip route add default via 192.168.122.1");
    host.run(|| fs::write("/proc/sys/net/ipv4/ip_forward", "1")).unwrap().unwrap();
    nft(
        host,
        "table ip libvirt { chain c { type nat hook postrouting priority srcnat; \
                ip saddr 192.168.122.0/24 ip daddr != 192.168.122.0/24 masquerade; }; }",
    );
}

#[test(costly)]
fn a_node_is_the_nat_router_of_its_own_guest() {
    require_labs();
    require_programs(&[IP, NFT]);
    let mut lab = cluster(LabConfig { nodes: 1, ..LabConfig::new("own-guest") }, &[]);
    lab.add_idle_node().unwrap();
    let name = lab.add_idle_node().unwrap();
    let host = lab.namespace("n2").unwrap();
    let guest = lab.namespace(&name).unwrap();

    connect_guest(&host, &guest);

    // The first start writes the configuration, whose address the guest no longer has.
    lab.launch(&name).unwrap();
    lab.kill(&name).unwrap();

    // The guest comes first, and takes the host's ports while nothing uses them.
    let running =
        daemon::start(&lab, &name, &[], |text| text.replace("192.168.77.3", "192.168.122.10"));
    daemon::wait_until_ready(&lab, &name);
    lab.start("n2").unwrap();
    for node in ["n2", &name] {
        let pod = lab.add_pod(node).unwrap();
        serve(&lab, &pod, 80);
    }

    for (from, to) in [("n1", "n3"), ("n2", "n3"), ("n1", "n2")] {
        connect(&lab, from, to).many(10).unwrap();
    }
    wait_until_healthy(&lab, PATIENCE);

    let entries =
        host.run(|| fs::read_to_string("/proc/thread-self/net/nf_conntrack")).unwrap().unwrap();
    let of_guest = "src=192.168.122.10 dst=192.168.77.1 sport=4789 dport=4789";
    let entry = entries.lines().find(|line| line.contains(of_guest)).unwrap();
    assert!(!entry.contains("dst=192.168.77.2 sport=4789 dport=4789"), "{entry}");
    daemon::stop(running);
    lab.finish();
}

#[test]
fn the_guest_of_the_only_server_does_not_capture_a_machine_at_another_site() {
    require_labs();
    require_programs(&[IP, NFT]);
    let sites: [(_, _, &[_]); 1] = [("home", Nat::Masquerade, &["n2"])];
    let mut lab = cluster(LabConfig { nodes: 0, ..LabConfig::new("seeds-guest") }, &sites);
    let nodes = [(); 3].map(|()| lab.add_idle_node().unwrap());
    let [server, guest, home] = ["n1", "n3", "home"].map(|name| lab.namespace(name).unwrap());

    connect_guest(&server, &guest);
    run(&server, "ip address add 198.51.100.1/32 dev eth0");
    run(&home, "ip route add 198.51.100.1 via 192.168.77.1");
    run(&home, "ip address add 192.168.122.10/32 dev lo");
    serve_in(&home, "storage", 80);

    // The first start writes the configuration.
    let running = nodes.map(|node| {
        lab.launch(&node).unwrap();
        lab.kill(&node).unwrap();
        daemon::start(&lab, &node, &[], |text| {
            text.replace("192.168.77.1", "198.51.100.1").replace("192.168.77.3", "192.168.122.10")
        })
    });
    for node in ["n2", "n3"] {
        daemon::wait_until_ready(&lab, node);
        let pod = lab.add_pod(node).unwrap();
        serve(&lab, &pod, 80);
    }
    connect(&lab, "n2", "n3");

    let client = pod(&lab, "n2-p1").namespace;
    let answer = within(PATIENCE, || tcp(&client, ([192, 168, 122, 10], 80).into()));
    assert_eq!(answer.server, "storage");
    connect(&lab, "n3", "n2").many(10).unwrap();

    running.into_iter().for_each(daemon::stop);
    lab.finish();
}

#[test]
fn a_server_can_be_joined_at_a_floating_address() {
    require_labs();
    require_programs(&[IP, NFT]);
    let mut lab = cluster(LabConfig { nodes: 1, ..LabConfig::new("floating") }, &[]);
    let name = lab.add_idle_node().unwrap();
    run(&lab.namespace("n1").unwrap(), "ip address add 198.51.100.9/24 dev eth0");

    // The first start writes the configuration. The node then has no way to the server's first address.
    let client = lab.namespace(&name).unwrap();
    run(&client, "ip address flush dev eth0");
    run(&client, "ip address add 198.51.100.2/24 dev eth0");
    lab.launch(&name).unwrap();
    lab.kill(&name).unwrap();
    let running = daemon::start(&lab, &name, &[], |text| {
        text.replace("192.168.77.1", "198.51.100.9").replace("192.168.77.2", "198.51.100.2")
    });
    daemon::wait_until_ready(&lab, &name);
    let pod = lab.add_pod(&name).unwrap();
    serve(&lab, &pod, 80);

    wait_for_path(&lab, &name, "n1", "direct");
    for (from, to) in [("n1", "n2"), ("n2", "n1")] {
        connect(&lab, from, to).many(10).unwrap();
    }
    wait_until_healthy(&lab, PATIENCE);
    daemon::stop(running);
    lab.finish();
}

/// Until the node moves, its next address is a floating one, which conntrack leads to the former.
#[test(costly)]
fn a_server_moves_to_an_address_that_its_peers_already_use() {
    require_labs();
    require_programs(&[IP, NFT]);
    let mut lab = cluster(LabConfig { nodes: 1, ..LabConfig::new("renumber") }, &[]);
    let moving = daemon::restart_with_automatic_underlay(&mut lab, "n1");
    let server = lab.namespace("n1").unwrap();
    let promote = || fs::write("/proc/sys/net/ipv4/conf/eth0/promote_secondaries", "1");
    server.run(promote).unwrap().unwrap();
    run(&server, "ip address add 192.168.77.9/24 dev eth0");
    run(&server, "ip route add 198.51.100.2 dev eth0");

    let name = lab.add_idle_node().unwrap();
    let client = lab.namespace(&name).unwrap();
    run(&client, "ip address flush dev eth0");
    run(&client, "ip address add 198.51.100.2/24 dev eth0");
    run(&client, "ip route add 192.168.77.9 dev eth0");
    // A NAT router would also admit only replies.
    nft(
        &client,
        "table ip router {
            chain in { type filter hook input priority 0; iif eth0 udp sport != { 4789, 7946 } drop; }
        }",
    );
    lab.launch(&name).unwrap();
    lab.kill(&name).unwrap();
    let running = daemon::start(&lab, &name, &[], |text| {
        text.replace("192.168.77.1", "192.168.77.9").replace("192.168.77.2", "198.51.100.2")
    });
    daemon::wait_until_ready(&lab, &name);
    wait_for_path(&lab, &name, "n1", "direct");

    run(&server, "ip address delete 192.168.77.1/24 dev eth0");
    eventually("the server moves", || {
        fs::read_to_string(daemon::log(&lab, "n1")).unwrap().contains("underlay-changed")
    });
    let pod = lab.add_pod(&name).unwrap();
    serve(&lab, &pod, 80);
    connect(&lab, "n2", "n1").many(10).unwrap();

    [running, moving].into_iter().for_each(daemon::stop);
    lab.finish();
}
