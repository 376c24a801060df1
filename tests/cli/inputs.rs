//! Black-box tests of manifests as people and other tools write them.

use std::fs;
use std::process::{Command, Output};

use serde_json::{Value, json};

const CLIENT: &str = "
{apiVersion: v1, kind: Pod, metadata: {name: client, namespace: lab}, spec: {nodeName: n1},
 status: {podIP: 10.244.1.2}}
";

const POD: &str = "
{apiVersion: v1, kind: Pod, metadata: {name: api-1, namespace: lab, labels: {app: api}},
 spec: {nodeName: n1, hostname: first, subdomain: api}, status: {podIP: 10.244.1.3}}
";

const SERVICE: &str = "
{apiVersion: v1, kind: Service, metadata: {name: api, namespace: lab},
 spec: {selector: {app: api}, ports: [{port: 80}]}}
";

/// Allows port 80 only.
const POLICY: &str = "\
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: http
  namespace: lab
spec:
  podSelector: {}
  ingress:
  - ports: [{port: 80}]
";

fn workload(kind: &str, meta: &str, spec: &str, pod: &str) -> String {
    format!(
        "{{apiVersion: apps/v1, kind: {kind}, metadata: {{namespace: lab, {meta}}}, spec: {{{spec}
         template: {{metadata: {{labels: {{app: api}}}}, spec: {{{pod}}}}}}}}}"
    )
}

fn file(documents: &[&str]) -> String {
    documents.join("\n---\n")
}

/// Runs `weft COMMAND FILE`.
fn weft(command: &str, file: impl AsRef<[u8]>) -> Output {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("in.yaml");
    fs::write(&path, file).unwrap();
    Command::new(env!("CARGO_BIN_EXE_weft")).args(command.split(' ')).arg(path).output().unwrap()
}

