use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::cluster::parse::parse;
use crate::cluster::pool::{Outcome, Pool};
use crate::cluster::{Change, ClusterState, ObjectName, ServiceConfig};

const BOTH: [Authority; 2] = [Authority::Weft, Authority::Kubernetes];

/// Builds a Service from words such as `ns/name pool=a port=81 has=192.0.2.1`.
fn service(words: &str) -> Value {
    let mut words = words.split(' ');
    let id = words.next().unwrap();
    let (namespace, name) = id.split_once('/').unwrap_or(("default", id));
    let mut object = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": namespace},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}
    });
    for (key, value) in words.map(|word| word.split_once('=').unwrap()) {
        let (annotations, spec) = ("metadata", "spec");
        match key {
            "port" => object[spec]["ports"][0]["port"] = value.parse::<u16>().unwrap().into(),
            "class" => object[spec]["loadBalancerClass"] = value.into(),
            "local" => {
                object[spec]["externalTrafficPolicy"] = "Local".into();
                object[spec]["selector"] = json!({"app": value});
            }
            "dual" => {
                object[spec]["ipFamilyPolicy"] = format!("{value}DualStack").into();
                object[spec]["ipFamilies"] = json!(["IPv4", "IPv6"]);
            }
            "has" => {
                let ingress = Vec::from_iter(value.split(',').map(|ip| json!({"ip": ip})));
                object["status"] = json!({"loadBalancer": {"ingress": ingress}});
            }
            _ => {
                let annotation = match key {
                    "pool" => "metallb.io/address-pool",
                    "ips" => "metallb.io/loadBalancerIPs",
                    "key" => "metallb.io/allow-shared-ip",
                    other => other,
                };
                object[annotations]["annotations"][annotation] = value.into();
            }
        }
    }
    object
}

fn state(authority: Authority, pools: Value, services: &[&str]) -> ClusterState {
    let ranges = ["10.96.0.0/12", "fd00:96::/112"].map(|range| range.parse().unwrap()).to_vec();
    let config = ServiceConfig { authority, ranges, ..ServiceConfig::default() };
    let mut state = ClusterState::with_pools(config, &serde_json::from_value(pools).unwrap());
    services.iter().for_each(|words| drop(set(&mut state, words)));
    state
}

fn set(state: &mut ClusterState, words: &str) -> BTreeSet<ObjectName> {
    let manifests = parse(&service(words).to_string());
    assert!(manifests.refused.is_empty(), "{manifests:?}");
    state.apply(manifests.accepted.into_iter().map(|found| Change::Set(found.object))).services
}

/// Checks each Service's addresses, and a part of its problem after a `!`.
#[track_caller]
fn check(authorities: &[Authority], pools: &Value, cases: &[(&str, &str)]) {
    for authority in authorities {
        let state =
            state(*authority, pools.clone(), &Vec::from_iter(cases.iter().map(|case| case.0)));
        for (words, expected) in cases {
            let id = service(words)["metadata"].clone();
            let id =
                ObjectName::new(id["namespace"].as_str().unwrap(), id["name"].as_str().unwrap());
            let grant = state.load_balancer_grants().find(|(service, ..)| service.id == id);
            let (_, addresses, problems) = grant.unwrap_or_else(|| panic!("{id} has no grant"));
            let (wanted, why) = expected.split_once('!').unwrap_or((expected, ""));
            let found = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(",");
            let said =
                Vec::from_iter(problems.iter().map(|it| format!("{}: {}", it.field, it.reason)))
                    .join("; ");
            assert_eq!(found, wanted, "{authority:?} {words}: {said}");
            assert!(
                said.contains(why) && said.is_empty() == why.is_empty(),
                "{authority:?} {words}: {said}"
            );
            let view = state.service(&id.namespace, &id.name).unwrap();
            assert_eq!(*view.problems, *problems);
            assert!(*authority == Authority::Kubernetes || *view.load_balancer_ips == *addresses);
        }
    }
}

