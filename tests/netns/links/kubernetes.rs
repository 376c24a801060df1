//! A cluster with an API server, linked to one without.

use std::fs;

use lab::{Cluster, LabConfig};
use serde_json::{Value, json};

use super::{DIG, PATIENCE, WEB, resolve, wait_for_endpoints};
use crate::apiserver::Store;
use crate::common::links::{add_clusters, apply, exported, link};
use crate::common::manual::shell;
use crate::common::place::pod;
use crate::common::service::{address, serve, tcp};
use crate::common::{
    NFT, eventually, nft, require_labs, require_programs, wait_for_problem, wait_until_healthy,
    within,
};
use crate::control_plane::{Source, SourcedLab};

const ROLE: &str = include_str!("../../../conf/kubernetes/multi-cluster/role.yaml");

/// Waits until an object has these conditions, each as its type, status and reason.
#[track_caller]
fn wait_for_conditions(store: &Store, (plural, name): (&str, &str), expected: &[[&str; 3]]) {
    within(PATIENCE, || {
        let object = store.get(plural, "lab", name).unwrap_or_default();
        let conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        let actual = conditions.map(|it| ["type", "status", "reason"].map(|key| it[key].clone()));
        (json!(Vec::from_iter(actual)) == json!(expected)).then_some(()).ok_or(object)
    });
}

fn objects_of(store: &Store, plural: &str, import: &str) -> Vec<Value> {
    let is_of = |object: &Value| {
        object["metadata"]["labels"]["multicluster.kubernetes.io/service-name"] == import
    };
    store.all(plural).into_iter().filter(is_of).collect()
}

