//! Shared helpers for tests that use the real kernel: isolated labs, prerequisite checks and
//! commands in namespaces.

pub mod capture;
pub mod container;
pub mod daemon;
pub mod damage;
mod evidence;
pub mod flow_log;
pub mod foreign;
pub mod frames;
pub mod links;
pub mod manual;
pub mod nebula;
pub mod ovs;
pub mod place;
mod recorder;
pub mod service;
pub mod sites;
pub mod stream;
pub mod throughput;
pub mod traffic;
pub mod wire;

use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use api::{Problem, ProblemTopic};
use aya::programs::ProgramType;
use aya::sys::is_program_supported;
use aya::util::KernelVersion;
use harness::Program;
pub use harness::{Missing, eventually, find, skip, within};
use lab::{Interrupt, Lab, LabConfig, Labs, Namespace, UNDERLAY, sandbox};
use tempfile::TempDir;
use vswitch::service::Protocol;
use vswitch::verdict::Reason;

use self::recorder::Recorder;

pub const DNSMASQ: Program = ("dnsmasq", "dnsmasq-base");
pub const IP: Program = ("ip", "iproute2");
pub const IPTABLES: Program = ("iptables", "iptables");
pub const NFT: Program = ("nft", "nftables");
pub const PING: Program = ("ping", "iputils-ping");
pub const SOCAT: Program = ("socat", "socat");
pub const SYSCTL: Program = ("sysctl", "procps");

/// Returns the directory with the programs of this build. Cargo puts tests in its subdirectory `deps`.
fn programs() -> PathBuf {
    std::env::current_exe().unwrap().ancestors().nth(2).unwrap().to_owned()
}

/// Whether [`require_labs`] has moved this test into a user namespace.
static IS_IN_USER_NAMESPACE: AtomicBool = AtomicBool::new(false);

/// A private lab that is removed on drop. A panic first saves its evidence.
pub struct TestLab {
    /// Only [`TestLab::finish`] takes it.
    lab: Option<Lab>,
    /// Absent outside a test, so that it does not slow a benchmark down.
    recorder: Option<Recorder>,
    place: TempDir,
}

impl TestLab {
    /// Creates a lab that runs the binaries of this build.
    #[track_caller]
    pub fn up(config: LabConfig) -> Self {
        // Avoid $TMPDIR, which may be long: Unix socket paths are limited to 107 bytes.
        Self::up_in(Path::new("/tmp"), config)
    }

    /// Creates a lab with all its files under `directory`.
    #[track_caller]
    pub fn up_in(directory: &Path, mut config: LabConfig) -> Self {
        // CI repeats the traffic, Service and policy tests with the kernel fast path and the host's rules.
        if let Ok(mode) = std::env::var("WEFT_TEST_FAST_PATH") {
            require_programs(&[NFT]);
            config.extra += &format!("\n[fast_path]\nmode = \"{mode}\"\n");
        } else if !config.extra.contains("[fast_path]") {
            // Otherwise, the data path under test would depend on the machine and the user.
            config.extra += "\n[fast_path]\nmode = \"off\"\n";
        }
        let place = tempfile::Builder::new().prefix("weft-test-").tempdir_in(directory).unwrap();
        config.program = Some(programs().join("weft"));

        // `Lab::up` would remove the logs of a lab that does not start.
        let lab = Lab::create(&Labs::under(place.path()), config, Interrupt::default(), None);
        let lab = lab.unwrap_or_else(|error| panic!("{error:#}"));
        let underlay = lab.namespace(UNDERLAY).unwrap();
        let recorder = harness::evidence_dir().map(|_| Recorder::start(&underlay));
        let mut lab = Self { lab: Some(lab), recorder, place };
        lab.populate();
        lab
    }

    #[track_caller]
    fn populate(&mut self) {
        let config = self.state().config.clone();
        let nodes = self.add_nodes(config.nodes).unwrap_or_else(|error| panic!("{error:#}"));
        for node in nodes {
            for _ in 0..config.pods_per_node {
                self.add_pod(&node).unwrap_or_else(|error| panic!("{error:#}"));
            }
        }
        self.finish_up().unwrap_or_else(|error| panic!("{error:#}"));
    }

