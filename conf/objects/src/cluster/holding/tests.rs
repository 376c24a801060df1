//! Tests that a Service keeps what has been recorded for it.

use super::*;
use crate::cluster::parse::parse;
use crate::cluster::{Change, ClusterState, ObjectKey, ObjectKind, ServiceConfig};

/// Returns a state with so few addresses and ports that hashes collide.
fn crowded(pool: &str) -> ClusterState {
    ClusterState::new(ServiceConfig {
        ranges: vec!["10.96.0.0/28".parse().unwrap()],
        node_ports: 30_000..=30_011,
        load_balancer_pool: vec![pool.parse().unwrap()],
        ..ServiceConfig::default()
    })
}

fn add(state: &mut ClusterState, name: &str, fields: &str) {
    let text = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, \
         spec: {{type: LoadBalancer, ports: [{{port: 80}}], {fields}}}}}"
    );
    state.apply([Change::Set(parse(&text).accepted.remove(0).object)]);
}

/// Writes the outstanding records through their text, and returns them.
fn record(state: &mut ClusterState, now: &str) -> Vec<Edit> {
    let edits = state.holding_edits(now, &BTreeSet::new());
    for Edit { id, holding } in &edits {
        let holding = holding.as_ref().map(|it| Holding::parse(&it.text(id)).unwrap());
        state.edit_holdings([Edit { id: id.clone(), holding }]);
    }

    assert_eq!(state.holding_edits("9", &BTreeSet::new()), []);
    edits
}

fn values(state: &ClusterState, name: &str) -> Vec<Value> {
    let view = state.service("default", name).unwrap();
    Holding::default().updated(view, state.pools()).values().collect()
}

/// Adds ten Services, each of which sorts before the earlier ones.
fn fill(state: &mut ClusterState) -> BTreeMap<String, Vec<Value>> {
    let mut first = BTreeMap::new();
    for number in (0..10).rev() {
        let name = format!("s{number}");
        add(state, &name, "");
        first.insert(name.clone(), values(state, &name));
        record(state, "1");
    }
    first
}

#[test]
fn other_services_change_nothing() {
    let mut state = crowded("192.0.2.0/28");
    let mut first = fill(&mut state);
    assert!(state.depends_on_holdings(), "the hashes do not collide");

    let id = ObjectName::new("default", "s9");
    state.apply([Change::Remove(ObjectKey { kind: ObjectKind::Service, id: id.clone() })]);
    assert_eq!(record(&mut state, "2"), [Edit { id, holding: None }]);
    first.remove("s9");

    for (name, expected) in first {
        assert_eq!(expected.len(), 3);
        assert_eq!(values(&state, &name), expected, "{name}");
    }
}

#[test]
fn the_first_records_change_nothing() {
    let mut state = crowded("192.0.2.0/28");
    (0..10).for_each(|number| add(&mut state, &format!("s{number}"), ""));
    let before = Vec::from_iter(state.services().cloned());

    record(&mut state, "1");
    assert_eq!(Vec::from_iter(state.services().cloned()), before);
    assert!(!state.depends_on_holdings());
}

#[test]
fn a_new_node_with_a_larger_pool_agrees() {
    let mut state = crowded("192.0.2.0/28");
    let first = fill(&mut state);
    let records = first.keys().map(|name| {
        let id = ObjectName::new("default", name.as_str());
        Edit { holding: state.holding(&id).cloned(), id }
    });

    let mut other = crowded("192.0.2.0/24");
    first.keys().for_each(|name| add(&mut other, name, ""));
    other.edit_holdings(records);
    assert!(first.iter().all(|(name, expected)| values(&other, name) == *expected));
}

#[test]
fn a_request_takes_nothing_from_a_holder() {
    let mut state = crowded("192.0.2.0/28");
    add(&mut state, "old", "");
    record(&mut state, "1");
    let held = values(&state, "old");
    let [Value::Address(cluster_ip), Value::Address(balancer_ip), _] = held[..] else { panic!() };

    add(&mut state, "a", &format!("clusterIP: {cluster_ip}"));
    add(&mut state, "b", &format!("loadBalancerIP: {balancer_ip}"));
    record(&mut state, "2");
    assert_eq!(values(&state, "old"), held);
    assert!(state.service("default", "a").unwrap().refused.is_some());
    assert!(state.service("default", "b").unwrap().problems[0].reason.contains("default/old"));
}

#[test]
fn a_service_moves_on_its_own_request() {
    let mut state = crowded("192.0.2.0/28");
    add(&mut state, "a", "loadBalancerIP: 192.0.2.1");
    record(&mut state, "1");
    add(&mut state, "a", "loadBalancerIP: 192.0.2.2");
    record(&mut state, "2");

    add(&mut state, "a", "");
    assert!(values(&state, "a").contains(&Value::Address([192, 0, 2, 2].into())));
}

#[test]
fn after_a_partition_the_newer_service_yields_with_a_report() {
    let [mut east, mut west] = ["192.0.2.0/28"; 2].map(crowded);
    add(&mut east, "z", "");
    let older = record(&mut east, "1");
    let held = values(&east, "z");
    add(&mut west, "a", "");
    let holding = older[0].holding.clone().map(|it| Holding { since: "2".into(), ..it });
    west.edit_holdings([Edit { id: ObjectName::new("default", "a"), holding }]);
    assert_eq!(values(&west, "a"), held);

    add(&mut west, "z", "");
    west.edit_holdings(older);
    assert_eq!(values(&west, "z"), held);
    assert!(values(&west, "a").iter().all(|value| !held.contains(value)));

    let edits = west.holding_edits("3", &BTreeSet::new());
    assert!(west.yielded(&edits[0]).unwrap().ends_with("to the older Service default/z"));
}

#[test]
fn an_export_keeps_the_time_of_its_first_record() {
    let mut state = crowded("192.0.2.0/28");
    add(&mut state, "a", "");
    record(&mut state, "1");

    let id = ObjectName::new("default", "a");
    let exports = BTreeSet::from([id.clone()]);
    state.edit_holdings(state.holding_edits("2", &exports));
    assert_eq!(state.holding_edits("3", &exports), []);
    assert_eq!(state.holding(&id).unwrap().exported.as_deref(), Some("2"));
}
