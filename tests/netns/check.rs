//! `weft check`. The tests of host drift also run it after their damages.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, thread};

use api::check::{CheckRequest, Finding, Outcome, Test};
use lab::{Lab, LabConfig, UNDERLAY, WORLD};

use crate::common::manual::shell;
use crate::common::service::serve;
use crate::common::{
    IP, NFT, TestLab, eventually, is_expected, nft, require_labs, require_programs, run, within,
};
use crate::control_plane::{Source, SourcedLab};

const EXTRA: &str =
    "[fast_path]\nmode = 'auto'\n[services]\nranges = ['10.96.0.0/12', 'fd00:10:96::/112']\n";

fn config(name: &str, nodes: u8) -> LabConfig {
    require_labs();
    require_programs(&[IP, NFT]);
    LabConfig { nodes, pods_per_node: 1, extra: EXTRA.to_owned(), ..LabConfig::new(name) }
}

/// Returns the findings, without the problems that every node has on this machine.
fn check(lab: &Lab) -> Vec<Finding> {
    let admin = lab.admin("n1").unwrap();
    let (mut findings, problems) =
        (admin.check(&CheckRequest::default()).unwrap(), admin.status().unwrap().problems);
    findings.retain(|finding| {
        !problems.iter().any(|problem| is_expected(problem) && problem.text == finding.detail)
    });
    findings
}

/// Returns the tests that have this outcome on a node.
fn tests(findings: &[Finding], node: &str, outcome: Outcome) -> Vec<Test> {
    let found = findings
        .iter()
        .filter(|it| (it.node.as_str(), it.outcome) == (node, outcome) && it.test != Test::Node);
    let mut tests = Vec::from_iter(found.map(|finding| finding.test));
    tests.dedup();
    tests
}

/// Describes what a check adds to a node.
fn footprint(lab: &Lab, node: &str) -> String {
    let (admin, host) = (lab.admin(node).unwrap(), lab.namespace(node).unwrap());
    let counts = [
        admin.pods().unwrap().len(),
        admin.services().unwrap().len(),
        admin.policy_list().unwrap().len(),
    ];
    let links = run(&host, "ip -br link");
    let links = BTreeSet::from_iter(links.lines().filter_map(|line| line.split([' ', '@']).next()));
    format!("{counts:?}\n{links:?}\n{}", run(&host, "nft list set inet weft node_ports4"))
}

#[track_caller]
fn wait_for_footprint(lab: &Lab, node: &str, before: &str) {
    within(Duration::from_secs(30), || {
        let now = footprint(lab, node);
        (now == before).then_some(()).ok_or_else(|| format!("{now} instead of {before}"))
    });
}

fn passes_and_leaves_nothing(lab: SourcedLab) {
    let before = footprint(&lab, "n1");
    let findings = within(Duration::from_secs(30), || {
        let findings = check(&lab);
        let is_early = findings.iter().any(|it| it.detail.contains("no Pod object"));
        (!is_early).then_some(findings).ok_or("a new pod still lacks its Pod object")
    });
    assert!(
        findings.iter().all(|it| matches!(it.outcome, Outcome::Passed | Outcome::Note)),
        "{findings:#?}"
    );
    for node in lab.nodes() {
        assert_eq!(tests(&findings, &node.name, Outcome::Passed).len(), 7, "{findings:#?}");
    }
    assert!(
        findings.iter().any(|it| it.detail.contains("external names do not resolve")),
        "{findings:#?}"
    );
    wait_for_footprint(&lab, "n1", &before);
    lab.finish();
}

#[test]
fn a_sole_node_passes() {
    passes_and_leaves_nothing(SourcedLab::up(Source::Manifests, config("sole", 1)));
}

#[test]
fn a_rejected_object_is_only_a_note() {
    let lab = SourcedLab::up(Source::Kubernetes, config("rejected", 1));
    let file = lab.manifests().join("by-name.yaml");
    fs::write(&file, "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: a, labels: {kubernetes.io/service-name: a}}\naddressType: FQDN\nendpoints: [{addresses: [example.org]}]").unwrap();
    let finding = within(Duration::from_secs(30), || {
        check(&lab).into_iter().find(|it| it.detail.contains("rejected")).ok_or("no finding")
    });
    assert_eq!(finding.outcome, Outcome::Note);
    fs::remove_file(file).unwrap();
    eventually("the problem ends", || {
        lab.admin("n1").unwrap().status().unwrap().problems.iter().all(is_expected)
    });
    lab.finish();
}

#[test(costly)]
fn a_kubernetes_cluster_passes() {
    passes_and_leaves_nothing(SourcedLab::up(Source::Kubernetes, config("healthy", 3)));
}

