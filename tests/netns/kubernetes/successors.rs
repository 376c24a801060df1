//! A pod that has no object, or the name of a deleted one, as a node with a lagging watch sees it.

use lab::WORLD;
use plan::explain::{Query, Verdict};
use serde_json::{Value, json};
use vswitch::verdict::Reason;

use super::Cluster;
use crate::common::container::{Container, call};
use crate::common::service::{serve, tcp, udp_socket};
use crate::common::{eventually, require_labs, wait_for_problem};

fn pod(name: &str, app: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": "default", "labels": {"app": app}},
        "spec": {"containers": [{"name": "c", "image": "c"}]},
    })
}

#[test]
fn a_recreated_pod_on_another_node_does_not_inherit_labels() {
    require_labs();
    let mut cluster = Cluster::new("namesake", 2, "");
    cluster.lab.add_nodes(2).unwrap();
    let server = cluster.lab.add_pod_as("n1", "default", [].into()).unwrap();
    let Cluster { lab, store, .. } = &cluster;
    let admin = lab.admin("n1").unwrap();

    let policy = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "only-trusted", "namespace": "default"},
        "spec": {"podSelector": {}, "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "trusted"}}}]}]},
    });
    store.set("pods", &pod(&server, "server"));
    store.set("pods", &pod("client", "trusted"));
    store.set("networkpolicies", &policy);
    eventually("n1 has the objects", || {
        let accepted = admin.objects().unwrap().accepted;
        ["client", "only-trusted"].iter().all(|name| accepted.iter().any(|it| it.name == *name))
    });

    let container = Container::new(lab, "n2", "client");
    let attach = |uid: &str| {
        let mut add = container.command("ADD");
        let arguments = format!("K8S_POD_NAMESPACE=default;K8S_POD_NAME=client;K8S_POD_UID={uid}");
        add.env("CNI_ARGS", arguments);
        call(add, &container.config()).unwrap();

        eventually("n1 has heard of the pod", || {
            admin.map_pods().unwrap().iter().any(|pod| pod.uid.as_deref() == Some(uid))
        });
        lab.admin("n2").unwrap().pods().unwrap()[0].addresses[0].to_string()
    };
    let explain = |from: &str| {
        admin.explain(&Query {
            from: from.to_owned(),
            to: format!("default/{server}"),
            port: "80".into(),
            protocol: None,
            node: Some("n1".into()),
        })
    };
    let is_admitted = |from: &str| explain(from).unwrap().answer.verdict == Verdict::Forward;

    let original = store.get("pods", "default", "client").unwrap();
    let address = attach(original["metadata"]["uid"].as_str().unwrap());
    eventually("the object's own pod is admitted", || is_admitted(&address));
    container.del();

    let address = attach("0d1f5a2c-0000-4000-8000-00000000a001");
    assert!(!is_admitted(&address));

    // Without the predecessor's object, gossip alone identifies the pod.
    store.delete("pods", "default", "client");
    eventually("the pod is known by its name", || {
        explain("default/client").is_ok_and(|explained| explained.details.from.contains(&address))
    });

    cluster.lab.finish();
}

#[test]
fn a_force_deleted_pod_does_not_take_the_labels_of_its_successor() {
    require_labs();
    let mut cluster = Cluster::new("outlived", 1, "");
    cluster.lab.add_nodes(1).unwrap();
    let Cluster { lab, store, .. } = &cluster;

    let policy = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "closed", "namespace": "default"},
        "spec": {"podSelector": {"matchLabels": {"app": "closed"}}, "policyTypes": ["Egress"]},
    });
    store.set("networkpolicies", &policy);
    store.set("pods", &pod("client", "closed"));

    let object = store.get("pods", "default", "client").unwrap();
    let uid = object["metadata"]["uid"].as_str().unwrap();
    let container = Container::new(lab, "n1", "client");
    let mut add = container.command("ADD");
    add.env("CNI_ARGS", format!("K8S_POD_NAMESPACE=default;K8S_POD_NAME=client;K8S_POD_UID={uid}"));
    call(add, &container.config()).unwrap();

    serve(lab, WORLD, 8080);
    let socket = udp_socket(&container.namespace, ([203, 0, 113, 10], 8080).into()).unwrap();
    socket.set_nonblocking(true).unwrap();
    let await_drop = |reason: Reason| {
        let before = lab.dropped("n1", reason);
        eventually(reason.as_str(), || {
            socket.send(b"?").is_ok() && lab.dropped("n1", reason) > before
        });
    };
    await_drop(Reason::PolicyDeniedEgress);

    store.delete("pods", "default", "client");
    store.set("pods", &pod("client", "open"));
    await_drop(Reason::PolicyPending);
    assert!(socket.recv(&mut [0; 99]).is_err(), "the pod has reached the server");

    cluster.lab.finish();
}

#[test]
fn a_pod_without_an_object_is_closed_and_reported_only_if_a_policy_could_select_it() {
    require_labs();
    let mut cluster = Cluster::new("orphans", 1, "");
    cluster.lab.add_nodes(1).unwrap();
    let Cluster { lab, store, .. } = &cluster;
    serve(lab, "n1", 8080);

    let set_policy = |namespace: &str| {
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"name": "db", "namespace": namespace},
            "spec": {"podSelector": {"matchLabels": {"app": "db"}}},
        });
        store.set("networkpolicies", &policy);
    };
    let attach = |name: &str, uid: &str| {
        let container = Container::new(lab, "n1", name);
        let mut add = container.command("ADD");
        add.env(
            "CNI_ARGS",
            format!("K8S_POD_NAMESPACE=default;K8S_POD_NAME={name};K8S_POD_UID={uid}"),
        );
        call(add, &container.config()).unwrap();
        container
    };
    let is_listed = |name: &str| {
        let accepted = lab.admin("n1").unwrap().objects().unwrap().accepted;
        accepted.iter().any(|object| object.name == name)
    };
    let works = |pod: &Container| tcp(&pod.namespace, ([192, 168, 77, 1], 8080).into()).is_ok();

    set_policy("other");
    store.set("pods", &pod("deleted", "web"));
    eventually("n1 has the objects", || is_listed("db") && is_listed("deleted"));
    let object = store.get("pods", "default", "deleted").unwrap();
    let deleted = attach("deleted", object["metadata"]["uid"].as_str().unwrap());
    let from_file = attach("static", "5a2c0d1f5a2c0d1f5a2c0d1f5a2c0d1f");
    let late = attach("late", "0d1f5a2c-0000-4000-8000-00000000a001");
    eventually("the pod with an object works", || works(&deleted));

    store.delete("pods", "default", "deleted");
    eventually("the object is gone", || !is_listed("deleted"));
    assert!(!works(&late));
    assert!(works(&deleted) && works(&from_file));
    wait_for_problem(lab, "n1", "the pod default/late has no network");

    set_policy("default");
    eventually("the others are closed too", || !works(&deleted) && !works(&from_file));
    cluster.lab.finish();
}
