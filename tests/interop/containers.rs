//! Tests with containerd (`ctr run --cni`) and podman's CNI backend. Each node has its own
//! namespace, and the root file system is built from a static busybox.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use crate::common::{
    Missing, NFT, TestLab, eventually, find, require_labs, require_programs, skip,
};
use api::PodStatus;
use lab::{Lab, LabConfig, Namespace, WORLD, socket};
use serde_json::{Value, json};

const PLUGINS: &str = "/usr/lib/cni";

pub(crate) const CONTAINERD: [(&str, &str); 5] = [
    ("containerd", "containerd"),
    ("ctr", "containerd"),
    ("runc", "runc"),
    ("busybox", "busybox-static"),
    ("unshare", "util-linux"),
];

pub(crate) const PODMAN: [(&str, &str); 3] =
    [("podman", "podman"), ("busybox", "busybox-static"), ("runc", "runc")];

/// The pod sandbox image, built by [`super::sandboxes`].
pub(crate) const SANDBOX_IMAGE: &str = "weft.test/web:1";

/// containerd's CNI configuration directory for pod sandboxes.
pub(crate) const SANDBOX_LISTS: &str = "cri.d";

const NETWORK: [&str; 2] = ["--network", "weft"];

/// Conservative limits, because podman's defaults exceed what some machines allow.
const LIMITS: [&str; 4] = ["--ulimit", "nofile=1024:1024", "--ulimit", "nproc=4096:4096"];

#[test(costly)]
fn containerd_containers_connect_and_survive_restarts() {
    require_labs();
    require_programs(&CONTAINERD);
    require_plugins(&["loopback"]);
    let mut lab = TestLab::up(two_nodes("containerd"));
    let mut nodes = ["n1", "n2"].map(|node| Containerd::start(&lab, node));
    nodes[0].require_containers();
    let mut containers = nodes.each_ref().map(|node| node.run(&lab, "web"));
    let addresses = containers.each_ref().map(|container| container.addresses.clone());
    assert!(addresses.iter().all(|of| of.len() == 2), "one of each family: {addresses:?}");
    let all_talk = |nodes: &[Containerd; 2], what: &str| {
        for (from, to) in [(0, 1), (1, 0)] {
            for address in &addresses[to] {
                eventually(&format!("{what}: {} reads from {address}", nodes[from].node), || {
                    nodes[from].fetch("web", *address).as_deref() == Some(&*nodes[to].node)
                });
            }
        }
    };
    all_talk(&nodes, "at first");

    // When a container exits, the runtime calls DEL and its addresses are released.
    let extra = nodes[0].run(&lab, "extra");
    assert!(extra.addresses.iter().all(|address| !addresses[0].contains(address)));
    nodes[0].kill("extra", extra);
    eventually("the addresses are released", || nodes[0].pods(&lab, "extra").is_empty());

    // The node's daemon restarts under running containers.
    lab.stop("n1").unwrap();
    lab.start("n1").unwrap();
    all_talk(&nodes, "after a restart of weftd");

    // Restart the runtime. The shim keeps the container alive, but the waiting client is gone, so
    // DEL will never be called.
    containers[0].process.kill().unwrap();
    containers[0].process.wait().unwrap();
    nodes[0].restart();
    all_talk(&nodes, "after a restart of containerd");
    let still = nodes[0].pods(&lab, "web");
    assert_eq!(still[0].addresses, addresses[0]);

    // The container exits while weftd is down. containerd 1.6 does not call DEL for it.
    lab.stop("n1").unwrap();
    nodes[0].ctr(&["task", "kill", "-s", "KILL", &nodes[0].id("web")]);
    eventually("the container has ended", || {
        let tasks = nodes[0].ctr(&["task", "ls", "-q"]);
        let running = nodes[0].ctr(&["task", "ls"]);
        !tasks.contains("web") || running.contains("STOPPED")
    });
    lab.start("n1").unwrap();
    eventually("the stale addresses are released", || nodes[0].pods(&lab, "web").is_empty());

    // Reuse the name for a new container.
    nodes[0].ctr(&["task", "delete", &nodes[0].id("web")]);
    nodes[0].ctr(&["container", "delete", &nodes[0].id("web")]);
    containers[0] = nodes[0].run(&lab, "web");
    let again = containers[0].addresses.clone();
    assert!(again.iter().all(|address| !addresses[0].contains(address)), "they rest: {again:?}");
    for address in &again {
        assert_eq!(nodes[1].fetch("web", *address).as_deref(), Some("n1"), "{address}");
    }
    let [first, second] = containers;
    nodes[0].kill("web", first);
    nodes[1].kill("web", second);
    for node in ["n1", "n2"] {
        eventually("all addresses are released", || {
            lab.admin(node).unwrap().pods().unwrap().is_empty()
        });
    }
    nodes.into_iter().for_each(Containerd::stop);
    lab.finish();
}