#[test]
fn an_edit_never_takes_a_shared_address_from_another_service() {
    let pools = json!({"a": {"addresses": ["192.0.2.1"]}});
    let shared = "has=192.0.2.1 ips=192.0.2.1";
    for (edited, other) in [("a", "b"), ("b", "a")] {
        for edit in ["key=k port=81", "key=other port=80"] {
            let [first, second] = [(edited, 80), (other, 81)]
                .map(|(name, port)| format!("{name} {shared} key=k port={port}"));
            let mut state = state(Authority::Kubernetes, pools.clone(), &[&first, &second]);
            set(&mut state, &format!("{edited} {shared} {edit}"));
            let [loser, keeper] =
                [edited, other].map(|name| state.service("default", name).unwrap());
            assert_eq!(
                (keeper.load_balancer_ips.len(), keeper.problems.len()),
                (1, 0),
                "{edited} {edit}"
            );
            assert!(
                loser.load_balancer_ips.is_empty()
                    && loser.problems[0].reason.contains("already allocated")
            );
        }
    }
}

#[test]
fn pools_are_tried_in_order_until_all_are_full() {
    let pools = json!({
        "b": {"addresses": ["192.0.2.3"]}, "default": {"addresses": ["192.0.2.2"]},
        "team": {"addresses": ["192.0.2.1"], "namespaces": ["team"]},
        "manual": {"addresses": ["192.0.2.4"], "auto_assign": false}
    });
    check(&BOTH, &pools, &[("a", "192.0.2.2")]);
    check(
        &BOTH,
        &pools,
        &[
            ("team/a", "192.0.2.1"),
            ("team/b", "192.0.2.2"),
            ("team/c", "192.0.2.3"),
            ("team/d", "!pool team, default, b is full"),
            ("team/e pool=manual", "192.0.2.4"),
            ("team/f pool=manual", "!pool manual is full"),
        ],
    );
}

#[test]
fn unsuitable_requests_are_refused_with_the_field_and_the_reason() {
    let pools = json!({
        "team": {"addresses": ["192.0.2.1-192.0.2.9"], "namespaces": ["team"]},
        "edge": {"addresses": ["198.51.100.254-198.51.101.0"], "auto_assign": false, "avoid_buggy_ips": true}
    });
    check(
        &BOTH,
        &pools,
        &[
            ("a", "!spec.type: no pool assigns"),
            (
                "b pool=team",
                "![address-pool]: the pool team does not list this Service's namespace",
            ),
            (
                "c ips=192.0.2.1",
                "![loadBalancerIPs]: 192.0.2.1 is in the pool team, which does not list",
            ),
            ("d pool=egde", "!there is no pool \"egde\"; the pools are team, edge"),
            ("e ips=198.51.100.255", "!excluded by avoid_buggy_ips"),
            ("f pool=edge", "198.51.100.254"),
            ("g pool=edge", "!is full"),
            ("h ips=203.0.113.1", "!is not in the pool 192.0.2.1-192.0.2.9, 198.51"),
            ("team/a ips=192.0.2.1 pool=edge", "!but address-pool names \"edge\""),
        ],
    );
    check(&[Authority::Weft], &pools, &[("a has=192.0.2.1", "!which does not list")]);
}

#[test]
fn the_current_annotation_wins_over_the_older_one() {
    let pools = json!({"a": {"addresses": ["192.0.2.1"]}, "b": {"addresses": ["192.0.2.2"]}});
    check(&BOTH, &pools, &[("a metallb.universe.tf/address-pool=b", "192.0.2.2")]);
    check(&BOTH, &pools, &[("a pool=b metallb.universe.tf/address-pool=a", "192.0.2.2")]);
}

#[test]
fn the_default_pool_alone_serves_any_pool_name() {
    check(
        &BOTH,
        &json!({"default": {"addresses": ["192.0.2.1"]}}),
        &[("a pool=other", "192.0.2.1")],
    );
}

