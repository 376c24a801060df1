//! `flannel-nodes.json` of release 0.1.1, from which a daemon starts without its API server.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};

use serde_json::{Value, json};
use weft::lab::{Admin, LabConfig};

use crate::common::{TestLab, require_labs, within};
use crate::support::{self, DEADLINE};

/// The API server's address, on the lab's router.
pub(crate) const SERVER: &str = "192.168.77.254:6443";

/// A daemon that is a peer of flannel nodes.
pub(crate) struct Daemon {
    process: Child,
    pub(crate) lab: TestLab,
}

impl Daemon {
    /// Starts the daemon with these fixtures in its state directory.
    pub(crate) fn start(fixtures: &[&str]) -> Self {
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
        Self { process: command.spawn().unwrap(), lab }
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.lab.dir().join("flannel").join(name)
    }

    /// Waits for the flannel node `n2`, and returns its addresses and subnets.
    pub(crate) fn peer(&self) -> Value {
        let admin = Admin::new(self.file("run/weftd.sock"));
        let peer = within(DEADLINE, || {
            let peer = admin.nodes()?.into_iter().find(|node| node.name == "n2");
            peer.ok_or_else(|| anyhow::anyhow!("n2 is unknown"))
        });
        json!([peer.underlay, peer.vtep_mac, peer.leases])
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

#[test]
fn saved_flannel_nodes_are_restored() {
    let daemon = Daemon::start(&["0.1.1/flannel-nodes.json"]);
    assert_eq!(daemon.peer(), support::json("0.1.1/flannel-peer.json"));
}