#[test]
fn podman_containers_get_requested_addresses() {
    require_labs();
    require_programs(&PODMAN);
    require_plugins(&["loopback"]);
    let lab = TestLab::up(LabConfig { pods_per_node: 1, ..two_nodes("podman") });
    let podman = Podman::new(&lab, "n1");
    podman.require_cni();
    let run = |options: &[&str]| podman.serve(&[&NETWORK[..], options].concat());
    run(&["--name", "any"]);
    let any = lab.admin("n1").unwrap().pods().unwrap().into_iter().find(|pod| pod.name.is_none());
    let any = any.or_else(|| pods_named(&lab, "any")).expect("podman's container is attached");
    let wanted = unused_of(&any.addresses);
    run(&["--name", "asked", "--ip", &wanted.to_string(), "--mac-address", "c2:11:22:33:44:55"]);
    let asked = holder(&lab, wanted).expect("the requested address is allocated");
    assert_eq!(asked.mac.to_string(), "c2:11:22:33:44:55");
    for (pod, address) in [(&any, any.addresses[0]), (&asked, wanted)] {
        eventually(&format!("{address} is reached: {pod:?}"), || {
            fetch_from(&lab, "n2-p1", address).as_deref() == Some("n1")
        });
    }
    // A second container requests the same address.
    let address = wanted.to_string();
    let again = [&["run", "--rm"], &NETWORK[..], &LIMITS[..], &["--ip", &address]].concat();
    let rootfs = podman.rootfs.to_string_lossy().into_owned();
    let refused = podman.run(&[&again[..], &["--rootfs", &rootfs, "/bin/true"]].concat());
    assert!(!refused.status.success());
    let why = text(&refused.stderr);
    assert!(why.contains(&format!("requested address {wanted} is held by")), "{why}");

    // Each stop and start creates a new attachment and removes the old one.
    podman.ok(&["stop", "-t", "0", "asked"]);
    assert!(holder(&lab, wanted).is_none());
    podman.ok(&["start", "asked"]);
    eventually("the container is reachable again", || {
        fetch_from(&lab, "n2-p1", wanted).as_deref() == Some("n1")
    });
    podman.ok(&["rm", "-f", "-t", "0", "any", "asked"]);
    let left = lab.admin("n1").unwrap().pods().unwrap();
    assert_eq!(left.len(), 1, "only the lab's pod remains: {left:?}");
    drop(podman);
    lab.finish();
}

#[test(costly)]
fn podman_published_ports_reach_containers() {
    require_labs();
    require_programs(&PODMAN);
    require_programs(&[NFT]);
    require_plugins(&["loopback"]);
    let lab = TestLab::up(LabConfig { pods_per_node: 1, ..two_nodes("published") });
    let podman = Podman::new(&lab, "n1");
    podman.require_cni();
    let run = |options: &[&str]| podman.serve(&[&NETWORK[..], options].concat());
    check_published_ports(&lab, &podman, &run);
    let left = lab.admin("n1").unwrap().pods().unwrap();
    assert_eq!(left.len(), 1, "only the lab's pod remains: {left:?}");
    drop(podman);
    lab.finish();
}

