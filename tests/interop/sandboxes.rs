//! Pod sandboxes created through containerd's CRI, as a kubelet does.
//!
//! The CRI is gRPC on containerd's socket. `curl` provides HTTP/2, and the few messages are encoded
//! directly, with field numbers from `pkg/apis/runtime/v1/api.proto` in k8s.io/cri-api.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::Write;
use std::net::IpAddr;
use std::process::{Command, Stdio};

use crate::common::{NFT, TestLab, eventually, require_labs, require_programs};
use api::PodStatus;
use lab::{Lab, WORLD, socket};
use serde_json::json;

use super::containers::{
    CONTAINERD, Containerd, SANDBOX_IMAGE, SANDBOX_LISTS, fetch_port, require_plugins, two_nodes,
};

/// The containerd namespace that the CRI uses.
const NAMESPACE: &str = "k8s.io";

const PROGRAMS: [(&str, &str); 3] = [("curl", "curl"), ("tar", "tar"), ("sha256sum", "coreutils")];

const HOST_PORT: u16 = 8080;

#[test(costly)]
fn sandboxes_connect_and_survive_restarts() {
    require_labs();
    require_programs(&[NFT]);
    require_programs(&CONTAINERD);
    require_programs(&PROGRAMS);
    require_plugins(&["loopback"]);
    let mut lab = TestLab::up(two_nodes("cri"));
    let mut nodes = ["n1", "n2"].map(|node| Containerd::start(&lab, node));
    nodes[0].require_containers();
    for node in &nodes {
        import_image(node);
        assert!(network_trouble(node).is_some(), "no conflist is installed yet");
        install(&lab, node);
        eventually("containerd has loaded the conflist", || network_trouble(node).is_none());
    }
    let pods = nodes.each_ref().map(|node| Sandbox::run(node, "web", 0));
    for (node, pod) in nodes.iter().zip(&pods) {
        let known = pod_of(&lab, &node.node, "web").expect("the pod is known by its name");
        assert_eq!(known.addresses, pod.addresses(node), "the CRI reports the pod's addresses");
        assert_eq!(known.addresses.len(), 2, "one of each family");
    }
    assert_all_talk(&lab, &nodes, &pods, "at first");

    nodes[0].restart();
    assert_all_talk(&lab, &nodes, &pods, "after a restart of containerd");
    lab.kill("n1").unwrap();
    std::thread::scope(|scope| {
        let asked = scope.spawn(|| network_trouble(&nodes[0]));
        lab.start("n1").unwrap();
        assert_eq!(asked.join().unwrap(), None, "the network stays ready during a restart");
    });
    assert_all_talk(&lab, &nodes, &pods, "after kill -9 of weftd");

    // Recreate the pod: the new sandbox has different addresses and the same host port.
    let [first, second] = pods;
    let before = first.addresses(&nodes[0]);
    first.stop(&nodes[0]);
    assert!(pod_of(&lab, "n1", "web").is_none(), "the addresses are released");
    assert_eq!(read_host_port(&lab, WORLD), None);
    let again = Sandbox::run(&nodes[0], "web", 1);
    let after = again.addresses(&nodes[0]);
    assert!(after.iter().all(|address| !before.contains(address)), "they rest: {after:?}");
    eventually("the host port reaches the new sandbox", || {
        read_host_port(&lab, WORLD).as_deref() == Some("n1")
    });
    first.remove(&nodes[0]);

    // Pods can be stopped while the daemon is down. containerd 2 reports the outage to the kubelet;
    // older versions do not call STATUS and only require a conflist.
    lab.stop("n1").unwrap();
    match network_trouble(&nodes[0]) {
        Some(trouble) => assert!(trouble.contains("cannot connect to weftd"), "{trouble}"),
        None => {
            assert!(version(&nodes[0]).starts_with("1."), "{} calls STATUS", version(&nodes[0]));
        }
    }
    again.stop(&nodes[0]);
    again.remove(&nodes[0]);
    lab.start("n1").unwrap();
    assert_eq!(network_trouble(&nodes[0]), None);
    second.stop(&nodes[1]);
    second.remove(&nodes[1]);
    for node in &nodes {
        eventually("all addresses are released", || {
            lab.admin(&node.node).unwrap().pods().unwrap().is_empty()
        });
        let left = call(node, "ListPodSandbox", &Message::default()).unwrap();
        assert_eq!(left, Message::default(), "containerd knows no sandbox any more");
    }
    nodes.into_iter().for_each(Containerd::stop);
    lab.finish();
}

