//! The proxy and its Gateway API controller against a mock API server. `tests/kubeadm/gateway` uses a real one.

use std::fs;
use std::process::Stdio;

use serde_json::{Value, json};
use test_support::apiserver::{ApiServer, Store};
use tokio::process::Command;

use crate::backend;
use crate::client::Call;
use crate::manifests::Site;
use crate::proxy::{Files, WEFT, eventually, is_ready, isolated};
use crate::table::{GATEWAY, Reply, Request};

const SITE: Site = Site { number: 1, class: GATEWAY };

#[test]
fn a_gateway_is_programmed_once_its_service_serves_and_then_nothing_is_written() {
    isolated(async {
        let (files, store) = (Files::new(), Store::new(1));
        let server = ApiServer::start(store.clone(), ([127, 0, 0, 1], 0).into()).unwrap();
        fs::write(files.path("kubeconfig"), server.kubeconfig()).unwrap();
        store.set_absent(&["gatewayclasses", "gateways", "httproutes", "tcproutes"]);
        let mut command = Command::new(WEFT);
        command.args([
            "ingress",
            "serve",
            "--kubernetes",
            "--gateway-namespace=edge",
            "--threads=1",
        ]);
        command
            .arg("--kubeconfig")
            .arg(files.path("kubeconfig"))
            .arg("--socket")
            .arg(files.path("admin.sock"));
        let _proxy = command.env_clear().stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap();
        assert!(eventually(is_ready).await);
        assert_eq!(files.list().await.unwrap()["errors"], json!([]));

        store.set_absent(&["tcproutes", "v1/grpcroutes"]);
        store.set(
            "customresourcedefinitions",
            &json!({"metadata": {"name": "gatewayclasses.gateway.networking.k8s.io"}}),
        );
        for mut object in SITE.objects(
            &serde_saphyr::from_str(
                "{rules: [{to: web}], api: {GRPCRoute old: {rules: [{to: h2c}]}}}",
            )
            .unwrap(),
        ) {
            if object["kind"] == "GRPCRoute" {
                object["apiVersion"] = "gateway.networking.k8s.io/v1alpha2".into();
            }
            store.set(&format!("{}s", object["kind"].as_str().unwrap().to_lowercase()), &object);
        }
        expect_reason(&store, ("gatewayclasses", "/status"), "Accepted", "Accepted").await;
        expect_reason(&store, ("httproutes", "/status/parents/0"), "Accepted", "Accepted").await;
        // This kind has only the version of an older release.
        expect_reason(&store, ("grpcroutes", "/status/parents/0"), "Accepted", "Accepted").await;
        let expect_programmed = async |reason| {
            expect_reason(&store, ("gateways", "/status"), "Programmed", reason).await;
        };
        expect_programmed("AddressNotAssigned").await;

        let own_service = || {
            store
                .all("services")
                .into_iter()
                .find(|service| service["metadata"]["namespace"] == "edge")
        };
        let mut service = own_service().unwrap();
        service["spec"]["clusterIP"] = "10.96.9.9".into();
        service["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.9"}]}});
        store.set("services", &service);
        expect_programmed("Pending").await;
        store.set("endpointslices", &slice_of(&service));
        expect_programmed("Programmed").await;
        let excluded = json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""});
        for (labels, reason) in [(excluded, "Pending"), (json!({}), "Programmed")] {
            store.set("nodes", &json!({"metadata": {"name": "a", "labels": labels}}));
            expect_programmed(reason).await;
        }
        assert_eq!(
            store.all("gateways")[0]["status"]["addresses"],
            json!([{"type": "IPAddress", "value": "192.0.2.9"}])
        );
        backend::prepare(&SITE.namespace(), Reply::default(), Reply::default());
        let request = Request {
            port: Some(service["spec"]["ports"][0]["targetPort"].clone()),
            ..Request::default()
        };
        let expect_status = async |status| {
            let has_it = async || Call::new(&SITE, request.clone()).send().await.status() == status;
            assert!(eventually(has_it).await, "expected {status}");
        };
        expect_status("200").await;

        let metadata = json!({"namespace": SITE.namespace(), "name": "login"});
        let spec = json!({"targetRefs": [{"kind": "HTTPRoute", "name": "main"}]});
        store.set("securitypolicies", &json!({"metadata": metadata, "spec": spec}));
        let route = ("httproutes", "/status/parents/0");
        expect_reason(&store, route, "ResolvedRefs", "InvalidKind").await;
        expect_status("500").await;
        store.delete("securitypolicies", &SITE.namespace(), "login");
        expect_reason(&store, route, "ResolvedRefs", "ResolvedRefs").await;

        // The absent kind is polled in two versions, so this lasts at least one interval.
        let start = store.requests().len();
        assert!(
            eventually(async || store.requests()[start..]
                .iter()
                .filter(|request| request.resource == "tcproutes")
                .count()
                > 2)
            .await
        );
        let idle = store.requests().split_off(start);
        assert!(
            idle.iter().all(|request| ["list", "watch"].contains(&request.verb.as_str())),
            "{idle:?}"
        );

        store.delete("gateways", &SITE.namespace(), "main");
        assert!(
            eventually(async || own_service().is_none()
                && store.all("httproutes")[0]["status"]["parents"] == json!([]))
            .await
        );
    });
}

