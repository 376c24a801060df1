//! Consistency checks for the shipped Kubernetes manifests.

// Clippy's test exemption covers only `#[test]` functions, not their helpers.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use conf::ObjectSource;
use conf::source::kubernetes::resource::WATCHED;
use group::Group;
use harness::eventually;
use k8s_openapi::api::admissionregistration::v1::{
    ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service, ServiceAccount};
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use test_support::{group, role};

const FILE: &str = "conf/kubernetes/weft.yaml";

/// The cleanup DaemonSet, which replaces the daemon on uninstall.
const REMOVE: &str = "conf/kubernetes/remove.yaml";

struct Shipped(Vec<Value>);

impl Shipped {
    fn read() -> Self {
        Self(role::documents(&fs::read_to_string(FILE).unwrap()))
    }

    fn all(&self, kind: &str) -> Vec<&Value> {
        self.0.iter().filter(|object| object["kind"] == kind).collect()
    }

    fn one(&self, kind: &str) -> &Value {
        let all = self.all(kind);
        assert_eq!(all.len(), 1, "{kind}");
        all[0]
    }

    fn pod(&self) -> &Value {
        &self.one("DaemonSet")["spec"]["template"]["spec"]
    }

    fn config(&self) -> conf::NodeConfig {
        let text = self.one("ConfigMap")["data"]["weft.toml"].as_str().unwrap();
        conf::parse(Path::new("weft.toml"), text).unwrap_or_else(|errors| panic!("{errors}"))
    }
}

fn names(list: &Value) -> BTreeSet<&str> {
    list.as_array().unwrap().iter().map(|item| item["name"].as_str().unwrap()).collect()
}

fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    ["initContainers", "containers"].into_iter().filter_map(|of| pod[of].as_array()).flatten()
}

/// Returns the fields of `object` that are missing from `known`, its typed round trip.
fn unknown_fields(object: &Value, known: &Value, place: &str) -> Vec<String> {
    match (object, known) {
        (Value::Object(fields), Value::Object(_)) => {
            let inner =
                |(name, value)| unknown_fields(value, &known[name], &format!("{place}.{name}"));
            fields.iter().flat_map(inner).collect()
        }
        (Value::Array(items), Value::Array(_)) => {
            let inner = |(ix, value)| unknown_fields(value, &known[ix], &format!("{place}[{ix}]"));
            items.iter().enumerate().flat_map(inner).collect()
        }
        (_, Value::Null) => vec![place.to_owned()],
        _ => Vec::new(),
    }
}

fn round_trip<T: DeserializeOwned + Serialize>(object: &Value) -> Value {
    let understood: T =
        serde_json::from_value(object.clone()).unwrap_or_else(|e| panic!("{e}: {object}"));
    serde_json::to_value(understood).unwrap()
}

#[test]
fn no_field_is_misspelt() {
    let read = |file| role::documents(&fs::read_to_string(file).unwrap());
    for object in [FILE, REMOVE, "conf/kubernetes/admission.yaml"].into_iter().flat_map(read) {
        let kind = object["kind"].as_str().unwrap();
        let known = match kind {
            "ClusterRole" => round_trip::<ClusterRole>(&object),
            "ClusterRoleBinding" => round_trip::<ClusterRoleBinding>(&object),
            "ConfigMap" => round_trip::<ConfigMap>(&object),
            "DaemonSet" => round_trip::<DaemonSet>(&object),
            "Role" => round_trip::<Role>(&object),
            "RoleBinding" => round_trip::<RoleBinding>(&object),
            "Secret" => round_trip::<Secret>(&object),
            "Service" => round_trip::<Service>(&object),
            "ServiceAccount" => round_trip::<ServiceAccount>(&object),
            "ValidatingAdmissionPolicy" => round_trip::<ValidatingAdmissionPolicy>(&object),
            "ValidatingAdmissionPolicyBinding" => {
                round_trip::<ValidatingAdmissionPolicyBinding>(&object)
            }
            kind => panic!("{kind}: add its type to this match"),
        };
        assert_eq!(unknown_fields(&object, &known, kind), Vec::<String>::new());
    }
    let shipped = Shipped::read();
    let mut wrong = shipped.one("DaemonSet").clone();
    wrong["spec"]["template"]["spec"]["containers"][0]["readynessProbe"] =
        Value::Object(serde_json::Map::default());
    let known = round_trip::<DaemonSet>(&wrong);
    assert_eq!(
        unknown_fields(&wrong, &known, "DaemonSet"),
        ["DaemonSet.spec.template.spec.containers[0].readynessProbe"]
    );
}