    /// Saves what explains a failure into `dir`: the lab's logs, configuration, manifests and state,
    /// each node's `weft report`, and the underlay's last packets. Never panics; `errors.txt` lists
    /// what could not be saved.
    pub fn save_evidence(&self, dir: &Path) {
        evidence::save_lab(self, self.recorder.as_ref(), dir);
    }

    /// Checks on every daemon that each received or originated packet was delivered, answered or
    /// dropped with a reason.
    #[track_caller]
    pub fn assert_conserved(&self) {
        for node in self.nodes().iter().filter(|node| node.daemon.is_some()) {
            let admin = self.admin(&node.name).unwrap();
            let what = format!("{} has accounted for every packet", node.name);
            eventually(&what, || admin.counters().unwrap().queued == 0);
        }
    }

    /// Returns the node's drop count for this reason.
    #[track_caller]
    pub fn dropped(&self, node: &str, reason: Reason) -> u64 {
        let counters = self.admin(node).unwrap().counters().unwrap();
        counters.dropped.get(reason.as_str()).copied().unwrap_or(0)
    }

    /// Final check of every test: all packets are accounted for, and teardown leaves no processes,
    /// mounts or files.
    #[track_caller]
    pub fn finish(mut self) {
        self.assert_conserved();
        self.recorder = None;
        self.lab.take().unwrap().down().unwrap_or_else(|error| panic!("{error:#}"));
        let place = &self.place;
        let path = place.path().to_string_lossy().into_owned();
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
        assert!(!mounts.contains(&path), "{mounts}");
        let commands = fs::read_dir("/proc").unwrap().flatten();
        let commands = commands.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
        let commands = commands.map(|bytes| String::from_utf8_lossy(&bytes).replace('\0', " "));
        let left: Vec<_> = commands.filter(|command| command.contains(&path)).collect();
        assert!(left.is_empty(), "{left:?}");
        // Removing the last lab also removes the parent directory.
        assert!(!place.path().exists(), "{path} is left");
    }
}

impl Drop for TestLab {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(lab) = &self.lab
            && let Some(dir) = harness::evidence_dir()
        {
            self.save_evidence(&dir.join(&lab.state().config.name));
        }
    }
}

impl Deref for TestLab {
    type Target = Lab;

    fn deref(&self) -> &Lab {
        self.lab.as_ref().unwrap()
    }
}

impl DerefMut for TestLab {
    fn deref_mut(&mut self) -> &mut Lab {
        self.lab.as_mut().unwrap()
    }
}

/// Skips the test unless it can create labs. Without root it enters a user namespace, so call it
/// before starting a thread.
#[track_caller]
pub fn require_labs() {
    let is_privileged = sandbox::is_privileged();
    let usable = if is_privileged { sandbox::check_tun() } else { sandbox::enter_own() };
    if let Err(error) = usable {
        skip(Missing::Privilege, &format!("{error:#}"));
    }
    if !is_privileged {
        IS_IN_USER_NAMESPACE.store(true, Ordering::Relaxed);
    }
    require_usable_nft();
}

/// Skips the test unless all `programs` are installed and usable, and lets the test and its daemons
/// find them.
#[track_caller]
pub fn require_programs(programs: &[Program]) {
    harness::require_programs(programs);
    require_usable_nft();
}

#[track_caller]
fn require_usable_nft() {
    if IS_IN_USER_NAMESPACE.load(Ordering::Relaxed)
        && let Some(nft) = find("nft")
    {
        // Recent kernels refuse such rules in a user namespace, and every node would need one.
        let rules = "add table ip t; add chain ip t c; add rule ip t c ip daddr set 192.0.2.1";
        if !Command::new(nft).args(["--check", rules]).output().unwrap().status.success() {
            let reason = "nft cannot rewrite packets in a user namespace here; run as root";
            skip(Missing::Privilege, reason);
        }
    }
}

