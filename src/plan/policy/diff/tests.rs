use conf::cluster::parse::parse;
use conf::source::Directory;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::*;
use crate::compile::policies::Scope;

fn evaluator(objects: &[Value]) -> Evaluator {
    let manifests =
        parse(&json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string());
    assert!(manifests.refused.is_empty(), "{:?}", manifests.refused);
    let mut state = ClusterState::default();
    state.apply(Directory::new().set_file("a.json", manifests));
    Evaluator::new(state, Scope::All)
}

fn pod(number: u32, namespace: &str, label: u32, port: u32) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": format!("p{number}"), "namespace": namespace,
                     "labels": {"a": label.to_string()}},
        "spec": {"nodeName": "n1",
                 "containers": [{"ports": [{"name": "web", "containerPort": port}]}]},
        "status": {"podIP": format!("10.244.1.{}", number + 2)}
    })
}

fn policy(number: u32, namespace: &str, spec: &Value) -> Value {
    let metadata = json!({"name": format!("s{number}"), "namespace": namespace});
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
           "metadata": metadata, "spec": spec})
}

fn label(value: u32) -> Value {
    json!({"matchLabels": {"a": value.to_string()}})
}

#[test]
fn evaluations_grow_linearly_with_one_policy_per_pod() {
    let evaluations = |pods: u32| {
        let of = |offset| {
            let objects = (0..pods).flat_map(|ix| {
                let rule = json!({"from": [{"podSelector": label((ix + offset) % pods)}],
                                  "ports": [{"port": 8000 + ix % 20}]});
                let spec = json!({"podSelector": label(ix), "ingress": [rule]});
                [pod(ix, "a", ix, 80), policy(ix, "a", &spec)]
            });
            evaluator(&objects.collect::<Vec<_>>())
        };
        let (difference, evaluations) = compare_counting(&of(1), &of(2)).unwrap();
        assert_eq!(difference.pairs.len(), 2 * pods as usize);
        evaluations
    };
    assert_eq!(evaluations(120), 3 * evaluations(40));
}

fn random_cluster(rng: &mut StdRng) -> Evaluator {
    let mut pick = |count: u32| rng.random_range(0..count);
    let namespace = |ix: u32| if ix == 0 { "a" } else { "b" };
    let mut objects = vec![json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
        "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}
    })];
    objects.extend((0..12).map(|ix| pod(ix, namespace(pick(2)), pick(3), 80 + pick(2))));
    objects[1]["spec"]["hostNetwork"] = true.into();
    objects[1]["status"] = json!({});
    objects[2]["status"] = objects[3]["status"].clone();
    for ix in 0..4 {
        let mut rule = |key: &str| {
            let named = json!({"matchLabels": {"kubernetes.io/metadata.name": namespace(pick(2))}});
            let except = format!("10.244.1.{}/30", 4 * pick(4));
            let peer = match pick(3) {
                0 => json!({"podSelector": label(pick(3))}),
                1 => json!({"namespaceSelector": named}),
                _ => json!({"ipBlock": {"cidr": "10.244.1.0/28", "except": [except]}}),
            };
            let port = if pick(2) == 0 { json!("web") } else { json!(80 + pick(2)) };
            json!([{key: [peer], "ports": [{"port": port}]}])
        };
        let (ingress, egress) = (rule("from"), rule("to"));
        let spec = json!({"podSelector": label(pick(3)), "ingress": ingress, "egress": egress});
        objects.push(policy(ix, namespace(pick(2)), &spec));
    }
    let pods = json!({"pods": {"namespaceSelector": {}, "podSelector": label(pick(3))}});
    objects.push(json!({
        "apiVersion": "policy.networking.k8s.io/v1alpha1", "kind": "AdminNetworkPolicy",
        "metadata": {"name": "admin"},
        "spec": {"priority": 1, "subject": {"namespaces": {}},
                 "ingress": [{"action": "Deny", "from": [pods]}]}
    }));
    evaluator(&objects)
}

#[test]
fn memoized_verdicts_equal_direct_evaluation() {
    for seed in 0..40 {
        let evaluator = random_cluster(&mut StdRng::seed_from_u64(seed));
        let pods: Vec<&PodView> = evaluator.pods().map(|view| &**view).collect();
        assert_eq!(pods.len(), 12);
        let probes = Ranges::of([evaluator.state()]).probes();
        let mut verdicts = Verdicts::new(&evaluator, &pods, &probes);
        let pairs = (0..12).flat_map(|from| (0..12).map(move |to| (from, to)));
        for (from, to) in pairs.filter(|(from, to)| from != to) {
            let ends = addresses_of(pods[from], pods[to])[0];
            let [egress, ingress] = verdicts.between(from, to, ends);
            for (ix, traffic) in probes.iter().enumerate() {
                let direct = evaluator.judge(ends.0, ends.1, *traffic);
                assert_eq!(
                    (egress[ix], ingress[ix]),
                    (direct.egress.passes(), direct.ingress.passes()),
                    "seed {seed}: {ends:?} {traffic:?}"
                );
            }
        }
    }
}
