//! The Helm chart, rendered by `helm template` and compared with the plain manifest.

use std::path::Path;
use std::process::{Command, Output};

use harness::require_programs;
use serde_json::Value;

fn documents(text: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(text).unwrap()
}

fn helm_template(values: &[&str]) -> Output {
    require_programs(&[("helm", "kubernetes-helm in conda-forge")]);
    let mut helm = Command::new("helm");
    helm.args(["template", "weft", "conf/kubernetes"]);
    helm.args(values.iter().flat_map(|value| ["--set", value])).output().unwrap()
}

fn render(values: &[&str]) -> Vec<Value> {
    let output = helm_template(values);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    documents(&String::from_utf8(output.stdout).unwrap())
}

fn object<'a>(objects: &'a [Value], kind: &str) -> &'a Value {
    objects.iter().find(|object| object["kind"] == kind).unwrap()
}

fn config(objects: &[Value]) -> conf::NodeConfig {
    let text = object(objects, "ConfigMap")["data"]["weft.toml"].as_str().unwrap();
    conf::parse(Path::new("weft.toml"), text).unwrap()
}

fn pod_template(objects: &[Value]) -> &Value {
    &object(objects, "DaemonSet")["spec"]["template"]
}

#[test]
fn default_values_render_the_plain_manifest() {
    // The plain manifest grants the permissions for a pool, but has none.
    let mut rendered = render(&["loadBalancerPool={192.0.2.0/28}"]);
    let map = rendered.iter_mut().find(|object| object["kind"] == "ConfigMap").unwrap();
    let text = &mut map["data"]["weft.toml"];
    *text = text.as_str().unwrap().replace("load_balancer_pool = [\"192.0.2.0/28\"]\n", "").into();
    let daemon_set = rendered.iter_mut().find(|object| object["kind"] == "DaemonSet").unwrap();
    let metadata = daemon_set["spec"]["template"]["metadata"].as_object_mut().unwrap();
    let checksum = metadata.remove("annotations").unwrap();
    assert_eq!(Vec::from_iter(checksum.as_object().unwrap().keys()), ["checksum/values"]);

    let mut plain = documents(include_str!("../../conf/kubernetes/weft.yaml"));
    plain.extend(documents(include_str!("../../conf/kubernetes/admission.yaml")));
    // Helm sorts objects into installation order.
    for objects in [&mut rendered, &mut plain] {
        objects.sort_by_key(|object| format!("{} {}", object["kind"], object["metadata"]["name"]));
    }
    assert_eq!(rendered, plain);
}

#[test]
fn service_status_is_granted_only_with_a_pool() {
    let is_granted =
        |values| object(&render(values), "ClusterRole").to_string().contains("services/status");
    assert!(!is_granted(&[]));
    assert!(is_granted(&["loadBalancerPool={192.0.2.0/28}"]));
    assert!(is_granted(&["extraConfig.services=load_balancer_pool = [\"192.0.2.0/28\"]"]));
    let named = ["extraConfig.pools\\.dmz=addresses = [\"192.0.2.0/28\"]"];
    assert!(is_granted(&named));
    assert!(config(&render(&named)).pools.contains_key("dmz"));
    let pool = config(&render(&["loadBalancerPool={192.0.2.0/28}"])).services.load_balancer_pool;
    assert_eq!(pool, ["192.0.2.0/28".parse().unwrap()]);
}

#[test]
fn unprivileged_variant_matches_the_kustomize_component() {
    let objects = render(&["privileged=false,admissionPolicy=false"]);
    let patch = documents(include_str!("../../conf/kubernetes/unprivileged/patch.yaml"));
    let [rendered, patch] =
        [&objects, &patch].map(|all| &pod_template(all)["spec"]["containers"][0]);
    for field in ["name", "command", "securityContext"] {
        assert_eq!(rendered[field], patch[field], "{field}");
    }
    assert!(objects.iter().all(|object| object["kind"] != "ValidatingAdmissionPolicy"));
}

#[test]
fn k3s_selects_its_ranges_and_kubeconfig() {
    let objects = render(&["k3s=true"]);
    let config = config(&objects);
    assert_eq!(config.lease.ranges, ["10.42.0.0/16".parse().unwrap()]);
    assert_eq!(config.services.ranges, ["10.43.0.0/16".parse().unwrap()]);
    assert_eq!(object(&objects, "Service")["spec"]["clusterIP"], "10.43.0.10");
    let volumes = pod_template(&objects)["spec"]["volumes"].as_array().unwrap();
    let kubelet = volumes.iter().find(|volume| volume["name"] == "kubelet").unwrap();
    assert_eq!(kubelet["hostPath"]["path"], "/var/lib/rancher/k3s/agent/kubelet.kubeconfig");
}

