//! Crash tests that kill the daemon or plugin at each write of ADD and DEL, then check that nothing
//! is leaked or lost.
//!
//! `strace` sends SIGKILL at the n-th system call of a given type, and n grows until the operation
//! completes.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::common::container::{Container, addresses, call};
use crate::common::{NFT, TestLab, require_labs, require_programs};
use lab::LabConfig;
use serde_json::{Value, json};

const NODE: &str = "n1";

/// System calls that modify files, devices or netlink state, or send a response. Each entry is
/// counted separately.
const WRITES: [&str; 9] = [
    // Allocation updates.
    "pwrite64",
    "fdatasync",
    // The rare case in which an update does not fit in the file.
    "fsync,rename,unlink,unlinkat,mkdir",
    "openat",
    "ioctl",
    "setns",
    "sendto",
    "sendmsg",
    "writev",
];

/// System calls with which the plugin contacts the daemon, records deferred requests and responds.
const PLUGIN_STEPS: &str =
    "connect,write,writev,sendto,sendmsg,recvfrom,recvmsg,openat,fsync,rename,mkdir";

/// Upper bound on the steps in one call.
const STEPS_MAX: u32 = 200;

#[test(costly)]
fn killed_daemon_leaks_and_loses_nothing() {
    require_labs();
    require_programs(&[("strace", "strace"), NFT]);
    let mut lab = TestLab::up(one_node("faults"));
    let bystander = Container::new(&lab, NODE, "bystander");
    let kept = bystander.add();
    for verb in ["ADD", "DEL"] {
        for writes in WRITES {
            let (mut step, mut kills) = (1, 0);
            while is_killed_at(&mut lab, verb, writes, step, (&bystander, &kept)) {
                kills += 1;
                step += 1;
                assert!(step < STEPS_MAX, "{verb} never completes");
            }
            eprintln!("{verb}: killed at {kills} of the calls of {writes}");
            let is_sure = ["pwrite64", "fdatasync"].contains(&writes);
            assert!(kills > 0 || !is_sure, "{verb} persists its changes");
        }
    }
    bystander.check(&kept).unwrap();
    bystander.del();
    lab.finish();
}

/// Kills the daemon, or its `nft` child, at the n-th matching system call. Returns whether that
/// call was reached.
#[track_caller]
fn is_killed_at(
    lab: &mut TestLab,
    verb: &str,
    writes: &str,
    step: u32,
    (bystander, kept): (&Container, &Value),
) -> bool {
    let what = format!("{verb} killed at {writes} {step}");
    let (first, _) = writes.split_once(',').unwrap_or((writes, ""));
    let victim = Container::new(lab, NODE, &format!("{}-{first}-{step}", verb.to_lowercase()));
    let mut config = victim.config();
    // Reuse the same port to verify that it was released.
    config["runtimeConfig"] = json!({
        "portMappings": [{ "hostPort": 8080, "containerPort": 80, "protocol": "tcp" }],
        "bandwidth": { "ingressRate": 10_000_000, "egressRate": 10_000_000 },
    });
    if verb == "DEL" {
        victim.call("ADD", &config).unwrap_or_else(|error| panic!("{what}: {error}"));
    }
    let daemon = lab.state().node(NODE).unwrap().daemon.unwrap();
    let killer = Killer::attach(daemon.pid, writes, step, lab.dir().join("strace"));
    let answer = victim.call(verb, &config);
    let was_killed = killer.end();
    // An unrelated system call may also have reached this step.
    let survived = lab.admin(NODE).unwrap().status().is_ok();
    if verb == "DEL" {
        // The request is either completed or recorded, so the runtime never has to retry it.
        assert_eq!(answer, Ok(Value::Null), "{what}");
    } else if let Err(error) = answer {
        assert_eq!(error["code"], 11, "{what}: {error}");
        assert!(!survived, "{what}: {error}");
    }
    if !survived {
        lab.kill(NODE).unwrap();
        lab.start(NODE).unwrap();
    }
    // Runtimes that call DEL after an ADD that failed, and those that rely on GC.
    if verb == "ADD" && step.is_multiple_of(2) {
        victim.del();
    }
    collect(bystander, &[bystander]);
    assert_only(lab, bystander, kept, &what);
    assert!(!victim.has_interface("eth0"), "{what}: the interface leaked");
    victim.remove();
    was_killed
}

