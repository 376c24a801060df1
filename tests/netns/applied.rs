//! `weft apply`, its replication, and readiness probes.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;

use lab::{Lab, LabConfig};

use crate::common::manual::shell;
use crate::common::service::{serve, tcp};
use crate::common::{TestLab, eventually, require_labs, require_programs};

/// `service NAME PORT` prints a manifest, and `has TEXT COMMAND...` polls for output.
const HELPERS: &str = r#"
service() { echo "{apiVersion: v1, kind: Service, metadata: {name: $1}, spec: {ports: [{port: $2}]}}"; echo ---; }
has() { for _ in $(seq 300); do "${@:2}" >out 2>&1 || true; ! grep -q -- "$1" out || return 0; sleep 0.1; done; cat out; return 1; }
fails() { ! "${@:2}" >out 2>&1 && grep -- "$1" out || { cat out; return 1; }; }
"#;

fn cluster(name: &str, nodes: u8) -> TestLab {
    require_labs();
    require_programs(&[("pkill", "procps"), ("nsenter", "util-linux")]);
    TestLab::up(LabConfig { nodes, pods_per_node: 1, ..LabConfig::new(name) })
}

fn run(lab: &Lab, script: &str) -> String {
    shell(lab, &format!("{HELPERS}{script}"))
}

#[test(costly)]
fn the_commands_follow_kubectl() {
    let lab = cluster("commands", 2);
    run(
        &lab,
        r#"
        service web 80 >web.yaml
        (service good 80; service bad 0) >bad.yaml
        fails 'bad.yaml:3: spec.ports.0..port' weft apply -f bad.yaml --node n1
        fails 'not found' weft get svc good --node n1
        fails '+kind: Service' weft diff -f web.yaml --node n1
        has 'created (dry run)' weft apply -f web.yaml --dry-run --node n1
        weft apply -f web.yaml --wait --node n1 | grep 'stored on n1, n2'
        weft apply -f web.yaml --node n2 | grep 'service/web unchanged'
        weft diff -f web.yaml --node n2
        address=$(weft get service/web -o yaml --node n2 | sed -n 's/.*clusterIP: "\(.*\)"/\1/p')
        service web 81 | weft apply -f - --wait --node n2 | grep configured
        has "$address.*81/TCP" weft services --node n1
        service a 80 | sed "s/spec: {/&clusterIP: $address, /" >thief.yaml
        fails 'default/web' weft apply -f thief.yaml --node n1

        echo '{apiVersion: v1, kind: Secret, metadata: {name: s}, stringData: {key: hunter2}}' >secret.yaml
        weft apply -f secret.yaml -n other --wait --node n1
        weft get secrets -A -o yaml --node n2 >listed.yaml
        sed s/hunter2/hunter3/ secret.yaml >new.yaml
        fails changed weft diff -f new.yaml -n other --node n2
        if grep hunter listed.yaml out; then exit 1; fi
        fails redacted weft apply -f listed.yaml --node n2
        weft get -A -o yaml --show-secrets --node n2 | tee all.yaml | grep hunter2
        weft diff -f all.yaml --node n1

        service web 82 >"$WEFT_LAB_DIR/$WEFT_LAB/manifests/web.yaml"
        has 82/TCP weft services --node n1
        rm "$WEFT_LAB_DIR/$WEFT_LAB/manifests/web.yaml"
        has 81/TCP weft services --node n1

        weft delete svc web --wait --node n1
        fails 'not found' weft delete -f web.yaml --node n2
        weft delete -f web.yaml --ignore-not-found --node n2
        set +x; for ix in $(seq 10001); do service "s$ix" 80; done >many.yaml
        fails 'limit is 10000 objects' weft apply -f many.yaml --node n1
    "#,
    );
    let file = lab.config_file("n2").with_file_name("state/applied.json");
    assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
    lab.finish();
}