#[test]
fn the_settings_of_ingress_nginx_outlast_their_configmap_and_a_restart() {
    isolated(async {
        let (files, store) = (Files::new(), Store::new(1));
        let server = ApiServer::start(store.clone(), ([127, 0, 0, 1], 0).into()).unwrap();
        fs::write(files.path("kubeconfig"), server.kubeconfig()).unwrap();
        let start = || {
            let mut command = Command::new(WEFT);
            command.args(["ingress", "serve", "--kubernetes", "--nginx=own", "--threads=1"]);
            command.arg("--publish-service=edge/proxy");
            command.arg("--kubeconfig").arg(files.path("kubeconfig"));
            command.arg("--socket").arg(files.path("admin.sock"));
            command.env_clear().stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap()
        };

        let metadata = json!({"namespace": "ingress-nginx", "name": "ingress-nginx-controller"});
        let data = json!({"whitelist-source-range": "10.0.0.0/8"});
        store.set("configmaps", &json!({"metadata": metadata, "data": data}));
        let mut first = start();
        let saved = || store.get("configmaps", "edge", "weft-nginx-settings");
        assert!(eventually(async || saved().is_some_and(|copy| copy["data"] == data)).await);

        store.delete("configmaps", "ingress-nginx", "ingress-nginx-controller");
        first.kill().await.unwrap();
        let _second = start();
        assert!(eventually(is_ready).await);

        let report = files.list().await.unwrap();
        assert_eq!(report["errors"], json!([]));
        assert!(report["configmap"].to_string().contains("whitelist-source-range"), "{report}");
        assert!(report["warnings"].to_string().contains("its copy"), "{report}");
    });
}

fn slice_of(service: &Value) -> Value {
    let ports = service["spec"]["ports"].as_array().unwrap().iter();
    let ports = Value::from_iter(
        ports.map(|port| json!({"name": port["name"], "port": port["targetPort"]})),
    );
    let labels = json!({"kubernetes.io/service-name": service["metadata"]["name"]});
    json!({
        "metadata": {"name": "proxies", "namespace": "edge", "labels": labels},
        "addressType": "IPv4", "ports": ports, "endpoints": [{"addresses": ["192.0.2.1"], "nodeName": "a"}],
    })
}

/// Waits for a condition at `pointer` in the only object of a resource.
async fn expect_reason(store: &Store, (plural, pointer): (&str, &str), kind: &str, reason: &str) {
    let holds = async || {
        let all = store.all(plural);
        let mut conditions = all
            .iter()
            .filter_map(|object| object.pointer(pointer)?["conditions"].as_array())
            .flatten();
        conditions.any(|found| {
            found["type"] == kind && found["reason"] == reason && found["observedGeneration"] == 1
        })
    };
    assert!(eventually(holds).await, "expected {kind} {reason}: {}", json!(store.all(plural)));
}