#[test]
fn both_families_come_from_one_pool() {
    let pools = json!({
        "a": {"addresses": ["192.0.2.1"]}, "b": {"addresses": ["192.0.2.2", "2001:db8::2"]},
        "c": {"addresses": ["2001:db8:1::/64", "192.0.2.3"], "auto_assign": false}
    });
    check(
        &BOTH,
        &pools,
        &[("a dual=Require", "192.0.2.2,2001:db8::2"), ("b dual=Prefer", "192.0.2.1")],
    );
    check(&BOTH, &pools, &[("a dual=Prefer has=192.0.2.1", "192.0.2.1")]);
    check(&BOTH, &pools, &[("a dual=Require pool=a", "192.0.2.1!no range of this family (IPv6)")]);
    check(&BOTH, &pools, &[("a dual=Require ips=2001:db8:1:0:1::", "192.0.2.3,2001:db8:1:0:1::")]);
    check(
        &[Authority::Kubernetes],
        &pools,
        &[("a dual=Prefer has=192.0.2.2,2001:db8::2 pool=a", "192.0.2.1")],
    );
}

#[test]
fn services_share_with_one_key_and_different_ports() {
    let pools = json!({"a": {"addresses": ["192.0.2.1"]}});
    check(
        &BOTH,
        &pools,
        &[
            ("a key=k ips=192.0.2.1", "192.0.2.1"),
            ("b key=k port=81", "192.0.2.1"),
            ("c key=k", "!is full"),
            ("d key=k ips=192.0.2.1", "!Service default/a; to share it, they need different ports"),
            ("e key=x port=82 ips=192.0.2.1", "!the same sharing key"),
            ("f port=83 ips=192.0.2.1", "!the same sharing key"),
            ("other/a key=k port=84", "192.0.2.1"),
        ],
    );
    check(
        &BOTH,
        &pools,
        &[
            ("a key=k local=x", "192.0.2.1"),
            ("b key=k port=81 local=x", "192.0.2.1"),
            ("c key=k port=82 local=y", "!is full"),
            ("d key=k port=83", "!is full"),
        ],
    );
    check(
        &BOTH,
        &pools,
        &[
            ("a key=k ips=192.0.2.1 local=x", "192.0.2.1"),
            ("b key=k ips=192.0.2.1 local=y port=81", "192.0.2.1"),
            ("c key=k ips=192.0.2.1 port=82", "192.0.2.1"),
        ],
    );
}

#[test]
fn ciliums_key_crosses_namespaces_only_if_both_agree() {
    let pools = json!({"a": {"addresses": ["192.0.2.1"]}});
    let words = |start: &str, namespaces: &str| {
        format!(
            "{start} ips=192.0.2.1 lbipam.cilium.io/sharing-key=k \
             lbipam.cilium.io/sharing-cross-namespace={namespaces}"
        )
    };
    for (first, second, expected) in
        [("x,b", "*", "192.0.2.1"), ("", "*", "!each other's"), ("b", "x", "!each other's")]
    {
        let (first, second) = (words("a/a", first), words("b/b port=81", second));
        check(&BOTH, &pools, &[(&first, "192.0.2.1"), (&second, expected)]);
    }
}