/// The cleanup DaemonSet has the daemon's name and runs on the same nodes.
#[test]
fn cleanup_daemon_set_replaces_the_daemon() {
    let shipped = Shipped::read();
    let set = shipped.one("DaemonSet");
    let image = &shipped.pod()["containers"][0]["image"];
    let other = role::documents(&fs::read_to_string(REMOVE).unwrap()).remove(0);
    assert_eq!(other["metadata"]["name"], set["metadata"]["name"]);
    assert_eq!(other["spec"]["selector"], set["spec"]["selector"]);
    let template = &other["spec"]["template"];
    assert_eq!(template["metadata"]["labels"], set["spec"]["template"]["metadata"]["labels"]);
    for field in ["tolerations", "nodeSelector", "hostNetwork"] {
        assert_eq!(template["spec"][field], shipped.pod()[field], "{field}");
    }
    assert!(containers(&template["spec"]).all(|container| container["image"] == *image));
    let page = fs::read_to_string("docs/kubernetes.md").unwrap();
    assert!(page.contains(&format!("kubectl replace -f {REMOVE}")));
}

#[test]
fn every_object_has_kind_label_and_namespace() {
    for object in Shipped::read().0 {
        let title = format!("{} {}", object["kind"], object["metadata"]["name"]);
        assert!(object["apiVersion"].is_string() && object["kind"].is_string(), "{title}");
        assert_eq!(object["metadata"]["labels"]["app.kubernetes.io/name"], "weft", "{title}");
        let is_of_cluster = object["kind"].as_str().unwrap().starts_with("ClusterRole");
        let namespace = object["metadata"]["namespace"].as_str();
        assert_eq!(namespace, (!is_of_cluster).then_some("kube-system"), "{title}");
    }
}

#[test]
fn the_roles_are_bound_to_the_daemons_account() {
    let shipped = Shipped::read();
    let accounts = shipped.all("ServiceAccount");
    let account = shipped.pod()["serviceAccountName"].as_str().unwrap();
    let found = accounts.iter().find(|it| it["metadata"]["name"] == account).unwrap();
    for (binding, role) in [("ClusterRoleBinding", "ClusterRole"), ("RoleBinding", "Role")] {
        let binding = shipped.one(binding);
        assert_eq!(binding["roleRef"]["kind"], role);
        assert_eq!(binding["roleRef"]["name"], shipped.one(role)["metadata"]["name"]);
        let subject = &binding["subjects"][0];
        assert_eq!(
            (subject["name"].as_str(), &subject["kind"]),
            (Some(account), &"ServiceAccount".into())
        );
        assert_eq!(subject["namespace"], found["metadata"]["namespace"]);
        assert_eq!(
            binding["subjects"].as_array().unwrap().len(),
            1,
            "only the daemon's account is bound"
        );
    }
}

/// The controller manager populates the Secret only if its ServiceAccount already exists.
#[test]
fn key_comes_from_a_service_account_token() {
    let shipped = Shipped::read();
    let secret = shipped.one("Secret");
    assert_eq!(secret["type"], "kubernetes.io/service-account-token");
    let account = &secret["metadata"]["annotations"]["kubernetes.io/service-account.name"];
    let place = |kind: &str, name: &Value| {
        let is_it = |it: &Value| it["kind"] == kind && it["metadata"]["name"] == *name;
        shipped.0.iter().position(is_it)
    };
    let name = &secret["metadata"]["name"];
    assert!(place("ServiceAccount", account).unwrap() < place("Secret", name).unwrap());
    let volumes = shipped.pod()["volumes"].as_array().unwrap();
    let sources = volumes.iter().find_map(|it| it["projected"]["sources"].as_array()).unwrap();
    // Both are optional, so that the daemon can name the remedy instead of waiting for its volume.
    assert!(sources.iter().all(|source| source["secret"]["optional"] == true));
    let token = sources.iter().find(|source| source["secret"]["name"] == *name).unwrap();
    let items = serde_json::json!([{ "key": "token", "path": "token" }]);
    assert_eq!(token["secret"]["items"], items);
}

