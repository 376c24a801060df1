//! The files from which a daemon starts without its API server, and its annotations for flannel.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command};

use lab::{Admin, LabConfig, UNDERLAY};
use serde_json::{Value, json};
use test_support::apiserver::{ApiServer, Store};

use crate::common::{TestLab, eventually, require_labs, within};
use crate::frozen;
use crate::support::{self, DEADLINE};

/// The API server's address, on the lab's router.
const SERVER: &str = "192.168.77.254:6443";

/// A daemon that is a peer of flannel nodes.
struct Daemon {
    command: Command,
    process: Child,
    lab: TestLab,
}

impl Daemon {
    /// Starts the daemon with these fixtures in its state directory.
    fn start(fixtures: &[&str]) -> Self {
        require_labs();
        let mut lab = TestLab::up(LabConfig { nodes: 0, ..LabConfig::new("flannel") });
        let node = lab.add_idle_node().unwrap();
        let dir = lab.dir().join("flannel");
        fs::create_dir(&dir).unwrap();
        for name in fixtures {
            support::copy(name, &dir);
        }
        let kubeconfig = json!({
            "current-context": "lab",
            "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab"}}],
            "clusters": [{"name": "lab", "cluster": {"server": format!("http://{SERVER}")}}],
            "users": [{"name": "lab", "user": {}}],
        });
        let net_conf = json!({"Network": "10.244.0.0/16", "Backend": {"Type": "vxlan"}});
        let config = format!(
            "network = 'fixture'\nname = 'n1'\nseeds = []\n\
             [overlay]\ninsecure = true\n[dns]\nresolv_conf = '/dev/null'\n\
             [objects]\nsource = 'kubernetes'\nkubeconfig = '{0}/kubeconfig'\n\
             [paths]\nstate = '{0}'\nrun = '{0}/run'\n",
            dir.display()
        );
        fs::write(dir.join("kubeconfig"), kubeconfig.to_string()).unwrap();
        fs::write(dir.join("net-conf.json"), net_conf.to_string()).unwrap();
        fs::write(dir.join("weft.toml"), config).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
        command.args(["daemon", "--config"]).arg(dir.join("weft.toml"));
        command.arg("--flannel").arg(dir.join("net-conf.json"));
        lab.namespace(&node).unwrap().start_inside(&mut command, true).unwrap();
        Self { process: command.spawn().unwrap(), command, lab }
    }

    fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    fn admin(&self) -> Admin {
        Admin::new(self.file("run/weftd.sock"))
    }

    /// Waits until the file `name` has a value at `pointer`, and returns its content.
    fn saved(&self, name: &str, pointer: &str) -> Value {
        within(DEADLINE, || {
            let saved: Value = serde_json::from_slice(&fs::read(self.file(name))?)?;
            anyhow::ensure!(saved.pointer(pointer).is_some(), "{name} is {saved}");
            Ok(saved)
        })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.lab.dir().join("flannel").join(name)
    }

    /// Waits for the flannel node `n2`, and returns its addresses and subnets.
    fn peer(&self) -> Value {
        let admin = self.admin();
        let peer = within(DEADLINE, || {
            let peer = admin.nodes()?.into_iter().find(|node| node.name == "n2");
            peer.ok_or_else(|| anyhow::anyhow!("n2 is unknown"))
        });
        json!([peer.underlay, peer.vtep_mac, peer.leases])
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.kill();
    }
}

#[test]
fn saved_flannel_nodes_are_restored() {
    let daemon = Daemon::start(&["0.1.1/flannel-nodes.json"]);
    assert_eq!(daemon.peer(), support::json("0.1.1/flannel-peer.json"));
}

/// The API server's objects. Weft has taken `n2` over from flannel, which used another address.
fn cluster() -> Store {
    let data = json!({
        "VNI": 1, "VtepMAC": "02:00:00:00:00:02", "Weft": {"encrypts": false, "keeps_address": true},
    });
    let annotations = json!({
        "flannel.alpha.coreos.com/kube-subnet-manager": "true",
        "flannel.alpha.coreos.com/backend-type": "vxlan",
        "flannel.alpha.coreos.com/backend-data": data.to_string(),
        "flannel.alpha.coreos.com/public-ip": "192.168.77.102",
    });
    let store = Store::new(1);
    for (number, annotations) in [(1, json!({})), (2, annotations)] {
        let address = json!({"type": "InternalIP", "address": format!("192.168.77.{number}")});
        let node = json!({
            "apiVersion": "v1", "kind": "Node",
            "metadata": {"name": format!("n{number}"), "annotations": annotations},
            "spec": {"podCIDRs": [format!("10.244.{number}.0/24")]},
            "status": {"addresses": [address]},
        });
        store.set("nodes", &node);
    }
    for (plural, object) in frozen::json("api-objects.json").as_object().unwrap() {
        store.set(plural, object);
    }
    store
}

/// The snapshot of the API server has no place for EgressAddresses and ServiceExports.
#[test]
fn marks_and_further_objects_are_saved_and_restored_as_in_0_1_2() {
    let mut daemon = Daemon::start(&["node-id"]);
    let store = cluster();
    let router = daemon.lab.namespace(UNDERLAY).unwrap();
    let listener = router.run(|| TcpListener::bind(SERVER)).unwrap().unwrap();
    let server = ApiServer::serve(store.clone(), listener).unwrap();
    let admin = daemon.admin();
    within(DEADLINE, || match admin.status() {
        Ok(status) if status.ready => Ok(()),
        other => Err(format!("{other:?}")),
    });
    // Exports are saved only while there is a link.
    support::call(admin.socket(), "POST /v1/links", Some(json!({"invite": {"name": "east"}})));

    let mut catalogs = daemon.saved("link-catalogs.json", "/exports/0");
    catalogs["entries"] = json!([]);
    let files = [
        ("egress.json", daemon.saved("egress.json", "/objects/0")),
        ("flannel-nodes.json", daemon.saved("flannel-nodes.json", "/nodes/1")),
        ("link-catalogs.json", catalogs),
    ];
    for (name, saved) in &files {
        frozen::assert_json(&format!("kubernetes/{name}"), saved);
    }
    let mut node = store.get("nodes", "", "n1").unwrap();
    frozen::assert_json("kubernetes/annotations.json", &node["metadata"]["annotations"].take());

    let snapshot = daemon.file("kubernetes-objects.json");
    eventually("the Service is saved", || {
        fs::read_to_string(&snapshot).is_ok_and(|objects| objects.contains("10.96.0.80"))
    });
    daemon.kill();
    drop(server);
    for (name, _) in files {
        frozen::copy(&format!("kubernetes/{name}"), &daemon.file(""));
    }
    daemon.process = daemon.command.spawn().unwrap();
    let restored = within(DEADLINE, || {
        let egress = admin.egress_addresses()?.pop().map(|object| object.name);
        let export = admin.imports()?.pop().map(|import| import.name);
        anyhow::ensure!(egress.is_some() && export.is_some(), "{egress:?}, {export:?}");
        Ok(json!({"egress": egress, "export": export, "peer": daemon.peer()}))
    });
    frozen::assert_json("kubernetes/restored.json", &restored);
}