/// Returns why the kernel fast path cannot run here, if it cannot. Loading Weft's own programs would take
/// half a second, and turn their rejection by the verifier into a skip.
pub fn fast_path_obstacle() -> Option<String> {
    if KernelVersion::current().unwrap() < KernelVersion::new(5, 19, 0) {
        return Some("the kernel is older than Linux 5.19".to_owned());
    }

    match is_program_supported(ProgramType::SchedClassifier) {
        Ok(true) => None,
        Ok(false) => Some("the kernel has no eBPF classifiers".to_owned()),
        Err(error) => Some(format!("eBPF programs cannot be loaded here: {error}")),
    }
}

/// Like [`require_labs`], for labs with the kernel fast path.
#[track_caller]
pub fn require_fast_path() {
    require_labs();
    if let Some(obstacle) = fast_path_obstacle() {
        skip(Missing::Privilege, &obstacle);
    }
}

/// Skips the test unless the kernel has SCTP sockets.
pub fn require_sctp() {
    if !lab::probe::protocols().contains(&Protocol::Sctp) {
        skip(Missing::KernelFeature, "this kernel has no SCTP sockets");
    }
}

/// A node's problems, except those that every node has on this machine; see [`is_expected`].
#[track_caller]
pub fn unexpected_problems(lab: &Lab, node: &str) -> Vec<Problem> {
    let mut problems = lab.admin(node).unwrap().status().unwrap().problems;
    problems.retain(|problem| !is_expected(problem));
    // Shown only if the test fails.
    problems.iter().for_each(|problem| eprintln!("{node}: {}", problem.text));
    problems
}

/// Waits until no node has an unexpected problem.
#[track_caller]
pub fn wait_until_healthy(lab: &Lab, patience: std::time::Duration) {
    for node in lab.nodes() {
        within(patience, || match unexpected_problems(lab, &node.name)[..] {
            [] => Ok(()),
            ref problems => Err(format!("{}: {problems:?}", node.name)),
        });
    }
}

/// Waits until a node has a problem whose text contains `part`.
#[track_caller]
pub fn wait_for_problem(lab: &Lab, node: &str, part: &str) {
    within(std::time::Duration::from_secs(60), || {
        let problems = lab.admin(node).unwrap().status().unwrap().problems;
        let is_found = problems.iter().any(|problem| problem.text.contains(part));
        is_found.then_some(()).ok_or_else(|| format!("{problems:?}"))
    });
}

/// Whether `problem` only reports that the test has not declared `nft` or that this user cannot raise the
/// workers' priority.
pub fn is_expected(problem: &Problem) -> bool {
    // On Linux the nice value belongs to the thread.
    let raise_priority = || rustix::process::setpriority_process(None, -10);
    (problem.topic == ProblemTopic::Masquerade && find("nft").is_none())
        || (problem.text.contains("CAP_SYS_NICE")
            && std::thread::spawn(raise_priority).join().unwrap().is_err())
}

/// Runs a whitespace-separated command line (no quoting) in `namespace` and returns its output.
#[track_caller]
pub fn run(namespace: &Namespace, line: &str) -> String {
    let mut words = line.split_whitespace();
    let program = words.next().unwrap();
    let mut command = Command::new(find(program).unwrap_or_else(|| program.into()));
    namespace.start_inside(command.args(words), false).unwrap();
    let output = command.output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs `script` with `nft` in `namespace`.
#[track_caller]
pub fn nft(namespace: &Namespace, script: &str) {
    let mut command = Command::new(find("nft").unwrap());
    namespace.start_inside(command.arg(script), false).unwrap();
    let output = command.output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Returns the sum of the packet counters in an nftables chain, given as `FAMILY TABLE CHAIN`.
#[track_caller]
pub fn counted(namespace: &Namespace, chain: &str) -> u64 {
    let rules = run(namespace, &format!("nft list chain {chain}"));
    let counts = rules.split("packets ").skip(1);
    counts.map(|rest| rest.split(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// Sets a flag when it is dropped, so that a background thread also ends after a panic.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Returns the minimum, the median and the maximum.
pub fn spread(values: impl Iterator<Item = f64>) -> [f64; 3] {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    [0, values.len() / 2, values.len() - 1].map(|ix| values[ix])
}