#[test]
fn values_reach_the_objects() {
    let objects = render(&[
        "image.repository=registry.example.com/weft,image.tag=20260101,image.pullPolicy=Always",
        // Each range is the default of the other setting.
        "podRanges={10.96.0.0/12},serviceRanges={10.244.0.0/16},dnsAddress=10.244.0.10",
        "clusterDomain=example.org,apiServers={https://192.0.2.1:6443}",
        "extraConfig.policy=audit = true,extraConfig.dns=ttl_s = 9,imagePullSecrets[0].name=pull",
    ]);
    let config = config(&objects);
    assert_eq!(config.lease.ranges, ["10.96.0.0/12".parse().unwrap()]);
    assert_eq!(config.services.ranges, ["10.244.0.0/16".parse().unwrap()]);
    assert_eq!(config.dns.addresses[0].to_string(), "10.244.0.10");
    assert_eq!(config.dns.domain, "example.org".parse().unwrap());
    assert_eq!(config.objects.api_servers.len(), 1);
    assert!(config.policy.audit);
    assert_eq!(config.dns.ttl_s, 9);
    assert_eq!(pod_template(&objects)["spec"]["imagePullSecrets"][0]["name"], "pull");
    for container in pod_template(&objects)["spec"]["containers"].as_array().unwrap() {
        assert_eq!(container["image"], "registry.example.com/weft:20260101");
        assert_eq!(container["imagePullPolicy"], "Always");
    }
    assert_ne!(pod_template(&objects)["metadata"], pod_template(&render(&[]))["metadata"]);
}

#[test]
fn features_have_values_that_combine_with_extra_settings() {
    let settings = config(&render(&[
        "fastPath=required,directRouting=true,bgp.asn=4200000000,bgp.routers={10.0.0.1 as 1}",
        "extraConfig.bgp=hold_time_s = 30",
    ]));
    assert_eq!(settings.fast_path.mode, conf::FastPathMode::Required);
    assert!(settings.routing.direct);
    let bgp = settings.bgp;
    assert_eq!((bgp.asn, bgp.routers.len(), bgp.hold_time_s), (Some(4_200_000_000), 1, 30));
    let settings = config(&render(&["encryption=require,fastPath=required"]));
    assert_eq!(settings.encryption.mode, conf::EncryptionMode::Require);
}

/// Old and new pods share the ConfigMap, and release 0.1.3 rejects the value.
#[test]
fn automatic_encryption_is_not_written() {
    let objects = render(&["encryption=auto,directRouting=true"]);
    assert_eq!(config(&objects).encryption.mode, conf::EncryptionMode::Auto);
    assert!(!Value::from(objects).to_string().contains("[encryption]"));

    let settings = config(&render(&["encryption=off,directRouting=true"]));
    assert_eq!(settings.encryption.mode, conf::EncryptionMode::Off);
}

