use super::*;
use crate::cluster::Node;
use crate::objects::Pool;
use crate::report::NodeReport;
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
fn affinity_must_survive_a_restart_of_the_clients_node_but_not_of_the_endpoints() {
    let setup = "- AddPod: {name: 3, node: 1, app: Db}
- SetBackend: [2, {Pods: Db}]
- SetService: [2, {exposure: ClusterIp, is_local: false}]";

    for (operation, expected) in [
        ("Daemon: [1, Restart]", &[Symptom::LostAffinity][..]),
        ("AddPod: {name: 4, node: 1, app: Db}", &[Symptom::LostAffinity]),
        ("Daemon: [2, Restart]", &[]),
        ("RemovePod: 2", &[]),
    ] {
        let mut judge = settled("", setup);
        let target = Target::ClusterIp(2, Family::V4);
        let route = Route { client: pod(&judge, 1), target, transport: Transport::Udp };
        let first = pod(&judge, 2);
        let other = pod(&judge, 3);

        judge.start_check();
        let id = deliver(&mut judge, route, first);
        judge.finish(id, &Outcome::Answered);
        judge.settle();

        begin(&mut judge, operation);
        deliver(&mut judge, route, other);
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

#[test]
fn a_former_load_balancer_ip_may_follow_the_new_traffic_policy() {
    let service = |pool, is_local| {
        format!("SetService: [1, {{exposure: {{LoadBalancer: {pool}}}, is_local: {is_local}}}]")
    };
    let route = Route {
        client: Host::External,
        target: Target::LoadBalancer(1, Pool::Second),
        transport: Transport::Udp,
    };

    for (is_local, expected) in [(false, &[][..]), (true, &[Symptom::WrongSource])] {
        let mut judge = settled("", &format!("- {}", service("Second", true)));
        begin(&mut judge, &service("First", is_local));

        let id = judge.send(route).unwrap();
        judge.arrived(id, pod(&judge, 1), "a node", &[Source::Host(Host::Node(Node(2)))]);
        assert_eq!(symptoms(&mut judge), expected, "{is_local}");
    }
}

#[test]
fn only_the_problems_of_a_reached_limit_are_no_false_alarm() {
    let narrow_relay = "- ToggleMtu: 1";
    let hidden_balancer = "- SetBackend: [1, {Pods: Db}]
- SetService: [1, {exposure: {LoadBalancer: First}, is_local: true}]";

    for (setup, problem, is_false) in [
        (narrow_relay, "path MTU to node n2 is 1300 bytes", false),
        (narrow_relay, "192.0.2.1 is unreachable on its link", true),
        (hidden_balancer, "192.0.2.1 is unreachable on its link", false),
        (hidden_balancer, "path MTU to node n2 is 1300 bytes", true),
        ("", "path MTU to node n2 is 1300 bytes", true),
    ] {
        let judge = settled("Nat, RequireEncryption", setup);
        let report = NodeReport {
            node: Node::FIRST,
            problems: vec![problem.to_owned()],
            inventory: judge.world().inventory(Node::FIRST),
            addresses: Vec::new(),
            keeps_addresses: true,
        };
        let violations = judge.world().check_reports(&[report]);
        let symptoms = Vec::from_iter(violations.iter().map(|violation| violation.symptom));
        let expected = Vec::from_iter(is_false.then_some(Symptom::FalseAlarm));
        assert_eq!(symptoms, expected, "{setup}: {problem}");
    }
}

#[test]
fn an_outage_of_the_second_network_need_not_be_reported() {
    let mut judge = settled("SecondNetwork", "");
    let is_second = |violation: &Violation| {
        violation.route.is_some_and(|route| route.target.kind() == TargetKind::SecondAddress)
    };
    assert!(judge.outages().iter().any(is_second));

    begin(&mut judge, "Outage: SecondNetwork");
    assert!(!judge.outages().iter().any(is_second));
    assert!(!judge.outages().is_empty());
}

#[test]
fn a_policy_may_see_the_node_that_forwards_a_hosts_connection() {
    let service = "- SetBackend: [1, {Pods: Db}]
- SetService: [1, {exposure: NodePort, is_local: false}]";
    let judge = settled("", &format!("{service}\n- {ONLY_FROM_DB}"));
    let through = |node| Route {
        client: Host::Node(Node(2)),
        target: Target::NodePort(1, node),
        transport: Transport::Tcp,
    };

    // A pod always admits its own node.
    assert!(judge.world().must_connect(through(Node(2))));
    assert!(!judge.world().must_connect(through(Node(1))));
    assert!(judge.expects_answer(through(Node(1))));
}