#[test(costly)]
fn the_api_server_gets_the_imports_and_the_status_of_exports() {
    require_labs();
    require_programs(&[DIG, NFT]);
    let config = LabConfig { nodes: 2, pods_per_node: 1, ..LabConfig::new("mcs") };
    let mut lab = SourcedLab::up(Source::Kubernetes, config);
    let (store, mut west) = (lab.store().unwrap().clone(), Cluster::of(&["n3"]));
    west.objects = Some(String::new());
    add_clusters(&mut lab, &[("west", west)]);
    lab.state().pods().for_each(|(_, pod)| serve(&lab, &pod.name, 80));
    link(&lab, ("n1", "--name east"), ("n3", "--name west"));

    apply(&lab, "n3", &exported("db", WEB));
    wait_for_conditions(&store, ("serviceimports", "db"), &[["Ready", "False", "Pending"]]);
    let mut derived = within(PATIENCE, || objects_of(&store, "services", "db").pop().ok_or("none"));
    derived["spec"]["clusterIP"] = json!("10.96.7.7");
    derived["spec"]["clusterIPs"] = json!(["10.96.7.7"]);
    store.set("services", &derived);
    wait_for_conditions(&store, ("serviceimports", "db"), &[["Ready", "True", "Ready"]]);
    let import = store.get("serviceimports", "lab", "db").unwrap();
    assert_eq!(import["spec"]["ips"], json!(["10.96.7.7"]));
    assert_eq!(import["status"]["clusters"], json!([{"cluster": "west"}]));
    let (client, db) = (lab.namespace("n2-p1").unwrap(), resolve(&lab, "n2-p1", "db"));
    assert_eq!(db, "10.96.7.7:80".parse().unwrap());
    assert_eq!(within(PATIENCE, || tcp(&client, db)).server, "n3-p1");
    eventually("it has a slice", || objects_of(&store, "endpointslices", "db").len() == 1);
    // Proxies find it by this label. The nodes ignore it, because it is stale while the API server is down.
    let mut stale = objects_of(&store, "endpointslices", "db").remove(0);
    assert_eq!(
        stale["metadata"]["labels"]["kubernetes.io/service-name"],
        derived["metadata"]["name"]
    );
    stale["metadata"]["name"] = json!("stale");
    stale["endpoints"][0]["addresses"] = json!(["241.0.99.99"]);
    store.set("endpointslices", &stale);
    eventually("the leader has deleted it", || {
        assert_eq!(tcp(&client, db).unwrap().server, "n3-p1");
        store.get("endpointslices", "lab", "stale").is_none()
    });

    // As a headless Service, it keeps its name while the derived one is replaced.
    shell(&lab, "weft delete --node n3 -n lab service db");
    apply(&lab, "n3", &exported("db", &format!("clusterIP: None, {WEB}")));
    eventually("the Service is headless", || {
        objects_of(&store, "services", "db").iter().any(|it| it["spec"]["clusterIP"] == "None")
    });
    eventually("the name has the endpoint", || {
        resolve(&lab, "n2-p1", "db").to_string().starts_with("241.")
    });

    let metadata = json!({"name": "web", "namespace": "lab"});
    let export = json!({"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport", "metadata": metadata,
        "spec": {"exportedLabels": {"team": "not a label"}}});
    store.set("serviceexports", &export);
    let no_conflict = ["Conflict", "False", "NoConflicts"];
    let invalid = [["Valid", "False", "NoService"], ["Ready", "False", "Failed"], no_conflict];
    wait_for_conditions(&store, ("serviceexports", "web"), &invalid);
    let own = address(&pod(&lab, "n2-p1").addresses, true);
    let web = format!(
        "{{apiVersion: v1, kind: Service, metadata: {metadata}, spec: {{clusterIP: None, ports: [{{port: 80}}]}}}}\n---\n\
         {{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{{port: 80}}], \
         metadata: {{name: web, namespace: lab, labels: {{kubernetes.io/service-name: web}}}}, \
         endpoints: [{{addresses: [{own}], nodeName: n2}}, {{addresses: [192.168.77.2]}}]}}\n"
    );
    fs::write(lab.manifests().join("web.yaml"), web).unwrap();
    let valid = [["Valid", "True", "Valid"], ["Ready", "True", "Exported"], no_conflict];
    wait_for_conditions(&store, ("serviceexports", "web"), &valid);
    wait_for_endpoints(&lab, "n3", "web", &[("east", 1)]);
    let web = resolve(&lab, "n3-p1", "web");
    assert_eq!(tcp(&lab.namespace("n3-p1").unwrap(), web).unwrap().server, "n2-p1");
    let listed = shell(&lab, "weft link services --node n1");
    assert!(listed.contains("outside the pod ranges, such as 192.168.77.2"), "{listed}");
    wait_until_healthy(&lab, PATIENCE);

    // A leader that is cut off from the other nodes leaves the endpoints to their proxies.
    let leader =
        store.get("leases", "kube-system", "weft").unwrap()["spec"]["holderIdentity"].clone();
    let leader = leader.as_str().unwrap();
    let host = lab.namespace(leader).unwrap();
    nft(
        &host,
        "table inet cut { chain c { type filter hook input priority 0; iifname eth0 meta l4proto udp drop; }; }",
    );
    wait_for_endpoints(&lab, leader, "db", &[("west", 0)]);
    wait_for_problem(&lab, leader, "the link to west is down");
    let slices = objects_of(&store, "endpointslices", "db");
    assert_eq!(slices.len(), 1);
    assert_eq!(slices[0]["endpoints"][0]["conditions"]["ready"], true);
    nft(&host, "delete table inet cut");
    wait_until_healthy(&lab, PATIENCE);

    // Another implementation's import is reported and left alone.
    let spec = json!({"type": "ClusterSetIP", "ips": ["10.96.9.9"], "ports": [{"port": 80}]});
    let foreign = json!({"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceImport",
        "metadata": {"name": "theirs", "namespace": "lab"}, "spec": spec});
    store.set("serviceimports", &foreign);
    apply(&lab, "n3", &exported("theirs", WEB));
    wait_for_problem(&lab, leader, "lab/theirs belongs to another implementation");
    assert_eq!(store.get("serviceimports", "lab", "theirs").unwrap()["spec"], spec);

    shell(&lab, "weft link remove --node n2 west");
    eventually("the objects are deleted", || {
        store.get("serviceimports", "lab", "db").is_none()
            && ["services", "endpointslices"]
                .iter()
                .all(|it| objects_of(&store, it, "db").is_empty())
    });
    let role: Value = serde_saphyr::from_str(ROLE.split("---\n").next().unwrap()).unwrap();
    for request in store.requests() {
        let is_write = !["list", "watch", "get"].contains(&request.verb.as_str());
        let is_of_links = request.group == "multicluster.x-k8s.io"
            || (is_write && request.name.starts_with("import-"));
        let wanted = [
            ("apiGroups", &request.group),
            ("resources", &request.resource),
            ("verbs", &request.verb),
        ];
        let grants = |rule: &Value| {
            wanted.iter().all(|(key, value)| rule[key].as_array().unwrap().contains(&json!(value)))
        };
        assert!(
            !is_of_links || role["rules"].as_array().unwrap().iter().any(grants),
            "{request:?}"
        );
    }
    lab.finish();
}