#[test(costly)]
fn partitions_merge_and_report_the_losing_write() {
    let mut lab = cluster("merge", 3);
    run(
        &lab,
        r"
        (service both 80; service gone 80; service back 80; service same 80) | weft apply -f - --wait --node n1
    ",
    );
    lab.impair(|all| all.groups = vec![vec!["n3".to_owned()]]).unwrap();
    run(
        &lab,
        r"
        service gone 83 | weft apply -f - --node n3
        (service both 81; service left 80; service same 81) | weft apply -f - --node n1
        service both 82 | weft apply -f - --node n1
        weft delete svc gone back --node n1
        (service both 83; service back 83; service same 80; service right 80) | weft apply -f - --node n3
    ",
    );
    lab.impair(|all| all.groups.clear()).unwrap();
    run(
        &lab,
        r#"
        has 'service/both.*made on n1 lost to a concurrent write on n3' weft get --node n1
        for node in n1 n2 n3; do
            has right weft get --node $node; has left weft get --node $node; has 'both .*83/TCP' weft services --node $node
            has 'back .*83/TCP' weft services --node $node; has 'same .*80/TCP' weft services --node $node
            has 'not found' weft get svc gone --node $node
            weft get -o json --node $node >$node.json
        done
        cmp n1.json n2.json; cmp n1.json n3.json
    "#,
    );
    lab.finish();
}

#[test(costly)]
fn a_service_keeps_its_addresses_whatever_is_added_and_after_all_daemons_restart() {
    require_labs();
    let extra =
        "[services]\nnode_ports = '30000-30011'\nload_balancer_pool = ['192.168.77.224/28']\n";
    let config =
        LabConfig { nodes: 2, pods_per_node: 0, extra: extra.into(), ..LabConfig::new("keep") };
    let mut lab = TestLab::up(config);
    let has_all = r#"
        for node in n1 n2; do
            weft services --node $node | tr -s ' ' >now
            while read -r line; do grep -qxF "$line" now || { echo "$node lacks $line"; cat now; exit 1; }; done <"$first"
        done
    "#;
    let first = format!("first='{}'", lab.dir().join("first").display());

    // Each name sorts before the earlier ones, and there are so few values that hashes collide.
    let add = format!(
        r#"{first}
        for name in z y x w v u t s r q; do
            service $name 80 | sed 's/spec: {{/&type: LoadBalancer, /' >'{manifests}'/$name.yaml
            has "Allocation/default/$name" cat '{state}/applied.json'
            has "^default  *$name " weft services --node n2
            tr -s ' ' <out | grep "^default $name " >>"$first"
        done"#,
        manifests = lab.manifests().display(),
        state = lab.dir().join("nodes/n2/state").display(),
    );
    run(&lab, &add);
    run(&lab, &format!("{first}\n{has_all}\n! weft get -A --node n1 | grep -i allocation"));

    ["n1", "n2"].into_iter().for_each(|node| lab.stop(node).unwrap());
    ["n1", "n2"].into_iter().for_each(|node| lab.start(node).unwrap());
    run(&lab, &format!("{first}\n{has_all}"));
    lab.finish();
}

#[test]
fn a_node_with_another_service_range_is_reported() {
    let mut lab = cluster("ranges", 2);
    lab.stop("n2").unwrap();
    let config = fs::read_to_string(lab.config_file("n2")).unwrap();
    fs::write(lab.config_file("n2"), config + "\n[services]\nranges = ['10.96.0.0/16']\n").unwrap();
    run(
        &lab,
        r#"
        nsenter --net="$WEFT_LAB_DIR/$WEFT_LAB/ns/n2" weft daemon --config "$WEFT_LAB_DIR/$WEFT_LAB/nodes/n2/weft.toml" 2>log &
        trap 'kill $!; wait' EXIT
        has 'n2 has the Service ranges 10.96.0.0/16' weft status --node n1
    "#,
    );
    lab.start("n2").unwrap();
    lab.finish();
}

#[test]
fn waiting_fails_if_a_later_write_replaces_the_change() {
    let lab = cluster("replaced", 2);
    run(
        &lab,
        r#"
        peer="weftd --config $WEFT_LAB_DIR/$WEFT_LAB/nodes/n2/"
        pkill -STOP -f "$peer"
        service web 80 | weft apply -f - --wait --node n1 >first 2>&1 &
        has 80/TCP weft services --node n1
        service web 81 | weft apply -f - --node n1
        pkill -CONT -f "$peer"
        if wait $!; then false; fi
        grep 'has replaced service/web' first
    "#,
    );
    lab.finish();
}