fn json(command: &str, file: impl AsRef<[u8]>) -> Value {
    let output = weft(&format!("{command} -o json --manifests"), file);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

fn explain(to: &str, port: u16, file: impl AsRef<[u8]>) -> Value {
    json(&format!("explain --from lab/client --to {to} --port {port}"), file)
}

/// Returns the exit code and output of `weft validate`.
fn validate(file: impl AsRef<[u8]>) -> (i32, String) {
    let output = weft("validate", file);
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

/// Returns the verdicts for ports 80 and 81 of the pod.
fn verdicts(file: &[u8]) -> [Value; 2] {
    [80, 81].map(|port| explain("lab/api-1", port, file)["verdict"].clone())
}

fn addresses(name: &str, file: &str) -> Vec<String> {
    let answer = json(&format!("dns query {name}.lab.svc.cluster.local"), file);
    let records = answer["answer"].as_array().unwrap().iter();
    records.map(|record| record["data"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn policies_that_kubectl_accepts_are_enforced() {
    let annotated = |note: &str| {
        POLICY.replace("  name:", &format!("  annotations:\n    note: {note}\n  name:"))
    };
    let json = r#"{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "http", "namespace": "lab"},
        "spec": {"ingress": [{"ports": [{"port": 80}]}]}}"#;
    for policy in [
        annotated("'{\n      \"a\": 1\n    }'"),
        annotated("\"one\ntwo\\\n\tthree\""),
        annotated("'one\ntwo'").replace('\n', "\r\n"),
        annotated("'one'#comment"),
        annotated(""),
        annotated("12e4567"),
        POLICY.replace("[{port: 80}]", "[\n\t{port: 80}\n]"),
        POLICY.replace("80", "0120"),
        POLICY.replace("80", "80.0"),
        format!("\u{feff}{POLICY}"),
        format!("{{apiVersion: v1, kind: list, items: [{json}]}}"),
    ] {
        let text = file(&[CLIENT, POD, &policy]);
        let (code, output) = validate(&text);
        assert_eq!(code, 0, "{policy}\n{output}");
        assert_eq!(verdicts(text.as_bytes()), ["forward", "drop"], "{policy}");
    }
    let (_, output) = validate(format!("{json}\n{}", json.replace("lab", "other")));
    assert!(output.ends_with("2 accepted, 0 refused, 0 ignored\n"), "{output}");
}

#[test]
fn encodings_that_kubectl_accepts_are_read() {
    let text = file(&[CLIENT, POD, POLICY]);
    let units = || "\u{feff}".encode_utf16().chain(text.encode_utf16());
    for bytes in [
        units().flat_map(u16::to_le_bytes).collect(),
        units().flat_map(u16::to_be_bytes).collect(),
        [b"# caf\xe9\n", text.as_bytes()].concat(),
        text.replace('\n', "\r").into_bytes(),
    ] {
        assert_eq!(validate(&bytes).0, 0);
        assert_eq!(verdicts(&bytes), ["forward", "drop"]);
    }
}

#[test]
fn policies_that_cannot_be_loaded_fail_closed() {
    let version = |version| POLICY.replace("networking.k8s.io/v1", version);
    let kind = |kind| POLICY.replace("kind: NetworkPolicy", kind);
    let item = format!("- {}", POLICY.replace('\n', "\n  "));
    let cluster = "apiVersion: policy.networking.k8s.io/v1alpha2\nkind: ClusterNetworkPolicy\n\
                   metadata: {name: all}\n";
    let admin_spec = "spec: {tier: Admin, priority: 1, subject: {namespaces: {}}}\n";
    let service = "apiVersion: v1\nkind: Service\nmetadata: {name: a, namespace: other}\n";
    for (policy, message) in [
        (version("extensions/v1beta1"), "use networking.k8s.io/v1"),
        (version("v1"), "use networking.k8s.io/v1"),
        (version("networking.k8s.io"), "use networking.k8s.io/v1"),
        (version("policy.networking.k8s.io/v1"), "use networking.k8s.io/v1"),
        (kind("kind: networkpolicy"), "did you mean NetworkPolicy"),
        (kind("kind: NETWORKPOLICY"), "did you mean NetworkPolicy"),
        (kind("kind: ＮｅｔｗｏｒｋPolicy"), "must consist of ASCII"),
        (kind("Kind: NetworkPolicy"), "kind: Required value"),
        (POLICY.replace("}]", "}"), "invalid YAML"),
        (POLICY.replace("  name:", "\tname:"), "invalid YAML"),
        (format!("{POLICY}  podSelector: {{}}\n"), "key: podSelector; remove one"),
        (item.clone(), "got a list"),
        (format!("kind: List\nitems:\n{item}"), "apiVersion: Required value"),
        (format!("apiVersion: v1\nkind: List\nitem:\n{item}"), "items: Required value"),
        (format!("apiVersion: v1\nkind: List\nitems:\n{item}]"), "invalid YAML"),
        (format!("{service}{POLICY}"), "invalid YAML"),
        (format!("{service}--\n{POLICY}"), "invalid YAML"),
        (format!("{service} ---\n{POLICY}"), "invalid YAML"),
        (format!("{POLICY}kind: NetworkPolicy\n"), "invalid YAML"),
        (POLICY.replace("  namespace:", "namespace:"), "unknown field"),
        (format!("{cluster}{admin_spec}ingress: [{{action: Deny}}]"), "unknown field"),
        (format!("{cluster}spec: ["), "for all pods in the cluster"),
        (format!("{cluster}sepc: {{}}"), "for all pods in the cluster"),
    ] {
        let text = file(&[CLIENT, POD, &policy]);
        let (code, output) = validate(&text);
        assert!(code == 1 && output.contains(message), "{policy}\n{output}");
        assert!(output.ends_with("2 accepted, 1 refused, 0 ignored\n"), "{policy}\n{output}");
        assert_eq!(verdicts(text.as_bytes()), ["drop", "drop"], "{policy}");
    }
}

#[test]
fn every_policy_of_a_concatenated_document_fails_closed() {
    let text = file(&[CLIENT, POD, &format!("{}{POLICY}", POLICY.replace("lab", "other"))]);
    assert_eq!(verdicts(text.as_bytes()), ["drop", "drop"]);
}

#[test]
fn misindented_egress_rules_fail_closed() {
    for field in ["egress: [{ports: [{port: 53}]}]", "policyTypes: [Egress]"] {
        // The policy selects only the client.
        let selector = "{matchExpressions: [{key: app, operator: DoesNotExist}]}";
        let policy = format!("{}{field}", POLICY.replace("{}", selector));
        assert_eq!(verdicts(file(&[CLIENT, POD, &policy]).as_bytes()), ["drop", "drop"], "{field}");
    }
}

#[test]
fn unparsable_documents_isolate_no_unrelated_pods() {
    let broken = POLICY.replace("}]", "}");
    let embedded = POLICY.replace('\n', "\n    ");
    for document in [
        broken.replace("lab", "other"),
        broken.replace("networking.k8s.io/v1", "projectcalico.org/v3"),
        format!("apiVersion: v1\nkind: ConfigMap\ndata:\n  a: |\n    {embedded}\n]"),
    ] {
        let text = file(&[CLIENT, POD, &document]);
        assert_eq!(validate(&text).0, 1, "{document}");
        assert_eq!(verdicts(text.as_bytes()), ["forward", "forward"], "{document}");
    }
}

#[test]
fn a_policy_of_another_network_plugin_is_invalid() {
    let policy = POLICY.replace("networking.k8s.io/v1", "projectcalico.org/v3");
    let (code, output) = validate(file(&[POD, &policy]));

    assert_eq!(code, 1, "{output}");
    assert!(output.contains("NetworkPolicy lab/http is for another network plugin"), "{output}");
}

#[test]
fn misspelled_kinds_are_rejected() {
    for (from, to, message) in [
        ("kind: Service", "kind: service", "did you mean Service in v1?"),
        ("kind: Service", "kind: Servcie", "did you mean Service in v1?"),
        ("kind: Service", "kind: endpoints", "did you mean Endpoints in v1?"),
        ("v1", "apps/v1", "for Service; use v1"),
    ] {
        let (code, output) = validate(SERVICE.replace(from, to));
        assert!(code == 1 && output.contains(message), "{output}");
    }
}

#[test]
fn summary_counts_objects_and_not_errors() {
    let (_, output) = validate(SERVICE.replace("{port: 80}", "{port: 0, protocol: tcp}"));
    assert_eq!(output.matches("in.yaml:").count(), 2, "{output}");
    assert!(output.ends_with("0 accepted, 1 refused, 0 ignored\n"), "{output}");
}

#[test]
fn parsing_stops_at_the_list_limit() {
    let (code, output) = validate(format!("[{}0]", "0,".repeat(8 << 20)));
    assert!(code == 1 && output.contains("more than 250000 items"), "{output}");
}

#[test]
fn endpoints_objects_back_services_without_a_selector() {
    let endpoints = "{apiVersion: v1, kind: Endpoints, metadata: {name: api, namespace: lab},
        subsets: [{addresses: [{ip: 192.0.2.7}], notReadyAddresses: [{ip: 192.0.2.9}],
                   ports: [{port: 80}]},
                  {addresses: [{ip: 192.0.2.8}], ports: [{port: 8080}]}]}";
    let manual = SERVICE.replace("selector: {app: api}, ", "");
    let found = |service| explain("lab/api", 80, file(&[CLIENT, POD, service, endpoints]));
    assert_eq!(found(&manual)["endpoints"], json!(["192.0.2.7:80", "192.0.2.8:8080"]));
    assert_eq!(found(SERVICE)["endpoints"], json!(["10.244.1.3:80"]));
}

#[test]
fn slices_labeled_headless_are_published_but_not_proxied() {
    let slice = "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4,
        metadata: {name: api, namespace: lab,
          labels: {kubernetes.io/service-name: api, service.kubernetes.io/headless: ''}},
        endpoints: [{addresses: [192.0.2.7]}], ports: [{port: 80}]}";
    assert_eq!(explain("lab/api", 80, file(&[CLIENT, SERVICE, slice]))["verdict"], "reject");
    let headless = SERVICE.replace("spec: {", "spec: {clusterIP: None, ");
    assert_eq!(addresses("api", &file(&[&headless, slice])), ["192.0.2.7"]);
}

#[test]
fn every_load_balancer_address_is_served() {
    let service = SERVICE.replace(
        "spec: {",
        "status: {loadBalancer: {ingress: [{ip: 192.0.2.1}, {ip: 192.0.2.2}]}},
         spec: {type: LoadBalancer, ",
    );
    for address in ["192.0.2.1", "192.0.2.2"] {
        let found = explain(address, 80, file(&[CLIENT, POD, &service]));
        assert_eq!(found["endpoints"], json!(["10.244.1.3:80"]), "{address}");
    }
}

#[test]
fn host_network_workloads_are_endpoints_and_in_the_matrix() {
    let agent = workload("DaemonSet", "name: agent", "", "hostNetwork: yes");
    let node = "{apiVersion: v1, kind: Node, metadata: {name: n2},
        status: {addresses: [{type: InternalIP, address: 192.0.2.12}]}}";
    for (node, endpoint) in [("", "198.18.0.1:80"), (node, "192.0.2.12:80")] {
        let text = file(&[CLIENT, SERVICE, &agent, node]);
        let found = explain("lab/api", 80, &text);
        assert_eq!(found["verdict"], "forward", "{found}");
        assert_eq!(found["endpoints"], json!([endpoint]));
        assert_eq!(json("policy matrix --port 80", &text)["lab/client"]["lab/agent"], true);
    }
}

#[test]
fn owners_in_a_dump_add_no_pods() {
    let owned = |kind, name| format!("ownerReferences: [{{kind: {kind}, name: {name}}}], name:");
    let deployment = workload("Deployment", "name: api", "", "");
    let set = workload("ReplicaSet", &format!("{} api-5d", owned("Deployment", "api")), "", "");
    let pod = POD.replace("{name:", &format!("{{{}", owned("ReplicaSet", "api-5d")));
    let endpoints = |documents: &[&str]| {
        explain("lab/api", 80, file(&[CLIENT, SERVICE, &file(documents)]))["endpoints"].clone()
    };
    for dump in [&[&*pod, &set][..], &[&pod, &deployment], &[&pod, &set, &deployment]] {
        assert_eq!(endpoints(dump), json!(["10.244.1.3:80"]), "{dump:?}");
    }
    assert_eq!(endpoints(&[&set, &deployment]), endpoints(&[&deployment]));
}

#[test]
fn stateful_set_replicas_have_dns_names() {
    let set = workload("StatefulSet", "name: db", "serviceName: api, replicas: 2,", "");
    let text = file(&[&set, &SERVICE.replace("spec: {", "spec: {clusterIP: None, ")]);
    let mut all = addresses("api", &text);
    let mut each = [addresses("db-0.api", &text), addresses("db-1.api", &text)].concat();
    all.sort();
    each.sort();
    assert_eq!((all.len(), &all), (2, &each));
    assert_eq!(addresses("db-2.api", &text), [""; 0]);
}

#[test]
fn endpoints_of_a_cluster_ip_service_have_dns_names() {
    assert_eq!(addresses("first.api", &file(&[POD, SERVICE])), ["10.244.1.3"]);
    assert_eq!(addresses("second.api", &file(&[POD, SERVICE])), [""; 0]);
    let unnamed = POD.replace("hostname: first, ", "");
    assert_eq!(addresses("10-244-1-3.api", &file(&[&unnamed, SERVICE])), ["10.244.1.3"]);
}

#[test]
fn fields_without_effect_are_accepted_with_a_note() {
    let port = "spec: {containers: [{ports: [{containerPort: 80, hostPort: 8080}]}], ";
    for (text, note) in [
        (POD.replace("spec: {", port), "hostPort: has no effect"),
        ("{apiVersion: v1, kind: Node, metadata: {name: a, namespace: b}}".into(), "ignored on a"),
    ] {
        let (code, output) = validate(text);
        assert!(code == 0 && output.contains(note), "{output}");
    }
}
