//! Shared helpers for tests that use the real kernel: isolated labs, prerequisite checks and
//! commands in namespaces.

// Each test binary uses only part of this module.
#![allow(dead_code)]
// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

pub(crate) mod capture;
pub(crate) mod container;
pub(crate) mod daemon;
pub(crate) mod damage;
pub(crate) mod foreign;
pub(crate) mod frames;
pub(crate) mod manual;
pub(crate) mod ovs;
pub(crate) mod place;
pub(crate) mod service;
pub(crate) mod traffic;
pub(crate) mod wire;

use std::fmt::Display;
use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use harness::Program;
pub(crate) use harness::{Missing, find, require_programs, skip};
use tempfile::TempDir;
use vswitch::flows::FlowTable;
use vswitch::service::Protocol;
use vswitch::verdict::Reason;
use weft::api::{Problem, ProblemTopic};
use weft::fast_path::DryRun;
use weft::lab::{Lab, LabConfig, Labs, Namespace, sandbox};

pub(crate) const DNSMASQ: Program = ("dnsmasq", "dnsmasq-base");
pub(crate) const IP: Program = ("ip", "iproute2");
pub(crate) const IPTABLES: Program = ("iptables", "iptables");
pub(crate) const NFT: Program = ("nft", "nftables");
pub(crate) const PING: Program = ("ping", "iputils-ping");
pub(crate) const SOCAT: Program = ("socat", "socat");

/// A private lab that is removed on drop.
pub(crate) struct TestLab {
    lab: Lab,
    _place: TempDir,
}

impl TestLab {
    /// Creates a lab that runs the binaries of this build.
    #[track_caller]
    pub(crate) fn up(config: LabConfig) -> Self {
        // Avoid $TMPDIR, which may be long: Unix socket paths are limited to 107 bytes.
        Self::up_in(Path::new("/tmp"), config)
    }

    /// Creates a lab with all its files under `directory`.
    #[track_caller]
    pub(crate) fn up_in(directory: &Path, mut config: LabConfig) -> Self {
        // CI repeats the traffic, Service and policy tests with the kernel fast path.
        if let Ok(mode) = std::env::var("WEFT_TEST_FAST_PATH") {
            config.extra += &format!("\n[fast_path]\nmode = \"{mode}\"\n");
        }
        let place = tempfile::Builder::new().prefix("weft-test-").tempdir_in(directory).unwrap();
        let program = Some(PathBuf::from(env!("CARGO_BIN_EXE_weft")));
        let lab = Lab::up(&Labs::under(place.path()), LabConfig { program, ..config });
        Self { lab: lab.unwrap_or_else(|error| panic!("{error:#}")), _place: place }
    }

    /// Checks on every daemon that each received or originated packet was delivered, answered or
    /// dropped with a reason.
    #[track_caller]
    pub(crate) fn assert_conserved(&self) {
        for node in self.lab.nodes().iter().filter(|node| node.daemon.is_some()) {
            let admin = self.lab.admin(&node.name).unwrap();
            let what = format!("{} has accounted for every packet", node.name);
            eventually(&what, || admin.counters().unwrap().queued == 0);
        }
    }

    /// Returns the node's drop count for this reason.
    #[track_caller]
    pub(crate) fn dropped(&self, node: &str, reason: Reason) -> u64 {
        let counters = self.lab.admin(node).unwrap().counters().unwrap();
        counters.dropped.get(reason.as_str()).copied().unwrap_or(0)
    }