/// Ports from `podman run -p` serve external clients, pods and the node, survive a daemon restart,
/// and are released.
fn check_published_ports(lab: &Lab, podman: &Podman, run: &impl Fn(&[&str]) -> String) {
    let node: IpAddr = [192, 168, 77, 1].into();
    let clients = [WORLD, "n2", "n2-p1", "n1-p1", "n1"];
    let all_read = |port: u16, when: &str| {
        for client in clients {
            eventually(&format!("{when}: {client} reads from port {port}"), || {
                fetch_port(lab, client, node, port).as_deref() == Some("n1")
            });
        }
    };
    run(&["--name", "web", "-p", "8080:80", "-p", "192.168.77.1:8081:80/tcp", "-p", "8080:80/udp"]);
    all_read(8080, "at first");
    all_read(8081, "at first");
    let again = [&["run", "--rm"], &NETWORK[..], &LIMITS[..], &["-p", "8080:80"]].concat();
    let rootfs = podman.rootfs.to_string_lossy().into_owned();
    let refused = podman.run(&[&again[..], &["--rootfs", &rootfs, "/bin/true"]].concat());
    assert!(!refused.status.success());
    podman.ok(&["stop", "-t", "0", "web"]);
    for client in clients {
        assert_eq!(fetch_port(lab, client, node, 8080), None, "{client}");
    }
    podman.ok(&["start", "web"]);
    all_read(8080, "started again");
    podman.ok(&["rm", "-f", "-t", "0", "web"]);
    assert_eq!(fetch_port(lab, WORLD, node, 8080), None);
}

/// A node's containerd instance, with a private root directory and socket.
pub(crate) struct Containerd {
    pub(crate) node: String,
    pub(crate) dir: PathBuf,
    on: Namespace,
    daemon: Child,
}

/// A container, and the `ctr` that waits for it.
pub(crate) struct Container {
    process: Child,
    pub(crate) addresses: Vec<IpAddr>,
}

impl Containerd {
    /// Skips the test if containerd cannot run containers here even without a network.
    #[track_caller]
    pub(crate) fn require_containers(&self) {
        if let Err(why) = self.run_bare() {
            skip(Missing::Program, &format!("cannot run containers here: {why}"));
        }
    }

    #[track_caller]
    pub(crate) fn start(lab: &Lab, node: &str) -> Self {
        let dir = lab.dir().join("containerd").join(node);
        make_rootfs(&dir.join("rootfs"), node);
        write_list(&dir.join("net.d"), lab, node);
        link_plugins(&dir.join("bin"), lab);
        // Some test machines do not let a process lower its oom_score_adj.
        let config = format!(
            "version = 2\nroot = {:?}\nstate = {:?}\n[grpc]\naddress = {:?}\n[ttrpc]\naddress = {:?}\n\
             [plugins.\"io.containerd.grpc.v1.cri\"]\nsandbox_image = {SANDBOX_IMAGE:?}\n\
             restrict_oom_score_adj = true\n\
             [plugins.\"io.containerd.grpc.v1.cri\".cni]\nbin_dir = {:?}\nconf_dir = {:?}\n",
            dir.join("root"),
            dir.join("state"),
            dir.join("c.sock"),
            dir.join("t.sock"),
            dir.join("bin"),
            dir.join(SANDBOX_LISTS),
        );
        fs::write(dir.join("config.toml"), config).unwrap();
        // ctr reads CNI configuration and plugins from fixed paths, for `run` and (since containerd
        // 2) `task kill`.
        let enter = format!(
            "set -e; mkdir -p /etc/cni/net.d; mount --bind {dir}/net.d /etc/cni/net.d; \
             mount -t tmpfs tmpfs /opt; mkdir -p /opt/cni/bin; ln -s {plugin} /opt/cni/bin/weft-cni; \
             ln -s {PLUGINS}/* /opt/cni/bin/; exec \"$@\"",
            dir = dir.display(),
            plugin = lab.dir().join("bin/weft-cni").display(),
        );
        fs::write(dir.join("enter"), enter).unwrap();
        let daemon = Self::spawn(&dir);
        let on = lab.namespace(node).unwrap();
        let started = Self { node: node.to_owned(), dir, on, daemon };
        started.wait();
        started
    }

