//! Failing endpoints, policies, upgrades and restarts.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use lab::{LabConfig, ProcessId};
use rustix::process::Signal;
use serde_json::json;

use super::Site;
use crate::common::{TestLab, eventually, require_labs};

#[test(costly)]
fn failing_endpoint_is_ejected_and_policy_applies() {
    let mut site = Site::start("ing-eject");
    let pods = [site.backend("web"), site.backend("web"), site.pod("web")];
    site.route(
        "a",
        "web",
        &[("affinity", "cookie"), ("proxy-connect-timeout", "1"), ("proxy-read-timeout", "2")],
    );
    let route = || site.ask(&["ingress", "list"])["routes"][0].clone();
    eventually("all endpoints are known", || route()["endpoints"][2].is_string());
    site.expect("a.test", "/", 200);
    let post =
        "POST / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\nContent-Length: 2\r\n\r\nhi";
    let responses: Vec<_> = (0..20).map(|_| site.send(post)).collect();
    assert!(responses.iter().all(|(status, _)| *status == 200), "{responses:?}");
    // Each request draws its endpoint, so twenty may include too few for the third.
    eventually("the third endpoint is ejected", || {
        assert_eq!(site.send(post).0, 200);
        route()["ejected"].as_array().unwrap().len() == 1
    });
    for pod in &pods[..2] {
        let (_, response) = responses.iter().find(|(_, text)| text.contains(pod)).unwrap();
        let cookie = format!(
            "Cookie: INGRESSCOOKIE={}\r\n",
            &response.split_once("ingresscookie=").unwrap().1[..16]
        );
        assert!((0..5).all(|_| site.get("a.test", "/", &cookie).1.contains(pod)));
    }

    let allow = |namespace: &str| {
        let from = json!([{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}}}]);
        let spec = json!({"podSelector": {}, "ingress": [{"from": from}]});
        site.apply(json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "p"}, "spec": spec}));
    };
    allow("other");
    site.expect("a.test", "/", 504);
    allow("weft-ingress");
    site.expect("a.test", "/", 200);
}

#[test(costly)]
fn changes_and_upgrades_lose_no_request() {
    let mut site = Site::start("ing-upgrade");
    site.backend("web");
    site.route("a", "web", &[]);
    site.expect("a.test", "/", 200);
    let children = format!("/proc/{0}/task/{0}/children", site.proxy.id());
    let children = || {
        fs::read_to_string(&children)
            .unwrap()
            .split_whitespace()
            .map(|pid| pid.parse().unwrap())
            .collect::<Vec<u32>>()
    };
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let changes = scope.spawn(|| {
            for round in 0..3 {
                site.route("a", "web", &[("proxy-body-size", &format!("{round}m"))]);
                let before = children();
                site.signal(Signal::HUP);
                eventually("the child is replaced", || {
                    children().len() == 1 && children() != before
                });
                site.route(&format!("new{round}"), "web", &[]);
                site.expect(&format!("new{round}.test"), "/", 200);
            }
            is_done.store(true, Ordering::Relaxed);
        });
        while !is_done.load(Ordering::Relaxed) && !changes.is_finished() {
            let (status, text) = site.get("a.test", "/", "");
            assert_eq!(status, 200, "{text}");
        }
    });
    let status = fs::read_to_string(format!("/proc/{}/status", children()[0])).unwrap();
    assert!(
        status.contains("CapPrm:\t0000000000000000") && status.contains("NoNewPrivs:\t1"),
        "{status}"
    );

    fs::write(site.lab.manifests().join("Ingress-a.json"), "{ not: [json").unwrap();
    eventually("the error is reported", || site.ask(&["ingress", "list"])["errors"][0].is_string());
    assert_eq!(site.get("a.test", "/", "").0, 200, "the previous version stays active");
    ProcessId::of(children()[0]).unwrap().signal(Signal::KILL).unwrap();
    site.lab.kill("n1").unwrap();
    site.lab.start("n1").unwrap();
    site.backend("late");
    site.route("late", "late", &[]);
    site.expect("late.test", "/", 200);
    site.signal(Signal::TERM);
    assert!(site.proxy.wait().unwrap().success());
    assert!(site.lab.admin("n1").unwrap().pods().unwrap().is_empty());
}