/// Installs the plugin and conflist.
#[track_caller]
fn install(lab: &Lab, node: &Containerd) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
    command.args(["cni", "install", "--wait", "10", "--socket"]);
    command.arg(socket(lab.dir(), &node.node)).arg("--bin-dir").arg(node.dir.join("bin"));
    command.arg("--conf-dir").arg(node.dir.join(SANDBOX_LISTS));
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Returns the reason why the CRI reports the network as not ready, if any.
fn network_trouble(node: &Containerd) -> Option<String> {
    let status = call(node, "Status", &Message::default()).unwrap().messages(1).remove(0);
    let ready = Message::default().text(1, "NetworkReady").number(2, 1);
    let mut conditions = status.messages(1).into_iter();
    let network = conditions.find(|condition| condition.texts(1) == ["NetworkReady"]).unwrap();
    (network != ready).then(|| network.texts(4).concat())
}

/// The version of containerd.
fn version(node: &Containerd) -> String {
    call(node, "Version", &Message::default()).unwrap().texts(3).remove(0)
}

/// Checks that the pods reach each other and that all clients reach the host port.
#[track_caller]
fn assert_all_talk(lab: &Lab, nodes: &[Containerd; 2], pods: &[Sandbox; 2], when: &str) {
    for (from, to) in [(0, 1), (1, 0)] {
        for address in pods[to].addresses(&nodes[to]) {
            eventually(&format!("{when}: {} reads from {address}", nodes[from].node), || {
                let read = nodes[from].fetch_as(NAMESPACE, &pods[from].id, address);
                read.as_deref() == Some(&*nodes[to].node)
            });
        }
    }
    for client in [WORLD, "n2", "n1"] {
        eventually(&format!("{when}: {client} reads from the host port"), || {
            read_host_port(lab, client).as_deref() == Some("n1")
        });
    }
}

fn read_host_port(lab: &Lab, client: &str) -> Option<String> {
    fetch_port(lab, client, [192, 168, 77, 1].into(), HOST_PORT)
}

fn pod_of(lab: &Lab, node: &str, name: &str) -> Option<PodStatus> {
    let pods = lab.admin(node).unwrap().pods().unwrap();
    pods.into_iter().find(|pod| pod.name.as_deref() == Some(name))
}

/// A pod sandbox whose container serves the node's web page.
struct Sandbox {
    id: String,
}

impl Sandbox {
    /// `attempt` counts the sandboxes of a pod.
    #[track_caller]
    fn run(node: &Containerd, name: &str, attempt: u64) -> Self {
        let uid = format!("{name}-{}", node.node);
        let metadata = Message::default().text(1, name).text(2, &uid).text(3, "default");
        let port = Message::default().number(2, 80).number(3, HOST_PORT.into());
        let rate = Message::default().text(1, "kubernetes.io/ingress-bandwidth").text(2, "500M");
        let config = Message::default()
            .message(1, &metadata.number(4, attempt))
            .text(2, name)
            .message(5, &port)
            .message(7, &rate)
            .message(8, &Message::default());
        let made = call(node, "RunPodSandbox", &Message::default().message(1, &config));
        let made = made.unwrap_or_else(|error| panic!("{name} on {}: {error}", node.node));
        Self { id: made.texts(1).remove(0) }
    }

    /// The pod addresses that the CRI reports.
    #[track_caller]
    fn addresses(&self, node: &Containerd) -> Vec<IpAddr> {
        let answer = call(node, "PodSandboxStatus", &self.named()).unwrap();
        let network = answer.messages(1).remove(0).messages(5).remove(0);
        let others = network.messages(2).into_iter().flat_map(|other| other.texts(1));
        let all = network.texts(1).into_iter().chain(others);
        all.map(|address| address.parse().unwrap()).collect()
    }

    #[track_caller]
    fn stop(&self, node: &Containerd) {
        call(node, "StopPodSandbox", &self.named()).unwrap();
    }

    #[track_caller]
    fn remove(&self, node: &Containerd) {
        call(node, "RemovePodSandbox", &self.named()).unwrap();
    }

