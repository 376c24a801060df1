//! Docker and Compose on two hosts that are set up as the manual says.

use std::path::Path;

use lab::{LabConfig, sandbox};

use crate::common::manual::{script, shell};
use crate::common::{IP, IPTABLES, Missing, NFT, TestLab, require_labs, require_programs, skip};
use crate::containers::{add_musl_resolver, make_rootfs};

pub(crate) const DUAL_STACK: &str = "--pod-range 10.244.0.0/16 --pod-range fd00:10:244::/56";

/// Returns the commands of `docs/containers.md`: the Compose example, and the rest.
pub(crate) fn examples() -> (String, String) {
    let mut first = script("containers.md");
    let rest = first.split_off(first.find("on n1 weft containers setup podman").unwrap());
    (first, rest)
}

/// Runs a script after `compose/hosts.sh`. `ranges` are flags of `weft init`.
pub(crate) fn on_hosts(name: &str, ranges: &str, script: &str) {
    require_labs();
    require_programs(&[
        IP,
        IPTABLES,
        NFT,
        ("busybox", "busybox-static"),
        ("curl", "curl"),
        ("dig", "bind9-dnsutils"),
        ("dnsmasq", "dnsmasq-base"),
        ("dockerd", "docker.io"),
        ("nsenter", "util-linux"),
        ("pgrep", "procps"),
        ("pkill", "procps"),
        ("python3", "python3"),
        ("socat", "socat"),
        ("ss", "iproute2"),
    ]);
    if !sandbox::is_privileged() {
        skip(Missing::Privilege, "Docker needs root");
    }
    let compose =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("target/tools/compose/bin/docker-compose");
    if script.contains("docker compose") && !compose.exists() {
        skip(Missing::Program, &format!("no {}; `.ci/run interop` installs it", compose.display()));
    }
    let mut lab = TestLab::up(LabConfig { nodes: 0, ..LabConfig::new(name) });
    for _ in 0..3 {
        lab.add_idle_node().unwrap();
    }
    make_rootfs(&lab.dir().join("rootfs"), "page");
    add_musl_resolver(&lab.dir().join("rootfs"));
    let variables = format!("lab={:?} compose={compose:?} ranges={ranges:?}", lab.dir());
    shell(&lab, &format!("{variables}\n{}\n{script}", include_str!("compose/hosts.sh")));
}

#[test]
fn a_stack_spans_two_hosts_through_crashes_and_a_reboot() {
    on_hosts("compose", "", &(examples().0 + include_str!("compose/stack.sh")));
}

#[test]
fn docker_containers_work_beside_bridges_and_policies() {
    on_hosts("docker", DUAL_STACK, include_str!("compose/docker.sh"));
}

#[test]
fn containers_work_with_user_namespaces_and_are_named_when_their_range_is_gone() {
    on_hosts("settings", "", include_str!("compose/settings.sh"));
}

#[test]
fn each_network_has_its_own_addresses() {
    on_hosts("addresses", "", include_str!("compose/addresses.sh"));
}

#[test]
fn an_added_address_has_its_own_sockets_and_rules() {
    on_hosts("added", DUAL_STACK, include_str!("compose/added.sh"));
}

#[test]
fn sockets_see_what_they_see_on_a_bridge() {
    on_hosts("bridge", "", include_str!("compose/bridge.sh"));
}

#[test]
fn a_subnet_behaves_like_that_of_a_bridge() {
    on_hosts("subnet", "", include_str!("compose/subnet.sh"));
}

#[test]
fn peers_and_bound_programs_have_the_sources_that_a_bridge_gives() {
    on_hosts("sources", "", include_str!("compose/sources.sh"));
}

#[test]
fn rules_that_miss_the_tunnel_are_reported() {
    on_hosts("tunnelled", "", include_str!("compose/tunnelled.sh"));
}

#[test]
fn a_new_member_is_never_seen_at_its_pod_address() {
    on_hosts("arrivals", "", include_str!("compose/arrivals.sh"));
}

#[test]
fn a_network_has_the_families_that_it_enables() {
    on_hosts("families", DUAL_STACK, include_str!("compose/families.sh"));
}

#[test]
fn a_host_redirects_and_routes_as_with_a_bridge() {
    on_hosts("router", "", include_str!("compose/router.sh"));
}

#[test]
fn the_rules_in_input_protect_the_same_ports_as_on_a_bridge() {
    on_hosts("firewall", DUAL_STACK, include_str!("compose/firewall.sh"));
}

#[test]
fn a_container_can_be_the_gateway_of_another() {
    on_hosts("next-hops", "", include_str!("compose/next_hops.sh"));
}

#[test]
fn a_later_network_can_have_the_default_route() {
    on_hosts("routes", DUAL_STACK, include_str!("compose/routes.sh"));
}

#[test]
fn pods_start_whose_namespaces_only_the_host_has_mounted() {
    on_hosts("hidden", "", include_str!("compose/hidden.sh"));
}

#[test]
fn the_setup_waits_for_a_new_node() {
    on_hosts("setup", "--encrypt", include_str!("compose/setup.sh"));
}

#[test]
fn a_container_keeps_its_address_and_a_network_its_options() {
    on_hosts("continuity", "", include_str!("compose/continuity.sh"));
}

#[test]
fn containers_are_endpoints_as_their_manifests_say() {
    let ranges = format!("{DUAL_STACK} --service-range 10.96.0.0/12 --service-range fd00:96::/112");
    on_hosts("endpoints", &ranges, include_str!("compose/endpoints.sh"));
}

#[test]
fn a_rebooted_host_knows_the_containers_of_one_without_a_daemon() {
    on_hosts("unattended", "", include_str!("compose/unattended.sh"));
}

#[test]
fn the_relays_of_several_networks_do_not_compete() {
    on_hosts("relays", "", include_str!("compose/relays.sh"));
}

#[test]
fn external_names_resolve_under_an_egress_policy() {
    on_hosts("egress-names", "", include_str!("compose/egress_names.sh"));
}

#[test]
fn a_repeated_init_changes_the_underlay() {
    on_hosts("underlay", "", include_str!("compose/underlay.sh"));
}

#[test]
fn hosts_and_their_networks_work_after_a_change_of_name_or_range() {
    on_hosts("corrected", DUAL_STACK, include_str!("compose/corrected.sh"));
}

#[test]
fn the_containers_of_an_unreachable_host_keep_their_names() {
    on_hosts("outage", "--encrypt", include_str!("compose/outage.sh"));
}

#[test]
fn containers_keep_running_through_a_rollback() {
    let Some(released) = std::env::var_os("WEFT_RELEASED") else {
        skip(Missing::Program, "no binary of a release; `.ci/run upgrade` builds it");
    };
    let released = std::fs::canonicalize(released).unwrap();
    on_hosts(
        "rollback",
        "",
        &format!("released={released:?}\n{}", include_str!("compose/rollback.sh")),
    );
}