    fn spawn(dir: &Path) -> Child {
        let log = fs::File::options().create(true).append(true).open(dir.join("log")).unwrap();
        Command::new("containerd")
            .arg("-c")
            .arg(dir.join("config.toml"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap()
    }

    fn wait(&self) {
        eventually("containerd answers", || {
            let answer = self.command(&["version"]).output().unwrap();
            answer.status.success()
        });
    }

    pub(crate) fn restart(&mut self) {
        self.daemon.kill().unwrap();
        self.daemon.wait().unwrap();
        self.daemon = Self::spawn(&self.dir);
        self.wait();
    }

    pub(crate) fn stop(mut self) {
        self.daemon.kill().unwrap();
        self.daemon.wait().unwrap();
        // A shim exits shortly after its container.
        let dir = self.dir.to_string_lossy().into_owned();
        eventually("the shims have exited", || !is_on_a_command_line(&dir));
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh"]).arg(self.dir.join("enter"));
        command.arg("ctr").arg("-a").arg(self.dir.join("c.sock")).args(arguments);
        command.stdin(Stdio::null());
        command
    }

    /// Whether containers can be run at all, without a network.
    fn run_bare(&self) -> Result<(), String> {
        let rootfs = self.dir.join("rootfs").to_string_lossy().into_owned();
        let run = ["run", "--rm", "--rootfs", &rootfs, &self.id("bare"), "/bin/true"];
        let output = self.command(&run).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(text(&output.stderr)) }
    }

    #[track_caller]
    pub(crate) fn ctr(&self, arguments: &[&str]) -> String {
        let output = self.command(arguments).output().unwrap();
        assert!(output.status.success(), "ctr {arguments:?}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    /// Runs a web server in a container that `ctr` attaches to the network.
    #[track_caller]
    pub(crate) fn run(&self, lab: &Lab, id: &str) -> Container {
        let mut command = self.command(&["run", "--cni", "--rm", "--rootfs"]);
        command.arg(self.dir.join("rootfs"));
        command.args([&self.id(id), "/bin/httpd", "-f", "-p", "80", "-h", "/www"]);
        let log = fs::File::create(self.dir.join(format!("{id}.log"))).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.on.start_inside(&mut command, false).unwrap();
        let process = command.spawn().unwrap();
        let log = || fs::read_to_string(self.dir.join(format!("{id}.log"))).unwrap();
        eventually(&format!("{id} runs: {}", log()), || {
            self.ctr(&["task", "ls"])
                .lines()
                .any(|line| line.starts_with(&self.id(id)) && line.contains("RUNNING"))
        });
        let pods = self.pods(lab, id);
        assert_eq!(pods.len(), 1, "{}", log());
        Container { process, addresses: pods[0].addresses.clone() }
    }

    /// Returns an ID unique across nodes and tests, which share the host's cgroups and runc
    /// directory.
    fn id(&self, name: &str) -> String {
        let lab = self.dir.ancestors().nth(2).and_then(Path::file_name).unwrap().to_string_lossy();
        format!("{name}-{}-{lab}-{}", self.node, std::process::id())
    }

    /// Returns the daemon's records for a container.
    fn pods(&self, lab: &Lab, name: &str) -> Vec<PodStatus> {
        // The ID is prefixed with the containerd namespace.
        let id = format!("default-{}", self.id(name));
        let pods = lab.admin(&self.node).unwrap().pods().unwrap();
        pods.into_iter().filter(|pod| pod.container_id == id).collect()
    }

    #[track_caller]
    pub(crate) fn kill(&self, id: &str, mut container: Container) {
        self.ctr(&["task", "kill", "-s", "KILL", &self.id(id)]);
        container.process.wait().unwrap();
    }

    /// Fetches the page at `address` from inside a container.
    pub(crate) fn fetch(&self, id: &str, address: IpAddr) -> Option<String> {
        self.fetch_as("default", &self.id(id), address)
    }

    /// Fetches the page from a container identified by containerd namespace and ID.
    pub(crate) fn fetch_as(&self, namespace: &str, id: &str, address: IpAddr) -> Option<String> {
        let url = url(address);
        let arguments = ["-n", namespace, "task", "exec", "--exec-id", "fetch", id, "/bin/busybox"];
        // The client's own timeout option (-T) crashes in static builds.
        let arguments = [&arguments[..], &["timeout", "3", "wget", "-qO-", &url]].concat();

        // On a busy host, `ctr` can lose the output of a short process. No page is empty.
        let mut attempts = (0..5).map(|_| self.command(&arguments).output().unwrap());
        let output = attempts.find(|it| !it.status.success() || !it.stdout.is_empty());
        let output = output.expect("wget succeeds, but prints nothing");
        output.status.success().then(|| text(&output.stdout).trim().to_owned())
    }
}

impl Drop for Containerd {
    /// Removes containers that a failed test left running.
    fn drop(&mut self) {
        if std::thread::panicking() {
            for namespace in ["default", "k8s.io"] {
                let tasks = self.command(&["-n", namespace, "task", "ls", "-q"]).output();
                for id in tasks.map(|tasks| text(&tasks.stdout)).unwrap_or_default().lines() {
                    let kill = ["-n", namespace, "task", "kill", "-s", "KILL", id];
                    let _ = self.command(&kill).output();
                }
            }
            let _ = self.daemon.kill();
            let _ = self.daemon.wait();
        }
    }
}

/// A node's podman instance, with private storage and networks.
pub(crate) struct Podman {
    pub(crate) dir: PathBuf,
    rootfs: PathBuf,
    on: Namespace,
}

impl Podman {
    pub(crate) fn new(lab: &Lab, node: &str) -> Self {
        let dir = lab.dir().join("podman");
        let rootfs = dir.join("rootfs");
        make_rootfs(&rootfs, node);
        write_list(&dir.join("net.d"), lab, node);
        link_plugins(&dir.join("bin"), lab);
        let config = format!(
            "[network]\nnetwork_backend = \"cni\"\ncni_plugin_dirs = [{:?}]\nnetwork_config_dir = {:?}\n\
             [engine]\ncgroup_manager = \"cgroupfs\"\nevents_logger = \"file\"\ntmp_dir = {:?}\n",
            dir.join("bin"),
            dir.join("net.d"),
            dir.join("tmp"),
        );
        fs::write(dir.join("containers.conf"), config).unwrap();
        Self { dir, rootfs, on: lab.namespace(node).unwrap() }
    }

    fn run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new("podman");
        command.env("CONTAINERS_CONF", self.dir.join("containers.conf"));
        // Debian 12's crun does not support hybrid cgroup hierarchies.
        command.args(["--runtime", "runc"]).arg("--root").arg(self.dir.join("root"));
        // The overlay driver mounts its directory, and concurrent podman processes leave the mount.
        command.args(["--storage-driver", "vfs"]);
        command.arg("--runroot").arg(self.dir.join("run")).args(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        self.on.start_inside(&mut command, false).unwrap();
        command.spawn().unwrap().wait_with_output().unwrap()
    }

    #[track_caller]
    pub(crate) fn ok(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "podman {arguments:?}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    /// Skips the test unless this podman calls CNI plugins.
    #[track_caller]
    pub(crate) fn require_cni(&self) {
        let backend = self.run(&["info", "--format", "{{.Host.NetworkBackend}}"]);
        if text(&backend.stdout).trim() != "cni" {
            skip(Missing::Program, &format!("this podman has no CNI backend: {backend:?}"));
        }
    }

    /// Runs a web server in a container.
    #[track_caller]
    pub(crate) fn serve(&self, options: &[&str]) -> String {
        let rootfs = self.rootfs.to_string_lossy();
        let server = ["--rootfs", &rootfs, "/bin/httpd", "-f", "-p", "80", "-h", "/www"];
        self.ok(&[&["run", "-d"], &LIMITS[..], options, &server].concat())
    }
}

impl Drop for Podman {
    /// Removes containers that a failed test left running.
    fn drop(&mut self) {
        let _ = self.run(&["rm", "-f", "-a", "-t", "0"]);
        if !std::thread::panicking() {
            // conmon starts `podman container cleanup` after each container has ended.
            let root = self.dir.join("root").to_string_lossy().into_owned();
            eventually("podman's helpers have exited", || !is_on_a_command_line(&root));
        }
    }
}

/// Builds a root file system with a web server that reports its location.
pub(crate) fn make_rootfs(root: &Path, page: &str) {
    for directory in ["bin", "dev", "etc", "proc", "sys", "tmp", "run", "www"] {
        fs::create_dir_all(root.join(directory)).unwrap();
    }
    fs::copy(find("busybox").unwrap(), root.join("bin/busybox")).unwrap();
    fs::set_permissions(root.join("bin/busybox"), fs::Permissions::from_mode(0o755)).unwrap();
    for applet in ["httpd", "wget", "sh", "ip", "true", "sleep", "grep", "timeout"] {
        symlink("busybox", root.join("bin").join(applet)).unwrap();
    }
    let mut file = fs::File::create(root.join("www/index.html")).unwrap();
    writeln!(file, "{page}").unwrap();
}

/// Adds the program `resolve`, which looks up a name as musl does, the C library of Alpine.
pub(crate) fn add_musl_resolver(root: &Path) {
    require_programs(&[("musl-gcc", "musl-tools")]);
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/interop/resolve.c");
    let built = Command::new("musl-gcc")
        .args(["-static", source, "-o"])
        .arg(root.join("bin/resolve"))
        .status();
    assert!(built.unwrap().success());
}

/// Creates a directory with the Weft and reference plugins.
fn link_plugins(directory: &Path, lab: &Lab) {
    fs::create_dir_all(directory).unwrap();
    symlink(lab.dir().join("bin/weft-cni"), directory.join("weft-cni")).unwrap();
    for plugin in fs::read_dir(PLUGINS).unwrap() {
        let plugin = plugin.unwrap();
        symlink(plugin.path(), directory.join(plugin.file_name())).unwrap();
    }
}

/// Returns the shipped conflist, adapted to a lab node's daemon.
fn write_list(directory: &Path, lab: &Lab, node: &str) {
    fs::create_dir_all(directory).unwrap();
    let shipped = include_str!("../../conf/cni/10-weft.conflist");
    let mut list: Value = serde_json::from_str(shipped).unwrap();
    list["plugins"][0]["socket"] = json!(socket(lab.dir(), node));
    fs::write(directory.join("10-weft.conflist"), list.to_string()).unwrap();
}

/// Skips the test unless these reference CNI plugins are installed.
#[track_caller]
pub(crate) fn require_plugins(names: &[&str]) {
    let missing = names.iter().filter(|name| !Path::new(PLUGINS).join(name).exists());
    let missing = missing.copied().collect::<Vec<_>>().join(", ");
    if !missing.is_empty() {
        let reason = format!("not installed: {missing} (package containernetworking-plugins)");
        skip(Missing::Program, &reason);
    }
}

pub(crate) fn two_nodes(name: &str) -> LabConfig {
    LabConfig { nodes: 2, pods_per_node: 0, ..LabConfig::new(name) }
}

fn pods_named(lab: &Lab, name: &str) -> Option<PodStatus> {
    let pods = lab.admin("n1").unwrap().pods().unwrap();
    pods.into_iter().find(|pod| pod.name.as_deref() == Some(name))
}

fn holder(lab: &Lab, address: IpAddr) -> Option<PodStatus> {
    let pods = lab.admin("n1").unwrap().pods().unwrap();
    pods.into_iter().find(|pod| pod.addresses.contains(&address))
}

/// Returns a free IPv4 address in the same lease, far from those allocated first.
fn unused_of(addresses: &[IpAddr]) -> IpAddr {
    let IpAddr::V4(v4) = addresses[0] else { panic!("{addresses:?}") };
    let [a, b, c, _] = v4.octets();
    IpAddr::from([a, b, c, 200])
}

/// Fetches the page at `address` from a lab pod.
pub(crate) fn fetch_from(lab: &Lab, pod: &str, address: IpAddr) -> Option<String> {
    fetch_port(lab, pod, address, 80)
}

pub(crate) fn fetch_port(lab: &Lab, place: &str, address: IpAddr, port: u16) -> Option<String> {
    let mut command = Command::new("busybox");
    let url = format!("http://{}/", SocketAddr::new(address, port));
    command.args(["timeout", "3", "wget", "-qO-", &url]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    lab.namespace(place).unwrap().start_inside(&mut command, false).unwrap();
    let output = command.spawn().unwrap().wait_with_output().unwrap();
    output.status.success().then(|| text(&output.stdout).trim().to_owned())
}

fn url(address: IpAddr) -> String {
    match address {
        IpAddr::V4(v4) => format!("http://{v4}/"),
        IpAddr::V6(v6) => format!("http://[{v6}]/"),
    }
}

fn is_on_a_command_line(part: &str) -> bool {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let mut lines = processes.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    lines.any(|line| String::from_utf8_lossy(&line).contains(part))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
