//! The pause in pod traffic when a daemon hands over to its successor, on nodes of three sizes.
//!
//! ```console
//! # cargo bench --bench handover
//! # cargo bench --bench handover -- --fast-path
//! ```
//!
//! A pod on another node sends a datagram every millisecond to the node's first and last pod. The
//! pause is the longest time without an answer from one of them. Needs root.

// A benchmark stops at the first failure and prints its table.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::fmt::Write as _;
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::process::{Child, ExitCode, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use lab::{Lab, LabConfig, Labs, sandbox};

/// The numbers of pods and Services.
const SIZES: [(usize, usize); 3] = [(1, 1), (250, 1), (1, 10_000)];
const ROUNDS: usize = 7;
const NODE: &str = "n2";

/// How long traffic is watched after the new daemon has become ready.
const AFTERMATH: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    if !sandbox::is_privileged() {
        println!("not run: this needs root");
        return ExitCode::SUCCESS;
    }
    let place = tempfile::Builder::new().prefix("weft-bench-").tempdir_in("/tmp").unwrap();
    let mut sites = SIZES.map(|size| Site::new(&Labs::under(place.path()), size));
    let rounds: Vec<_> = (0..ROUNDS).map(|_| sites.each_mut().map(Site::hand_over)).collect();
    println!("{:>6} {:>9} {:>10} {:>10}", "pods", "Services", "median", "longest");
    for (ix, (pods, services)) in SIZES.into_iter().enumerate() {
        let mut pauses: Vec<_> = rounds.iter().map(|round| round[ix].as_millis()).collect();
        pauses.sort_unstable();
        println!(
            "{pods:>6} {services:>9} {:>7} ms {:>7} ms",
            pauses[ROUNDS / 2],
            pauses[ROUNDS - 1]
        );
    }
    sites.into_iter().for_each(|site| site.lab.down().unwrap());
    ExitCode::SUCCESS
}

struct Site {
    lab: Lab,
    /// A connected socket for each watched pod.
    clients: [UdpSocket; 2],
    /// The running daemon, unless it is the lab's.
    daemon: Option<Child>,
}

impl Site {
    fn new(labs: &Labs, (pods, services): (usize, usize)) -> Self {
        let mode = if std::env::args().any(|it| it == "--fast-path") { "required" } else { "off" };
        let config = LabConfig {
            extra: format!("[fast_path]\nmode = \"{mode}\"\n"),
            nodes: 2,
            pods_per_node: 0,
            program: Some(PathBuf::from(env!("CARGO_BIN_EXE_weft"))),
            ..LabConfig::new(format!("p{pods}s{services}"))
        };
        let mut lab = Lab::up(labs, config).unwrap();
        for first in (0..services).step_by(100) {
            let text = manifests(first..services.min(first + 100));
            fs::write(lab.manifests().join(format!("{first}.yaml")), text).unwrap();
        }
        let client = lab.add_pod("n1").unwrap();
        let names: Vec<_> = (0..pods).map(|_| lab.add_pod(NODE).unwrap()).collect();
        let names = names.iter().map(|name| lab.state().pod(name).unwrap().1);
        // A daemon reattaches pods in the order of their container IDs.
        let ends = [names.clone().min_by_key(|pod| &pod.name), names.max_by_key(|pod| &pod.name)];
        let clients = ends.map(Option::unwrap).map(|pod| {
            let bind = |name: &str| {
                lab.namespace(name).unwrap().run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap()
            };
            let (server, client) = (bind(&pod.name), bind(&client));
            let port = server.local_addr().unwrap().port();
            client.connect(SocketAddr::new(pod.addresses[0], port)).unwrap();
            client.set_nonblocking(true).unwrap();
            thread::spawn(move || {
                while let Ok((_, from)) = server.recv_from(&mut [0]) {
                    let _lost = server.send_to(&[0], from);
                }
            });
            client
        });
        Self { lab, clients, daemon: None }
    }

    /// Starts a successor and returns the pause.
    fn hand_over(&mut self) -> Duration {
        let health = self.lab.dir().join("health");
        fs::write(&health, "").unwrap();
        let weftd = self.lab.dir().join("bin/weftd");
        let mut command = self.lab.command(NODE, &weftd.to_string_lossy()).unwrap();
        command.arg("--take-over").arg("--config").arg(self.lab.config_file(NODE));
        command.arg("--health-file").arg(&health).stderr(Stdio::null());
        let former = self.daemon.replace(command.spawn().unwrap());
        let (mut answered, mut pause) = ([Instant::now(); 2], Duration::ZERO);
        let mut end = None;
        while end.is_none_or(|end| Instant::now() < end) {
            for (client, answered) in self.clients.iter().zip(&mut answered) {
                pause = pause.max(answered.elapsed());
                let _lost = client.send(&[0]);
                while client.recv(&mut [0]).is_ok() {
                    *answered = Instant::now();
                }
            }
            assert!(pause < Duration::from_secs(60), "the traffic does not resume");
            if end.is_none() && fs::read(&health).unwrap() == b"ready\n" {
                end = Some(Instant::now() + AFTERMATH);
            }
            #[allow(clippy::disallowed_methods, reason = "this sets the sending rate")]
            thread::sleep(Duration::from_millis(1));
        }
        match former {
            Some(mut former) => former.kill().and_then(|()| former.wait()).map(drop).unwrap(),
            None => self.lab.kill(NODE).unwrap(),
        }
        pause
    }
}

/// Returns Services with one endpoint each.
fn manifests(numbers: std::ops::Range<usize>) -> String {
    numbers.fold(String::new(), |mut text, n| {
        let (high, low) = (n / 250, n % 250);
        write!(
            text,
            "---\n{{apiVersion: v1, kind: Service, metadata: {{name: s{n}}}, spec: {{ports: [{{port: 80}}]}}}}\n\
             ---\n{{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {{name: s{n}, \
             labels: {{kubernetes.io/service-name: s{n}}}}}, addressType: IPv4, ports: [{{port: 80}}], \
             endpoints: [{{addresses: [10.200.{high}.{low}]}}]}}\n"
        )
        .unwrap();
        text
    })
}