#[test]
fn killed_plugin_leaks_and_loses_nothing() {
    require_labs();
    require_programs(&[("strace", "strace")]);
    let mut lab = TestLab::up(one_node("killed"));
    let bystander = Container::new(&lab, NODE, "bystander");
    let kept = bystander.add();
    for (verb, daemon_runs) in [("ADD", true), ("DEL", true), ("DEL", false)] {
        let mut steps = 0;
        loop {
            steps += 1;
            assert!(steps < STEPS_MAX, "{verb} never completes");
            let victim =
                Container::new(&lab, NODE, &format!("plugin-{daemon_runs}-{verb}-{steps}"));
            if verb == "DEL" {
                victim.add();
            }
            if !daemon_runs {
                lab.kill(NODE).unwrap();
            }
            let mut command =
                victim.command_under(&killing(PLUGIN_STEPS, steps, Path::new("/dev/null")), verb);
            command.stderr(Stdio::null());
            let came_through = call(command, &victim.config()).is_ok();
            // The runtime tries again, or relies on GC.
            if !came_through && steps % 2 == 0 {
                victim.del();
            }
            if !daemon_runs {
                lab.start(NODE).unwrap();
            }
            collect(&bystander, &[&bystander]);
            let what = format!("{verb} of a plugin that is killed at step {steps}");
            assert_only(&lab, &bystander, &kept, &what);
            assert!(!victim.has_interface("eth0"), "{what}: the interface leaked");
            victim.remove();
            if came_through {
                break;
            }
        }
        assert!(steps > 4, "{verb} was killed at {steps} steps only");
        eprintln!("{verb}: killed at each of {} steps", steps - 1);
    }
    bystander.del();
    lab.finish();
}

/// Runs GC with these attachments marked valid.
#[track_caller]
fn collect(caller: &Container, valid: &[&Container]) {
    let mut config = caller.config();
    let valid = valid.iter().map(|pod| json!({ "containerID": pod.id, "ifname": pod.ifname }));
    config["cni.dev/valid-attachments"] = valid.collect();
    assert_eq!(caller.call("GC", &config), Ok(Value::Null));
}

/// Asserts that the bystander keeps its allocation and that no others exist.
#[track_caller]
fn assert_only(lab: &TestLab, bystander: &Container, kept: &Value, what: &str) {
    let expected: BTreeSet<IpAddr> = addresses(kept).into_iter().collect();
    let admin = lab.admin(NODE).unwrap();
    let held = || admin.ipam().unwrap().held.into_iter().map(|held| held.address).collect();
    let found: BTreeSet<IpAddr> = held();
    assert_eq!(found, expected, "{what}");
    let ports = admin.pods().unwrap().into_iter().filter_map(|pod| pod.port).count();
    assert_eq!(ports, 1, "{what}");
    bystander.check(kept).unwrap_or_else(|error| panic!("{what}: {error}"));
}

fn one_node(name: &str) -> LabConfig {
    LabConfig { nodes: 1, pods_per_node: 0, ..LabConfig::new(name) }
}

fn killing(calls: &str, step: u32, log: &Path) -> Vec<String> {
    ["strace", "-f", "-qq", "-o", log.to_str().unwrap(), "-e", &format!("trace={calls}"), "-e"]
        .map(str::to_owned)
        .into_iter()
        .chain([format!("inject={calls}:signal=KILL:when={step}")])
        .collect()
}

/// An strace process that waits for a given system call.
struct Killer {
    strace: Child,
    log: PathBuf,
}

impl Killer {
    #[track_caller]
    fn attach(pid: i32, calls: &str, step: u32, log: PathBuf) -> Self {
        let arguments = killing(calls, step, &log);
        let mut command = Command::new(&arguments[0]);
        command.args(arguments[1..].iter().filter(|argument| *argument != "-qq"));
        command.args(["-p", &pid.to_string()]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut strace = command.spawn().unwrap();
        let mut lines = BufReader::new(strace.stderr.take().unwrap()).lines();
        let first = lines.next().expect("strace reports that it attached").unwrap();
        assert!(first.contains("attached"), "{first}");
        // strace also logs thread creation and exit.
        std::thread::spawn(move || lines.for_each(drop));
        Self { strace, log }
    }

    /// Whether strace killed a process.
    fn end(mut self) -> bool {
        // The tracee survives strace, which may already have exited if no tracee is left.
        self.strace.kill().unwrap();
        self.strace.wait().unwrap();
        fs::read_to_string(&self.log).unwrap().contains("killed by SIGKILL")
    }
}
