use super::*;
use crate::cluster::Node;
use crate::route::{Family, Target};
use crate::scenario::Scenario;

/// A client on `n1` and a server on `n2`.
const PODS: &str = "
- AddPod: {name: 1, node: 1, app: Web}
- AddPod: {name: 2, node: 2, app: Db}";

const ONLY_FROM_DB: &str =
    "SetPolicy: [First, {subject: Db, direction: Ingress, action: Accept, peer: {App: Db}}]";

fn settled(features: &str, setup: &str) -> Judge {
    let text = format!("cluster: {{nodes: 2, features: [{features}]}}\nsetup:{PODS}\n{setup}");
    let scenario: Scenario = text.parse().unwrap();

    let mut judge = Judge::new(scenario.cluster);
    scenario.setup.into_iter().for_each(|operation| judge.begin(operation));
    judge.settle();
    judge
}

fn begin(judge: &mut Judge, operation: &str) {
    judge.begin(serde_saphyr::from_str(operation).unwrap());
}

fn pod(judge: &Judge, name: u8) -> Host {
    Host::Pod(judge.world().pods[&name].id)
}

fn to_server(judge: &Judge, transport: Transport) -> Route {
    let target = Target::Pod(judge.world().pods[&2].id, Family::V4);
    Route { client: pod(judge, 1), target, transport }
}

/// Sends a probe that arrives with the client's address.
fn deliver(judge: &mut Judge, route: Route, server: Host) -> ProbeId {
    let id = judge.send(route).unwrap();
    judge.arrived(id, server, "its address", &[Source::Host(route.client)]);
    id
}

fn symptoms(judge: &mut Judge) -> Vec<Symptom> {
    judge.take_violations().into_iter().map(|violation| violation.symptom).collect()
}

/// Returns a settled judge with an open connection to the server.
fn connected() -> (Judge, Route) {
    let mut judge = settled("", "");
    let route = to_server(&judge, Transport::OpenTcp);
    let server = pod(&judge, 2);

    judge.begin(Operation::Settle);
    judge.start_check();
    let id = deliver(&mut judge, route, server);
    assert!(judge.finish(id, &Outcome::Answered));
    judge.settle();
    (judge, route)
}

#[test]
fn a_new_policy_may_be_late_until_the_round_ends() {
    let mut judge = settled("", "");
    let route = to_server(&judge, Transport::Udp);
    let server = pod(&judge, 2);

    begin(&mut judge, ONLY_FROM_DB);
    judge.start_check();
    let id = deliver(&mut judge, route, server);
    judge.finish(id, &Outcome::Answered);
    assert_eq!(symptoms(&mut judge), []);
    assert!(judge.unconfirmed().iter().any(|it| it.symptom == Symptom::DeniedArrival));

    judge.settle();
    deliver(&mut judge, route, server);
    assert_eq!(symptoms(&mut judge), [Symptom::DeniedArrival]);
}

#[test]
fn a_new_pod_never_has_the_access_of_its_predecessor() {
    let mut judge =
        settled("", &format!("- AddPod: {{name: 1, node: 1, app: Db}}\n- {ONLY_FROM_DB}"));
    begin(&mut judge, "AddPod: {name: 1, node: 1, app: Web}");

    let route = to_server(&judge, Transport::Udp);
    let server = pod(&judge, 2);
    deliver(&mut judge, route, server);
    assert_eq!(symptoms(&mut judge), [Symptom::DeniedArrival]);
}

#[test]
fn the_admin_tier_precedes_a_network_policy_which_precedes_the_baseline() {
    let cluster_wide = |tier, action| {
        format!(
            "- SetPolicy: [{tier}, {{direction: Ingress, action: {action}, peer: {{App: Web}}}}]\n"
        )
    };
    let allow_all = "- SetPolicy: [First, {direction: Ingress, action: Accept, peer: Any}]\n";
    let isolate = format!("- {ONLY_FROM_DB}\n");

    for (setup, is_allowed) in [
        (cluster_wide("Admin", "Deny") + allow_all, false),
        (cluster_wide("Admin", "Accept") + &isolate, true),
        (cluster_wide("Admin", "Pass") + &isolate, false),
        (cluster_wide("Baseline", "Deny") + allow_all, true),
        (cluster_wide("Baseline", "Accept") + &isolate, false),
        (cluster_wide("Baseline", "Deny"), false),
    ] {
        let judge = settled("", &setup);
        assert_eq!(judge.expects_answer(to_server(&judge, Transport::Tcp)), is_allowed, "{setup}");
    }
}

#[test]
fn only_required_encryption_forbids_plaintext() {
    for (features, expected) in
        [("PreferEncryption", &[][..]), ("RequireEncryption", &[Symptom::Plaintext])]
    {
        let mut judge = settled(features, "");
        let id = judge.send(to_server(&judge, Transport::Udp)).unwrap();
        judge.readable(id, true, "on the underlay");
        assert_eq!(symptoms(&mut judge), expected, "{features}");
    }
}

#[test]
fn a_selected_pod_must_have_its_egress_address() {
    let mut judge = settled("Egress", "- SetEgress: {app: Web}");
    let route = Route {
        client: pod(&judge, 1),
        target: Target::External(Family::V4),
        transport: Transport::Udp,
    };

    for (source, expected) in [
        (Source::EgressAddress, &[][..]),
        (Source::Host(Host::Node(Node(1))), &[Symptom::BypassedEgress]),
    ] {
        let id = judge.send(route).unwrap();
        judge.arrived(id, Host::External, "an address", &[source]);
        assert_eq!(symptoms(&mut judge), expected, "{source:?}");
    }
}

#[test]
fn a_connection_must_survive_a_crash_but_not_a_new_policy() {
    for (operation, expected) in
        [("Daemon: [2, Crash]", &[Symptom::BrokenConnection][..]), (ONLY_FROM_DB, &[])]
    {
        let (mut judge, route) = connected();
        begin(&mut judge, operation);

        let id = judge.send(route).unwrap();
        assert!(!judge.finish(id, &Outcome::Failed("reset".into())));
        judge.settle();
        assert_eq!(symptoms(&mut judge), expected, "{operation}");
    }
}

#[test]
fn a_connection_that_hangs_keeps_the_cluster_from_settling() {
    let (mut judge, route) = connected();
    let id = judge.send(route).unwrap();

    judge.begin(Operation::Settle);
    judge.start_check();
    assert!(judge.finish(id, &Outcome::Silent));
    assert!(judge.unconfirmed().contains(&Violation::on(
        route,
        Symptom::BrokenConnection,
        "it hangs"
    )));
}