#[test]
fn a_newer_gateway_cannot_take_the_port_of_an_older_one() {
    let lab = cluster("ages", 1);
    run(
        &lab,
        r#"
        for name in old new; do
            echo "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: $name},
                spec: {gatewayClassName: weft, listeners: [{name: a, port: 80, protocol: HTTP}]}}" >$name.yaml
        done
        weft apply -f old.yaml --node n1
        weft apply -f new.yaml --node n1 2>&1 | grep 'Gateway default/old has TCP port 80'
        weft diff -f old.yaml --node n1
        weft delete gateways new --node n1 | grep deleted
    "#,
    );
    lab.finish();
}

#[test]
fn apply_warns_about_an_ingress_as_the_check_does() {
    let lab = cluster("warnings", 1);
    let output = run(
        &lab,
        r#"
        service web 80 | weft apply -f - --node n1
        echo '{apiVersion: networking.k8s.io/v1, kind: Ingress,
            metadata: {name: shop, annotations: {nginx.ingress.kubernetes.io/configuration-snippet: "expires 1h;"}},
            spec: {ingressClassName: weft, defaultBackend: {service: {name: web, port: {number: 80}}}}}' |
            weft apply -f - --node n1
    "#,
    );
    let warnings =
        Vec::from_iter(output.lines().filter(|line| line.starts_with("warning: ingress/shop")));
    assert!(
        matches!(warnings[..], [only] if only.contains("configuration-snippet: rejected")),
        "{output}"
    );
    lab.finish();
}

#[test]
fn a_crash_loses_no_acknowledged_object() {
    let mut lab = cluster("crash", 1);
    for round in 1..=3 {
        let script = r#"
            (for ix in $(seq 1000); do service "s$round-$ix" 80 | weft apply -f - --node n1 || break; done >>"$done") &
            has "s$round-5 " cat "$done"
            pkill -KILL -f "weftd --config $WEFT_LAB_DIR/"
            wait
        "#;
        let done = lab.dir().join("acknowledged");
        run(&lab, &format!("round={round} done={done:?}{script}"));
        lab.kill("n1").unwrap();
        lab.start("n1").unwrap();
        run(&lab, &format!("weft get --node n1 $(cut -d' ' -f1 {done:?})"));
    }
    lab.finish();
}

#[test]
fn a_new_node_enforces_policies_from_its_first_pod() {
    let mut lab = cluster("joiner", 1);
    run(
        &lab,
        r#"
        set +x; for ix in $(seq 2000); do service "s$ix" 80; done >all.yaml
        echo '{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny, namespace: lab}, spec: {podSelector: {}}}' >>all.yaml
        weft apply -f all.yaml --node n1 >/dev/null
    "#,
    );
    let node = lab.add_node().unwrap();
    lab.add_pod(&node).unwrap();
    let admin = lab.admin(&node).unwrap();
    assert_eq!((admin.policy_list().unwrap().len(), admin.services().unwrap().len()), (1, 2000));
    lab.finish();
}

#[test]
fn probes_decide_the_endpoints_and_failures_are_explained() {
    let mut lab = cluster("probes", 2);
    run(
        &lab,
        r#"
        cat >all.yaml <<END
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {clusterIP: 10.96.0.80, selector: {app: lab}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: typo}, spec: {selector: {app: lba}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: named}, spec: {selector: {app: lab}, ports: [{port: 80, targetPort: http}]}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {template: {metadata: {labels: {app: lab}}, spec: {containers: [
  {name: a, readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}}]}}}}
END
        weft apply -f all.yaml -n lab --wait --node n1
        has 'no pod in the namespace lab has the labels app=lba' weft services --node n2
        has '0/4 .*fails its readiness probe: port 80: Connection refused' weft services --node n2
        has 'fails its readiness probe' weft explain --from lab/n1-p1 --to lab/web --port 80 --lab probes --node n1
    "#,
    );
    serve(&lab, "n2-p1", 80);
    let (client, service) =
        (lab.namespace("n1-p1").unwrap(), SocketAddr::from(([10, 96, 0, 80], 80)));
    let works =
        || (0..20).all(|_| tcp(&client, service).is_ok_and(|reply| reply.server == "n2-p1"));
    eventually("only the ready pod gets requests", works);
    run(&lab, "has 'port named http' weft services --node n1");
    lab.kill("n1").unwrap();
    lab.start("n1").unwrap();
    eventually("the probes resume", works);
    lab.finish();
}