#[test(costly)]
fn each_fault_fails_its_own_test_and_has_a_fix() {
    let mut lab = TestLab::up(config("faults", 3));
    let filter = |hook: &str, rule: &str| {
        format!(
            "table inet t {{ chain {hook} {{ type filter hook {hook} priority -160; {rule} drop; }}; }}"
        )
    };
    let host = lab.namespace("n1").unwrap();
    nft(&host, &filter("input", "udp dport 53"));
    nft(&host, &filter("forward", "ip daddr 192.168.77.254"));
    nft(&lab.namespace("n2").unwrap(), &filter("prerouting", "tcp dport 30000-32767"));
    let block = "table netdev t { chain c { type filter hook ingress device n3 priority 0; ip daddr 192.168.77.1 udp dport 4789 drop; }; }";
    nft(&lab.namespace(UNDERLAY).unwrap(), block);
    let (before, findings) = (footprint(&lab, "n3"), check(&lab));
    let failed = ["n1", "n2", "n3"].map(|node| tests(&findings, node, Outcome::Failed));
    assert_eq!(
        failed,
        [&[Test::Pod, Test::Dns, Test::NodePort, Test::Egress][..], &[], &[Test::Pod]],
        "{findings:#?}"
    );
    assert!(findings.iter().any(|finding| finding.detail.contains("data path")), "{findings:#?}");
    assert!(
        findings
            .iter()
            .flat_map(|finding| &finding.fix)
            .any(|fix| fix.contains("UDP 4789 by default) between n1 and n3"))
    );

    // A daemon that dies in a check leaves nothing either.
    wait_for_footprint(&lab, "n3", &before);
    let admin = lab.admin("n2").unwrap();
    let running = thread::spawn(move || admin.check(&CheckRequest::default()).unwrap());
    eventually("n3 has the test's Service", || {
        !lab.admin("n3").unwrap().services().unwrap().is_empty()
    });
    lab.kill("n3").unwrap();
    assert!(
        running
            .join()
            .unwrap()
            .iter()
            .any(|it| (it.node.as_str(), it.test) == ("n3", Test::Node) && it.fix.is_some())
    );
    let output = shell(
        &lab,
        "if weft check --node n2 --on n3 || weft check --node n2 --on n9; then exit 1; fi",
    );
    assert!(output.contains("Start weftd") && output.contains("there is no node n9"), "{output}");
    lab.start("n3").unwrap();
    wait_for_footprint(&lab, "n3", &before);
    lab.finish();
}

#[test]
fn a_firewall_that_rejects_the_pods_fails_the_egress_test() {
    let lab = TestLab::up(config("reject", 1));
    serve(&lab, WORLD, 443);
    nft(
        &lab.namespace("n1").unwrap(),
        "table inet t { chain c { type filter hook forward priority -5; tcp dport 443 reject; }; }",
    );
    let output = shell(&lab, "if weft check --node n1 --egress 203.0.113.10:443; then exit 1; fi");
    assert!(output.contains("✗ egress"), "{output}");
    lab.finish();
}

#[test]
fn the_advice_names_an_egress_address_that_has_no_route_and_runs_as_printed() {
    let lab = TestLab::up(config("advice", 1));
    serve(&lab, WORLD, 443);
    let object = "{apiVersion: weft.io/v1alpha1, kind: EgressAddress, metadata: {name: fixed}, \
                  spec: {addresses: [198.18.0.9], namespaceSelector: {}}}";
    fs::write(lab.manifests().join("egress.yaml"), object).unwrap();
    eventually("the object applies", || {
        !lab.admin("n1").unwrap().egress_addresses().unwrap().is_empty()
    });

    let output = shell(&lab, "if weft check --node n1 --egress 203.0.113.10:443; then exit 1; fi");
    assert!(output.contains("EgressAddress fixed"), "{output}");

    let commands = output.split('`').skip(1).step_by(2).filter(|text| text.starts_with("weft "));
    let commands = Vec::from_iter(commands);
    assert!(!commands.is_empty(), "{output}");
    for command in commands {
        shell(&lab, &format!("{command} --node n1"));
    }
    lab.finish();
}

#[test]
fn it_cuts_off_no_pod_and_names_an_admin_policy_that_denies_it() {
    let lab = TestLab::up(config("careful", 1));
    run(&lab.namespace("n1").unwrap(), "ip link add vm up type veth peer name guest");
    shell(&lab, "weft port add vm 02:00:00:00:00:01 --node n1");
    let admin = lab.admin("n1").unwrap();
    eventually("the port is known", || admin.map_pods().unwrap().len() == 2);
    let skipped = tests(&check(&lab), "n1", Outcome::Skipped);
    assert!(skipped.is_empty(), "policies know an unnamed port, but it skipped {skipped:?}");

    let policy = "{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: inside}, \
                  spec: {tier: Admin, priority: 1, subject: {namespaces: {}}, egress: [{action: Deny, to: [{networks: [203.0.113.0/24]}]}]}}";
    fs::write(lab.manifests().join("policy.yaml"), policy).unwrap();
    eventually("it applies", || !admin.policy_list().unwrap().is_empty());
    let output = shell(&lab, "weft check --node n1 --egress 203.0.113.10:443 || true");
    assert!(
        output.contains("inside egress[0] denies the test pod") && output.contains("✓ policy"),
        "{output}"
    );
    lab.finish();
}