    fn named(&self) -> Message {
        Message::default().text(1, &self.id)
    }
}

/// Calls a method of the CRI's `RuntimeService`.
fn call(node: &Containerd, method: &str, request: &Message) -> Result<Message, String> {
    let mut command = Command::new("curl");
    command.args(["-sS", "--http2-prior-knowledge", "--max-time", "60", "--unix-socket"]);
    command.arg(node.dir.join("c.sock")).args(["-H", "content-type: application/grpc"]);
    // The gRPC status is a trailer, which curl writes with the headers.
    command.args(["-H", "te: trailers", "-D", "/dev/stderr", "--data-binary", "@-"]);
    command.arg(format!("http://localhost/runtime.v1.RuntimeService/{method}"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = command.spawn().unwrap();
    let mut body = vec![0];
    body.extend(u32::try_from(request.0.len()).unwrap().to_be_bytes());
    body.extend(&request.0);
    process.stdin.take().unwrap().write_all(&body).unwrap();
    let output = process.wait_with_output().unwrap();
    let headers = String::from_utf8_lossy(&output.stderr);
    if !headers.lines().any(|line| line.trim() == "grpc-status: 0") {
        return Err(format!("{method}: {headers}"));
    }
    Ok(Message(output.stdout[5..].to_vec()))
}

/// A Protocol Buffers message.
#[derive(Debug, Default, PartialEq, Eq)]
struct Message(Vec<u8>);

impl Message {
    fn number(mut self, field: u8, value: u64) -> Self {
        self.0.push(field << 3);
        self.varint(value);
        self
    }

    fn text(self, field: u8, value: &str) -> Self {
        self.bytes(field, value.as_bytes())
    }

    fn message(self, field: u8, value: &Self) -> Self {
        self.bytes(field, &value.0)
    }

    fn bytes(mut self, field: u8, value: &[u8]) -> Self {
        self.0.push(field << 3 | 2);
        self.varint(value.len().try_into().unwrap());
        self.0.extend(value);
        self
    }

    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.0.push(value.to_le_bytes()[0]);
    }

    fn texts(&self, field: u64) -> Vec<String> {
        let messages = self.messages(field).into_iter();
        messages.map(|message| String::from_utf8(message.0).unwrap()).collect()
    }

    /// Returns the values of a length-delimited field. All other fields are assumed to be varints.
    fn messages(&self, field: u64) -> Vec<Self> {
        let mut rest = &self.0[..];
        let mut found = Vec::new();
        while !rest.is_empty() {
            let tag = take_varint(&mut rest);
            let value = take_varint(&mut rest);
            if tag & 7 == 2 {
                let (bytes, behind) = rest.split_at(value.try_into().unwrap());
                rest = behind;
                if tag >> 3 == field {
                    found.push(Self(bytes.to_vec()));
                }
            }
        }
        found
    }
}

fn take_varint(bytes: &mut &[u8]) -> u64 {
    let mut value = 0;
    for shift in (0..).step_by(7) {
        let (byte, rest) = bytes.split_first().unwrap();
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            break;
        }
    }
    value
}

/// Imports the root file system as an image so that containerd pulls nothing.
fn import_image(node: &Containerd) {
    let dir = node.dir.join("image");
    fs::create_dir(&dir).unwrap();
    let run = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{program}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    run("tar", &["-C", "../rootfs", "-cf", "layer.tar", "."]);
    let sum = run("sha256sum", &["layer.tar"]);
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": { "Entrypoint": ["/bin/httpd", "-f", "-p", "80", "-h", "/www"] },
        "rootfs": {
            "type": "layers",
            "diff_ids": [format!("sha256:{}", sum.split_whitespace().next().unwrap())],
        },
    });
    fs::write(dir.join("config.json"), config.to_string()).unwrap();
    let manifest = json!([
        { "Config": "config.json", "RepoTags": [SANDBOX_IMAGE], "Layers": ["layer.tar"] }
    ]);
    fs::write(dir.join("manifest.json"), manifest.to_string()).unwrap();
    run("tar", &["-cf", "image.tar", "manifest.json", "config.json", "layer.tar"]);
    let image = dir.join("image.tar").to_string_lossy().into_owned();
    node.ctr(&["-n", NAMESPACE, "image", "import", &image]);
}