/// An unprivileged counterpart of the request check in `netns/kubernetes.rs`.
#[test]
fn rbac_grants_only_watched_resources() {
    let granted = role::granted(&fs::read_to_string(FILE).unwrap());
    let read = |verb: &str| -> BTreeSet<(String, String)> {
        let rules = granted.iter().filter(|rule| rule.verb == verb);
        rules.map(|rule| (rule.group.clone(), rule.resource.clone())).collect()
    };
    let watched: BTreeSet<(String, String)> =
        WATCHED.iter().map(|it| (it.group().to_owned(), it.plural.to_owned())).collect();
    assert_eq!(read("list"), watched);
    assert_eq!(read("watch"), watched);
    assert!(granted.iter().all(|rule| rule.resource != "secrets" && rule.verb != "delete"));
    assert!(granted.iter().all(|rule| rule.verb != "*" && rule.resource != "*"));
}

#[test]
fn every_volume_is_there_and_used() {
    let shipped = Shipped::read();
    let pod = shipped.pod();
    let mounted: BTreeSet<&str> =
        containers(pod).flat_map(|container| names(&container["volumeMounts"])).collect();
    assert_eq!(mounted, names(&pod["volumes"]));
    let volumes = pod["volumes"].as_array().unwrap();
    let config = volumes.iter().find_map(|volume| volume["configMap"]["name"].as_str()).unwrap();
    assert_eq!(shipped.one("ConfigMap")["metadata"]["name"], config);
}

#[test]
fn daemon_set_selects_its_pods_and_uses_surge_updates() {
    let shipped = Shipped::read();
    let set = &shipped.one("DaemonSet")["spec"];
    assert_eq!(set["selector"]["matchLabels"], set["template"]["metadata"]["labels"]);
    assert_eq!(
        set["updateStrategy"]["rollingUpdate"],
        serde_json::json!({ "maxSurge": 1, "maxUnavailable": 0 })
    );
    let pod = shipped.pod();
    let daemon = &pod["containers"][0];
    assert!(daemon["args"].as_array().unwrap().contains(&"--take-over".into()));
    // With hostNetwork, a declared port would keep the old and new pods from running together.
    assert!(containers(pod).all(|container| container["ports"].is_null()));
    assert_eq!(pod["hostNetwork"], true);
    assert_eq!(pod["priorityClassName"], "system-node-critical");
    assert_eq!(pod["tolerations"][0]["operator"], "Exists");
    let version = format!("localhost/weft:{}", env!("CARGO_PKG_VERSION"));
    assert!(containers(pod).all(|container| container["image"] == version.as_str()), "{version}");
    assert!(containers(pod).all(|container| container["imagePullPolicy"] == "Never"));
}