    /// Final check of every test: all packets are accounted for, and teardown leaves no processes,
    /// mounts or files.
    #[track_caller]
    pub(crate) fn finish(self) {
        self.assert_conserved();
        let Self { lab, _place: place } = self;
        lab.down().unwrap_or_else(|error| panic!("{error:#}"));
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

impl Deref for TestLab {
    type Target = Lab;

    fn deref(&self) -> &Lab {
        &self.lab
    }
}

impl DerefMut for TestLab {
    fn deref_mut(&mut self) -> &mut Lab {
        &mut self.lab
    }
}

/// Skips the test unless it can create labs. Without root it enters a user namespace, so call it
/// before starting a thread.
#[track_caller]
pub(crate) fn require_labs() {
    let is_privileged = sandbox::is_privileged();
    let usable = if is_privileged { sandbox::check_tun() } else { sandbox::enter_own() };
    if let Err(error) = usable {
        skip(Missing::Privilege, &format!("{error:#}"));
    }
    if !is_privileged && let Some(nft) = find("nft") {
        // Recent kernels refuse such rules in a user namespace, and every node would need one.
        let rules = "add table ip t; add chain ip t c; add rule ip t c ip daddr set 192.0.2.1";
        if !Command::new(nft).args(["--check", rules]).output().unwrap().status.success() {
            let reason = "nft cannot rewrite packets in a user namespace here; run as root";
            skip(Missing::Privilege, reason);
        }
    }
}

/// Returns why the kernel fast path cannot run here, if it cannot.
pub(crate) fn fast_path_obstacle() -> Option<String> {
    let flows = Arc::new(FlowTable::new(1, 0, Instant::now()));
    DryRun::new(&flows).err().map(|error| format!("{error:#}"))
}

/// Like [`require_labs`], for labs with the kernel fast path.
#[track_caller]
pub(crate) fn require_fast_path() {
    require_labs();
    if let Some(obstacle) = fast_path_obstacle() {
        skip(Missing::Privilege, &obstacle);
    }
}

/// Skips the test unless the kernel has SCTP sockets.
pub(crate) fn require_sctp() {
    if !weft::lab::probe::protocols().contains(&Protocol::Sctp) {
        skip(Missing::KernelFeature, "this kernel has no SCTP sockets");
    }
}

/// A node's problems, except those that every node has on this machine; see [`is_expected`].
#[track_caller]
pub(crate) fn unexpected_problems(lab: &Lab, node: &str) -> Vec<Problem> {
    let mut problems = lab.admin(node).unwrap().status().unwrap().problems;
    problems.retain(|problem| !is_expected(problem));
    // Shown only if the test fails.
    problems.iter().for_each(|problem| eprintln!("{node}: {}", problem.text));
    problems
}

/// Whether `problem` only reports that `nft` is not installed or that this user cannot raise the
/// workers' priority.
pub(crate) fn is_expected(problem: &Problem) -> bool {
    // On Linux the nice value belongs to the thread.
    let raise_priority = || rustix::process::setpriority_process(None, -10);
    (problem.topic == ProblemTopic::Masquerade && find("nft").is_none())
        || (problem.text.contains("CAP_SYS_NICE")
            && std::thread::spawn(raise_priority).join().unwrap().is_err())
}

/// Runs a whitespace-separated command line (no quoting) in `namespace` and returns its output.
#[track_caller]
pub(crate) fn run(namespace: &Namespace, line: &str) -> String {
    let mut words = line.split_whitespace();
    let program = words.next().unwrap();
    let mut command = Command::new(find(program).unwrap_or_else(|| program.into()));
    namespace.start_inside(command.args(words), false).unwrap();
    let output = command.output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Waits until `holds`.
#[track_caller]
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    within(Duration::from_secs(20), || holds().then_some(()).ok_or(what));
}

/// Waits until `check` succeeds, and otherwise fails with its last error.
#[track_caller]
pub(crate) fn within<T, E: Display>(limit: Duration, mut check: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        match check() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "timed out after {limit:?}: {error}"),
        }
        pause();
    }
}

/// Runs `script` with `nft` in `namespace`.
#[track_caller]
pub(crate) fn nft(namespace: &Namespace, script: &str) {
    let mut command = Command::new(find("nft").unwrap());
    namespace.start_inside(command.arg(script), false).unwrap();
    let output = command.output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Returns the sum of the packet counters in an nftables chain, given as `FAMILY TABLE CHAIN`.
#[track_caller]
pub(crate) fn counted(namespace: &Namespace, chain: &str) -> u64 {
    let rules = run(namespace, &format!("nft list chain {chain}"));
    let counts = rules.split("packets ").skip(1);
    counts.map(|rest| rest.split(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// The state of other processes has to be polled.
#[allow(clippy::disallowed_methods)]
fn pause() {
    std::thread::sleep(Duration::from_millis(20));
}

/// Sets a flag when it is dropped, so that a background thread also ends after a panic.
pub(crate) struct StopOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