/// YAML reads an unquoted `off` as false.
#[test]
fn false_means_off() {
    let settings = config(&render(&["encryption=false,fastPath=false"]));
    assert_eq!(settings.encryption.mode, conf::EncryptionMode::Off);
    assert_eq!(settings.fast_path.mode, conf::FastPathMode::Off);
    let objects = render(&["fastPath=false,ingress.enabled=true,ingress.nginx=false"]);
    let text = Value::from(objects).to_string();
    assert!(text.contains("--nginx=off") && text.contains(r#"mode = \"off\""#));
}

#[test]
fn the_bgp_password_is_mounted_from_a_secret() {
    let objects = render(&["bgp.asn=1,bgp.routers={10.0.0.1 as 2},bgp.passwordSecret=md5"]);
    assert_eq!(config(&objects).bgp.password_file, Some("/etc/weft-keys/bgp-password".into()));
    let secret = &pod_template(&objects)["spec"]["volumes"][1]["projected"]["sources"][1]["secret"];
    assert_eq!(
        (&secret["name"], &secret["items"][0]["path"]),
        (&"md5".into(), &"bgp-password".into())
    );
}

#[test]
fn dual_stack_needs_only_the_ranges() {
    for (ranges, address) in
        [("10.97.0.0/16,fd00:97::/112", "10.97.0.10"), ("fd00:97::/112,10.97.0.0/16", "fd00:97::a")]
    {
        let ranges = format!("serviceRanges={{{ranges}}},podRanges={{10.244.0.0/16,fd00:10::/56}}");
        assert_eq!(config(&render(&[&ranges])).dns.addresses[0].to_string(), address);
    }
}

#[test]
fn ingress_values_do_not_roll_the_daemons() {
    let with_ingress = render(&["ingress.enabled=true,ingress.replicas=5"]);
    assert_eq!(pod_template(&with_ingress), pod_template(&render(&[])));
}

#[test]
fn gateway_api_matches_the_kustomize_component() {
    let objects = render(&["gateway.enabled=true,ingress.enabled=true"]);
    for plain in documents(include_str!("../../conf/kubernetes/gateway/gateway.yaml")) {
        assert!(objects.contains(&plain), "{plain}");
    }
    let component = documents(include_str!("../../conf/kubernetes/gateway/kustomization.yaml"));
    let patch = &documents(component[0]["patches"][0]["patch"].as_str().unwrap())[0][0];
    let path = patch["path"].as_str().unwrap().strip_suffix("/-").unwrap();
    let flags = object(&objects, "Deployment").pointer(path).unwrap();
    assert!(flags.as_array().unwrap().contains(&patch["value"]));
}

#[test]
fn gateway_api_needs_one_value_and_leaves_ingresses_alone() {
    for serves_ingresses in [false, true] {
        let mut objects =
            render(&["gateway.enabled=true", &format!("ingress.enabled={serves_ingresses}")]);
        assert_eq!(
            objects.iter().filter(|object| object["metadata"]["name"] == "weft-gateway").count(),
            6
        );
        objects.retain(|object| object["metadata"]["name"] == "weft-ingress");
        let proxy = object(&objects, "Deployment").to_string();
        assert!(proxy.contains("--gateway-namespace=weft-ingress"));
        assert_eq!(proxy.contains("--http=off"), !serves_ingresses);
        assert_eq!(objects.iter().any(|object| object["kind"] == "Service"), serves_ingresses);
    }
}

#[test]
fn removal_replaces_the_daemons_with_the_same_image() {
    let objects =
        render(&["remove=true,ingress.enabled=true,image.repository=registry.example.com/weft"]);
    let pod = &pod_template(&objects)["spec"];
    assert_eq!(pod["initContainers"][0]["name"], "remove");
    assert!(
        pod["initContainers"][0]["image"].as_str().unwrap().starts_with("registry.example.com/")
    );
    let count = |kind: &str| objects.iter().filter(|object| object["kind"] == kind).count();
    assert_eq!(["DaemonSet", "ConfigMap", "Deployment"].map(count), [1, 1, 0]);
}

#[test]
fn invalid_values_are_rejected() {
    for (value, expected) in [
        ("podRange=10.1.0.0/16", "podRange"),
        ("podRanges={10.1.0.0}", "podRanges"),
        ("dnsAddress=10.96.0", "dnsAddress"),
        ("apiServers={192.0.2.1:6443}", "apiServers"),
        ("serviceRanges={10.1.0.128/25}", "dnsAddress"),
        ("bgp.routers={10.0.0.1 as 1}", "bgp.asn"),
        ("encryption=require,directRouting=true", "excludes"),
    ] {
        let output = helm_template(&[value]);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(expected), "{value}: {error}");
    }
}

#[test]
fn ingress_runs_behind_a_load_balancer_or_on_host_ports() {
    const TOLERATION: &str = "ingress.tolerations[0].operator=Exists";
    for (values, kind, port) in [
        ("ingress.replicas=3", "Deployment", None),
        ("ingress.hostPorts=true", "DaemonSet", Some(80)),
    ] {
        let mut objects = render(&["ingress.enabled=true", "image.tag=7", TOLERATION, values]);
        objects.retain(|object| object["metadata"]["name"] == "weft-ingress");
        let pod = &object(&objects, kind)["spec"]["template"]["spec"];
        assert_eq!(pod["tolerations"][1]["operator"], "Exists");
        let container = &pod["containers"][0];
        assert_eq!(container["image"], "localhost/weft:7");
        assert_eq!(container["ports"][0]["hostPort"].as_u64(), port);
        assert_eq!(object(&objects, "Service")["spec"]["type"] == "LoadBalancer", port.is_none());
    }
}