#[test]
fn a_pod_is_not_ready_while_it_has_a_probe_that_cannot_run() {
    let lab = cluster("exec", 1);
    serve(&lab, "n1-p1", 80);
    run(
        &lab,
        r#"
        cat >all.yaml <<END
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {clusterIP: 10.96.0.80, selector: {lab/pod: n1-p1}, ports: [{port: 80}]}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {template: {metadata: {labels: {app: lab}}, spec: {containers: [
  {name: a, readinessProbe: {exec: {command: [ls]}}}]}}}}
END
        has 'warning: deployment/web.*not ready: exec is not supported' weft apply -f all.yaml -n lab --wait --node n1
        has 'exec is not supported' weft objects --node n1
        has '0/2 .*fails its readiness probe: Weft cannot run it' weft services --node n1
    "#,
    );
    let client = lab.namespace("n1").unwrap();
    let works = || tcp(&client, SocketAddr::from(([10, 96, 0, 80], 80))).is_ok();
    eventually("the pod gets no requests", || !works());

    run(&lab, "weft delete deployment web -n lab --node n1");
    eventually("the pod is ready without the probe", works);
    lab.finish();
}

#[test]
fn a_pod_that_fails_its_probe_stays_unready_through_a_restart() {
    let mut lab = cluster("unready", 1);
    let pod = lab.namespace("n1-p1").unwrap();
    let service = "{apiVersion: v1, kind: Service, metadata: {name: web, namespace: lab, annotations: \
        {weft.io/readiness-probe: '{httpGet: {port: 80}, timeoutSeconds: 600}'}}, \
        spec: {selector: {lab/pod: n1-p1}, ports: [{port: 80}]}}";
    fs::write(lab.manifests().join("web.yaml"), service).unwrap();
    run(&lab, "has 'Connection refused' weft services --node n1");

    // From now on, a probe has no result.
    let _silent = pod.run(|| std::net::TcpListener::bind("[::]:80")).unwrap().unwrap();
    let saved = lab.dir().join("nodes/n1/run/unhealthy.json");
    eventually("the result is saved", || {
        fs::read_to_string(&saved).is_ok_and(|text| text.contains("failing"))
    });
    lab.stop("n1").unwrap();
    lab.start("n1").unwrap();
    run(&lab, "has 'fails its readiness probe' weft services --node n1");
    lab.finish();
}

#[test]
fn a_policy_of_another_network_plugin_is_reported() {
    let lab = cluster("cilium", 1);
    let policy = "{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: db}}";
    fs::write(lab.manifests().join("db.yaml"), policy).unwrap();

    run(&lab, "has 'db.yaml:1: CiliumNetworkPolicy.*is not enforced' weft status --node n1");
    lab.finish();
}

#[test(costly)]
fn a_node_with_other_manifest_files_is_reported() {
    let mut lab = cluster("differ", 2);
    fs::write(
        lab.manifests().join("a.yaml"),
        "{apiVersion: v1, kind: Namespace, metadata: {name: a}}",
    )
    .unwrap();
    lab.stop("n2").unwrap();
    let config = fs::read_to_string(lab.config_file("n2")).unwrap();
    fs::write(lab.config_file("n2"), config.replace("/manifests", "/missing")).unwrap();
    run(
        &lab,
        r#"
        nsenter --net="$WEFT_LAB_DIR/$WEFT_LAB/ns/n2" weft daemon --config "$WEFT_LAB_DIR/$WEFT_LAB/nodes/n2/weft.toml" 2>log &
        trap 'kill $!; wait' EXIT
        has 'n2 has other files in its manifests directory' weft status --node n1
        service web 80 | weft apply -f - --wait --node n2
        has web weft services --node n2
    "#,
    );
    lab.start("n2").unwrap();
    lab.finish();
}