/// Runs the shipped CNI installer script with the local shell in a temporary directory.
#[test]
fn cni_installer_waits_for_readiness_and_stops_promptly() {
    let shipped = Shipped::read();
    let container = &shipped.pod()["containers"][1];
    let place = tempfile::tempdir().unwrap();
    let path = |name: &str| place.path().join(name);
    for directory in ["bin", "share", "net.d", "plugins", "pod"] {
        fs::create_dir(path(directory)).unwrap();
    }
    fs::copy("conf/cni/10-weft.conflist", path("share/10-weft.conflist")).unwrap();
    fs::write(path("bin/weft-cni"), "this version").unwrap();
    let here = |text: &str| {
        text.replace("/usr/local/share/weft", &path("share").display().to_string())
            .replace("/usr/local/bin", &path("bin").display().to_string())
            .replace("/host/net.d", &path("net.d").display().to_string())
            .replace("/host/bin", &path("plugins").display().to_string())
            .replace("/run/weft-pod", &path("pod").display().to_string())
    };
    let passes = |container: &Value, probe: &str| {
        let words = container[probe]["exec"]["command"].as_array().unwrap();
        let words: Vec<String> = words.iter().map(|word| here(word.as_str().unwrap())).collect();
        Command::new(&words[0]).args(&words[1..]).status().unwrap().success()
    };
    let probe = |container: &Value| passes(container, "readinessProbe");
    let health = |word: &str| fs::write(path("pod/health"), format!("{word}\n")).unwrap();
    let plugin = || fs::read_to_string(path("plugins/weft-cni")).unwrap_or_default();

    health("not ready");
    let script = here(container["command"][2].as_str().unwrap());
    let shell = Group::start(Command::new("/bin/sh").args(["-c", &script]));
    assert!(!probe(container) && !probe(&shipped.pod()["containers"][0]));
    health("ready");
    assert!(probe(&shipped.pod()["containers"][0]));
    eventually("the runtime has its configuration", || probe(container));
    let text = fs::read_to_string(path("net.d/10-weft.conflist")).unwrap();
    assert!(text.contains("weft-cni"), "{text}");
    let plugins = fs::read_dir(path("plugins")).unwrap();
    let plugins: Vec<_> = plugins.map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(plugins, ["weft-cni"], "no other files remain");

    // Simulate a newer version that takes over, installs its plugin and then fails.
    health("standby");
    assert!(probe(&shipped.pod()["containers"][0]), "a standby daemon must stay ready");
    fs::write(path("plugins/weft-cni"), "the next version").unwrap();
    health("ready");
    eventually("the node has the plugin of its daemon", || plugin() == "this version");

    // A frozen daemon fails its liveness probe and is restarted.
    let alive = fs::File::create(path("pod/alive")).unwrap();
    assert!(passes(&shipped.pod()["containers"][0], "livenessProbe"));
    alive.set_modified(SystemTime::now() - Duration::from_secs(120)).unwrap();
    assert!(!passes(&shipped.pod()["containers"][0], "livenessProbe"));

    // Stop it as a container runtime would.
    let stopped = Instant::now();
    assert!(shell.stop().success());
    assert!(stopped.elapsed() < Duration::from_secs(5), "{:?}", stopped.elapsed());
}

#[test]
fn daemon_set_matches_the_configuration() {
    let shipped = Shipped::read();
    let config = shipped.config();
    assert_eq!(config.objects.source, ObjectSource::Kubernetes);
    let (pod, daemon) = (shipped.pod(), &shipped.pod()["containers"][0]);
    let mounts = daemon["volumeMounts"].as_array().unwrap();
    let is_mounted = |path: &Path| {
        let mut places = mounts.iter().map(|mount| mount["mountPath"].as_str().unwrap());
        places.any(|place| path.starts_with(place))
    };
    let paths = &config.paths;
    let kubelets = config.objects.kubelet_kubeconfig.as_ref().unwrap();
    let file = "/etc/weft/weft.toml".into();
    for path in [&paths.state, &paths.run, &config.overlay.key_file, kubelets, &file] {
        assert!(is_mounted(path), "{}", path.display());
    }
    // The node's name reaches the daemon.
    assert_eq!(daemon["env"][0]["valueFrom"]["fieldRef"]["fieldPath"], "spec.nodeName");
    let arguments = daemon["args"].as_array().unwrap();
    assert!(arguments.contains(
        &format!("--node-name=$({})", daemon["env"][0]["name"].as_str().unwrap()).into()
    ));
    // The DNS server listens on its Service's cluster IP.
    let dns = shipped.one("Service");
    assert_eq!(dns["spec"]["clusterIP"], config.dns.addresses[0].to_string());
    assert!(dns["spec"]["selector"].is_null(), "the Service has no backing pods");
    assert_eq!(pod["dnsPolicy"], "Default");
}

#[test]
fn weft_accepts_its_own_manifest() {
    let manifests = conf::cluster::parse::parse(&fs::read_to_string(FILE).unwrap());
    assert!(manifests.refused.is_empty(), "{:?}", manifests.refused);
    assert_eq!(manifests.accepted.len(), 2, "the Service and the Secret");
}

#[test]
fn kustomization_resources_exist() {
    let text = fs::read_to_string("conf/kubernetes/kustomization.yaml").unwrap();
    let kustomization: Value = role::documents(&text).remove(0);
    for resource in kustomization["resources"].as_array().unwrap() {
        let path = Path::new("conf/kubernetes").join(resource.as_str().unwrap());
        assert!(path.is_file(), "{}", path.display());
    }
    let recipe = fs::read_to_string("conf/kubernetes/image-root").unwrap();
    for name in ["weft", "weftd", "weft-cni"] {
        assert!(recipe.contains(&format!("/usr/local/bin/{name}")), "{name}");
    }
}