#[test]
fn requests_wait_while_the_backends_daemon_restarts() {
    let mut site = Site::start("ing-remote");
    site.backend("web");
    site.route("a", "web", &[]);
    site.expect("a.test", "/", 200);
    site.lab.stop("n2").unwrap();
    let route = || site.ask(&["ingress", "list"])["routes"][0].clone();
    let admin = site.lab.admin("n1").unwrap();
    eventually("n1 sees n2 leave", || admin.status().unwrap().nodes_alive == 1);
    // The proxy polls the daemon, so a new route shows that it has seen the departure too.
    site.route("b", "web", &[]);
    eventually("the proxy has caught up", || {
        site.ask(&["ingress", "list"])["routes"][1].is_object()
    });
    assert!(route()["endpoints"][0].is_string(), "{}", route());
    site.lab.start("n2").unwrap();
    site.expect("a.test", "/", 200);
}

#[test]
fn proxy_follows_its_node_to_a_new_subnet() {
    let mut site = Site::start("ing-subnet");
    site.backend("web");
    site.route("a", "web", &[]);
    site.expect("a.test", "/", 200);
    let addresses = |site: &Site| {
        let pods = site.lab.admin("n1").unwrap().map_pods().unwrap();
        pods.into_iter().find(|pod| pod.name == "n1").map(|pod| pod.addresses)
    };
    let before = addresses(&site).unwrap();
    site.lab.stop("n1").unwrap();
    fs::remove_dir_all(site.lab.config_file("n1").with_file_name("state")).unwrap();
    site.lab.start("n1").unwrap();
    eventually("the proxy has a new address", || addresses(&site).is_some_and(|new| new != before));
    site.expect("a.test", "/", 200);
}

#[test]
fn the_paths_of_an_unreadable_file_are_closed() {
    let mut site = Site::start("ing-syntax");
    site.backend("web");
    site.route("a", "web", &[]);
    let file = site.lab.manifests().join("admin.yaml");
    let text = "apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {name: admin}\n\
        spec: {rules: [{host: a.test, http: {paths: [{path: /admin,\n";
    fs::write(&file, text).unwrap();
    site.expect("a.test", "/", 200);
    site.expect("a.test", "/admin/users", 503);
    fs::remove_file(file).unwrap();
    site.expect("a.test", "/admin/users", 200);
}

#[test]
fn a_second_proxy_waits_while_the_first_serves_and_drains() {
    let mut site = Site::start("ing-second");
    site.backend("web");
    site.route("a", "web", &[]);
    let log = site.lab.dir().join("second.log");
    let mut command = site.lab.command("n1", env!("CARGO_BIN_EXE_weft")).unwrap();
    command.args(
        "ingress serve --attach --http=[::]:81 --https=off --metrics=off --config".split(' '),
    );
    command.arg(site.lab.config_file("n1")).arg("--socket").arg(site.lab.dir().join("second.sock"));
    let second = command.stderr(fs::File::create(&log).unwrap()).spawn().unwrap();
    let has_logged = |text| fs::read_to_string(&log).unwrap().contains(text);
    eventually("the second proxy waits", || has_logged("another proxy is attached"));
    site.expect("a.test", "/", 200);

    let mut held = site.connect().unwrap();
    held.write_all(b"GET /hang HTTP/1.1\r\nHost: a.test\r\n\r\n").unwrap();
    site.signal(Signal::TERM);
    let daemon = cni::rpc::Client::new(site.lab.admin("n2").unwrap().socket());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let unready = || -> BTreeMap<String, String> {
        runtime.block_on(daemon.get("/v1/containers/unready")).unwrap()
    };
    eventually("the other node avoids the first", || unready().len() == 1);
    drop(held);
    assert!(std::mem::replace(&mut site.proxy, second).wait().unwrap().success());
    eventually("the second takes over", || has_logged("attached as") && unready().is_empty());
}