#[test]
fn an_address_in_the_status_changes_only_for_one_that_is_asked_for() {
    let pools = json!({
        "a": {"addresses": ["192.0.2.0/29"], "avoid_buggy_ips": true, "auto_assign": false},
        "b": {"addresses": ["192.0.2.9"]},
        "team": {"addresses": ["192.0.2.10"], "namespaces": ["team"]}
    });
    check(
        &[Authority::Kubernetes],
        &pools,
        &[
            ("a ips=192.0.2.1", "!already allocated to Service default/c"),
            ("b has=192.0.2.0", "192.0.2.0"),
            ("c has=192.0.2.1 pool=b", "192.0.2.9"),
            ("d has=192.0.2.2 pool=b", "192.0.2.2!is full"),
            ("e has=192.0.2.3 pool=gone", "192.0.2.3!there is no pool"),
            ("f has=192.0.2.4 ips=192.0.2.2", "192.0.2.4!already allocated"),
            ("g has=192.0.2.5 ips=192.0.2.6", "192.0.2.6"),
            ("h has=192.0.2.10", "192.0.2.10!is kept, but its pool team"),
            ("i has=203.0.113.1 pool=a", "203.0.113.1!is not in the pool \"a\""),
        ],
    );
    check(
        &[Authority::Kubernetes],
        &pools,
        &[
            ("a has=192.0.2.1", "192.0.2.9"),
            ("b has=192.0.2.1 key=k port=81", "192.0.2.1"),
            ("c has=192.0.2.1 key=k port=82 local=x", "192.0.2.1"),
        ],
    );
}

#[test]
fn other_classes_need_a_pool_that_lists_them() {
    let pools = json!({
        "a": {"addresses": ["192.0.2.1-192.0.2.2"]}, "b": {"addresses": ["192.0.2.3"], "classes": ["metallb"]}
    });
    check(
        &BOTH,
        &pools,
        &[("a class=metallb", "192.0.2.3"), ("b class=metallb pool=a", "!`classes`")],
    );
    let state =
        state(Authority::Kubernetes, pools, &["a ips=192.0.2.1", "b class=other has=192.0.2.1"]);
    let grants = state
        .load_balancer_grants()
        .map(|(service, addresses, _)| (&*service.id.name, addresses.len()));
    assert_eq!(Vec::from_iter(grants), [("a", 0)]);
}

#[test]
fn a_released_address_goes_to_a_waiting_service() {
    let mut state = state(Authority::Weft, json!({"a": {"addresses": ["192.0.2.1"]}}), &["a", "b"]);
    assert!(set(&mut state, "a pool=gone").contains(&ObjectName::new("default", "b")));
    assert_eq!(
        *state.service("default", "b").unwrap().load_balancer_ips,
        [IpAddr::from([192, 0, 2, 1])]
    );
}

proptest! {
    /// The releases allocate with [`Pool`], and nodes of different versions must agree.
    #[test]
    fn the_default_pool_allocates_like_the_releases(
        wants in prop::collection::vec(prop::option::weighted(0.3, 0_u8..12), 1..16),
    ) {
        let address = |number: u64| format!("192.0.2.{}", if number < 4 { 16 + number } else { number - 4 });
        let mut released = Pool::new(Space::new(12, 0, []));
        let pools = json!({"default": {"addresses": ["192.0.2.16/30", "192.0.2.0/29"]}});
        let mut state = state(Authority::Weft, pools, &[]);
        for (ix, want) in wants.iter().enumerate() {
            let name = format!("s{ix}");
            if let Some(number) = want.map(u64::from) {
                set(&mut state, &format!("{name} has={}", address(number)));
                released.claim(name, number);
            } else {
                set(&mut state, &name);
                released.request(name.clone(), &format!("default/{name}"));
            }
        }
        for view in state.services() {
            let expected = match released.outcome(&view.service.id.name.to_string()) {
                Some(Outcome::Has(number)) => Some(address(number)),
                _ => None,
            };
            prop_assert_eq!(view.load_balancer_ips.first().map(ToString::to_string), expected);
        }
    }
}

#[test]
fn a_broadcast_address_is_not_assigned() {
    let pools = json!({"a": {"addresses": ["192.0.2.254/31"]}});
    for name in ["a", "b", "c", "d", "e", "f"] {
        let mut state = state(Authority::Weft, pools.clone(), &[]);
        state.set_broadcast_addresses([[192, 0, 2, 255].into()].into());
        set(&mut state, name);

        let assigned = &state.service("default", name).unwrap().load_balancer_ips;
        assert_eq!(assigned[0].to_string(), "192.0.2.254");
    }
}