#[test]
fn under_systemd_a_stopping_proxy_serves_new_clients_until_its_long_requests_end() {
    require_labs();
    let lab = TestLab::up(LabConfig { nodes: 2, pods_per_node: 0, ..LabConfig::new("ing-stop") });
    let notifications = lab.dir().join("notify.sock");
    let _systemd = UnixDatagram::bind(&notifications).unwrap();
    let mut command = lab.command("n1", env!("CARGO_BIN_EXE_weft")).unwrap();
    command.env("NOTIFY_SOCKET", notifications);
    let mut site = Site::with_command(lab, command, "--drain-timeout=600");
    site.backend("web");
    site.route("a", "web", &[]);
    site.expect("a.test", "/", 200);

    let mut held = site.connect().unwrap();
    held.write_all(b"GET /hang HTTP/1.1\r\nHost: a.test\r\n\r\n").unwrap();
    site.signal(Signal::TERM);
    let admin_socket = site.lab.dir().join("ingress.sock");
    eventually("the proxy drains", || UnixStream::connect(&admin_socket).is_err());
    site.route("b", "web", &[]);
    site.expect("b.test", "/", 200);

    drop(held);
    eventually("the proxy exits", || site.proxy.try_wait().unwrap().is_some());
    assert!(site.proxy.wait().unwrap().success());
}

#[test]
fn only_wefts_class_follows_the_application_protocol() {
    let mut site = Site::start("ing-protocol");
    site.backend("web");
    let port = json!({"name": "http", "port": 8080, "appProtocol": "https"});
    let spec = json!({"selector": {"app": "web"}, "ports": [port]});
    site.apply(
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "tls"}, "spec": spec}),
    );
    site.route("a", "tls", &[("ssl-redirect", "false")]);
    site.expect("a.test", "/", 502);
    let text = fs::read_to_string(site.lab.manifests().join("Ingress-a.json")).unwrap();
    site.apply(serde_json::from_str(&text.replace("\"weft\"", "\"nginx\"")).unwrap());
    site.expect("a.test", "/", 200);
}

/// Otherwise, uploads that wait for their backend block all others (RFC 9113, section 6.9).
#[test]
fn http2_connection_window_has_room_for_all_streams() {
    const SETTINGS: u8 = 4;
    const WINDOW_UPDATE: u8 = 8;
    const MAX_CONCURRENT_STREAMS: u8 = 3;
    const INITIAL_WINDOW_SIZE: u8 = 4;
    let site = Site::start("ing-window");
    let mut stream = site.connect().unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    let number = |bytes: &[u8]| bytes.iter().fold(0, |all, byte| all << 8 | usize::from(*byte));
    let mut settings = BTreeMap::new();
    let increment = loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).unwrap();
        let mut payload = vec![0; number(&head[..3])];
        stream.read_exact(&mut payload).unwrap();
        match head[3] {
            SETTINGS => settings.extend(payload.chunks(6).map(|it| (it[1], number(&it[2..])))),
            WINDOW_UPDATE => break number(&payload),
            _ => {}
        }
    };
    let needed = settings[&MAX_CONCURRENT_STREAMS] * settings[&INITIAL_WINDOW_SIZE];
    assert!(65_535 + increment >= needed, "{increment} for {settings:?}");
}

#[test]
fn the_status_reports_closed_routes_and_a_proxy_that_is_down() {
    let mut site = Site::start("ing-status");
    site.backend("web");
    // A route without endpoints is reported too, so wait until gossip has brought this one.
    site.route("open", "web", &[]);
    site.expect("open.test", "/", 200);
    let status = |site: &Site| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_weft"));
        command.args(["status", "--socket"]).arg(lab::socket(site.lab.dir(), "n1"));
        let output =
            command.arg("--proxy-socket").arg(site.lab.dir().join("ingress.sock")).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };

    let login = [("auth-type", "basic"), ("auth-secret", "users"), ("ssl-redirect", "false")];
    site.route("basic", "web", &login);
    site.expect("basic.test", "/", 503);
    let text = status(&site);
    assert!(text.contains("rejects all requests") && text.contains("basic.test/"), "{text}");
    assert!(text.contains("Secret default/users does not exist"), "{text}");

    site.secret("users", serde_json::json!({"auth": "ada:{PLAIN}secret"}));
    site.expect("basic.test", "/", 401);
    let text = status(&site);
    assert!(text.contains("ready") && !text.contains("Ingress proxy"), "{text}");

    site.route("plain", "web", &[("ssl-passthrough", "true")]);
    eventually("TLS to an HTTP port is reported", || status(&site).contains("sends TLS to"));

    site.signal(Signal::TERM);
    site.proxy.wait().unwrap();
    assert!(status(&site).contains("cannot query the Ingress proxy"));
}
