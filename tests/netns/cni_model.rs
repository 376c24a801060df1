//! Model-based test with random ADD, DEL, CHECK, GC, kill, restart and reboot steps. No address may
//! be allocated twice, leaked or reused before its reuse delay, and each host port has one owner.
//!
//! The test uses the real daemon and runs the plugin in-process. Half of the containers get
//! interfaces; the rest use IPAM only.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::common::{TestLab, eventually, require_labs};
use crate::ports;
use cni::plugin::{self, Outcome};
use lab::{LabConfig, Namespace, sandbox, socket};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

const NODE: &str = "n1";
const CONTAINERS: usize = 12;
/// A /28 without the network's, the node's and the broadcast address.
const ADDRESSES: usize = 13;
const REUSE_DELAY: Duration = Duration::from_secs(2);
/// The daemon's clock has a resolution of one second.
const RESOLUTION: Duration = Duration::from_secs(1);

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

#[test]
fn random_operations_never_duplicate_or_leak_addresses() {
    require_labs();
    // A private mount namespace, in which the test can replace the boot ID.
    sandbox::enter_own().unwrap();
    let steps = 10_000;
    let seed = 20_261_130;
    let mut world = World::new(seed);
    for step in 0..steps {
        world.step();
        if step % 50 == 0 {
            world.compare(&format!("after step {step} of seed {seed}"));
        }
    }
    world.start();
    world.wait_for_reuse_delay();
    world.compare("at the end");
    eprintln!("{steps} steps: {:?}", world.done);
    for what in ["given when rested", "given early"] {
        assert!(world.done.contains_key(what), "no address was {what}");
    }
    world.end();
}

struct World {
    lab: TestLab,
    random: StdRng,
    boot_file: PathBuf,
    namespaces: Vec<Namespace>,
    is_up: bool,
    held: BTreeMap<usize, Vec<IpAddr>>,
    /// Results of ADD, for CHECK.
    results: BTreeMap<usize, Value>,
    /// Each address's previous owner and the interval in which it was released.
    released: BTreeMap<IpAddr, (usize, [Instant; 2])>,
    /// Start time of the current step.
    began: Instant,
    /// Containers deleted while the daemon was down.
    noted: BTreeSet<usize>,
    /// Expected count since the daemon last started.
    shortened: u64,
    boots: u32,
    done: BTreeMap<&'static str, u32>,
}

impl World {
    fn new(seed: u64) -> Self {
        let boot_file = std::env::temp_dir().join(format!("weft-boot-id-{}", std::process::id()));
        fs::write(&boot_file, "boot-0\n").unwrap();
        let mounted = Command::new("mount").arg("--bind").arg(&boot_file).arg(BOOT_ID).status();
        assert!(mounted.unwrap().success());
        let extra = format!("[ipam]\nreuse_delay_s = {}\n", REUSE_DELAY.as_secs());
        // Use few spare addresses, so that some are needed during their reuse delay.
        let lease = Some("ranges = [\"10.244.0.0/16\"]\nprefix_len_v4 = 28".to_owned());
        let config = LabConfig {
            nodes: 1,
            pods_per_node: 0,
            ipv6: false,
            lease,
            extra,
            ..LabConfig::new("model")
        };
        // Keep state in memory: only processes are killed, and disk syncs would dominate the run
        // time.
        let memory = Path::new("/dev/shm");
        let place = if memory.is_dir() { memory } else { Path::new("/tmp") };
        let lab = TestLab::up_in(place, config);
        let mut world = Self {
            lab,
            random: StdRng::seed_from_u64(seed),
            boot_file,
            namespaces: Vec::new(),
            is_up: true,
            held: BTreeMap::new(),
            results: BTreeMap::new(),
            released: BTreeMap::new(),
            began: Instant::now(),
            noted: BTreeSet::new(),
            shortened: 0,
            boots: 0,
            done: BTreeMap::new(),
        };
        world.make_namespaces();
        world
    }

    fn make_namespaces(&mut self) {
        let dir = self.lab.dir().join("ns");
        let make = |n| Namespace::create(dir.join(format!("c{n}"))).unwrap();
        self.namespaces = (0..CONTAINERS).map(make).collect();
    }

    fn step(&mut self) {
        self.began = Instant::now();
        let who = self.random.random_range(0..CONTAINERS);
        match self.random.random_range(0..1000) {
            0..440 => self.add(who),
            440..800 => self.del(who),
            800..940 => self.check(who),
            940..975 => self.collect(),
            975..984 => self.kill(),
            984..998 => self.start(),
            _ => self.reboot(),
        }
    }

    fn add(&mut self, who: usize) {
        self.count("ADD");
        let outcome = self.call("ADD", who, &Value::Null);
        if !self.is_up {
            assert_eq!(code(&outcome), Some(11), "{outcome:?}");
            return;
        }
        if let Some(port) = host_port(who)
            && self.held.keys().any(|other| *other != who && host_port(*other) == Some(port))
        {
            assert_eq!(code(&outcome), Some(104), "{outcome:?}");
            return;
        }
        assert!(outcome.success, "{outcome:?}");
        let result = outcome.output.unwrap();
        let given: Vec<IpAddr> = addresses(&result);
        if let Some(known) = self.held.get(&who) {
            assert_eq!(given, *known, "ADD is idempotent");
            return;
        }
        let others = self.held.iter().find(|(_, held)| held.iter().any(|ip| given.contains(ip)));
        assert!(others.is_none(), "{given:?} of {who} is held by {others:?}");
        let [address] = given[..] else { panic!("{result}") };
        self.has_rested(address);
        self.held.insert(who, given);
        self.results.insert(who, result);
    }

    /// Checks that an address in its reuse delay is allocated only when no other is free.
    fn has_rested(&mut self, address: IpAddr) {
        let Some((former, [after, _])) = self.released.get(&address) else { return };
        let shortened = self.lab.admin(NODE).unwrap().ipam().unwrap().shortened;
        if shortened == self.shortened {
            let rested = after.elapsed() + RESOLUTION;
            assert!(rested >= REUSE_DELAY, "{address} of {former} was reused after {rested:?}");
            return self.count("given when rested");
        }
        self.shortened = shortened;
        // Check only once, because reading the metrics is slow.
        if !self.done.contains_key("given early") {
            let (_, _, metrics) = ports::get(&self.lab, NODE, "/metrics");
            let series = format!("\nweft_ipam_reuse_delay_shortened_total {shortened}\n");
            assert!(metrics.contains(&series), "{metrics}");
        }
        let held: BTreeSet<&IpAddr> = self.held.values().flatten().collect();
        let free = self.released.iter().filter(|(address, _)| !held.contains(address));
        let rests = |before: &Instant| self.began.saturating_duration_since(*before) < REUSE_DELAY;
        let resting = free.filter(|(_, (_, [_, before]))| rests(before)).count();
        assert_eq!(
            held.len() + resting,
            ADDRESSES,
            "{address} was reused early while others were free"
        );
        self.count("given early");
    }

    /// Forces one reuse after the full delay, which a fast machine may otherwise never reach.
    fn wait_for_reuse_delay(&mut self) {
        let who = 1;
        self.began = Instant::now();
        self.del(who);
        let admin = self.lab.admin(NODE).unwrap();
        eventually("a reuse delay has ended", || {
            let report = admin.ipam().unwrap();
            report.held.len() + report.resting.len() < ADDRESSES
        });
        self.add(who);
    }

    fn del(&mut self, who: usize) {
        self.count("DEL");
        let outcome = self.call("DEL", who, &Value::Null);
        assert_eq!(outcome, Outcome { success: true, output: None });
        if self.is_up {
            self.release(who);
        } else {
            self.noted.insert(who);
        }
    }

    fn check(&mut self, who: usize) {
        self.count("CHECK");
        let promised = self.results.get(&who).cloned().unwrap_or_else(|| json!({}));
        let outcome = self.call("CHECK", who, &promised);
        // Without the daemon, the plugin must see the interface. Odd containers have only addresses.
        let is_visible = who.is_multiple_of(2) && !self.noted.contains(&who);
        let expected = match (self.is_up, self.held.contains_key(&who)) {
            (true, true) => None,
            (true, false) => Some(3),
            (false, true) if is_visible => None,
            (false, _) => Some(11),
        };
        assert_eq!(code(&outcome), expected, "{outcome:?}");
    }

    fn collect(&mut self) {
        self.count("GC");
        let valid: BTreeSet<usize> =
            (0..CONTAINERS).filter(|_| self.random.random_range(0..4) > 0).collect();
        let list: Value = valid
            .iter()
            .map(|who| json!({ "containerID": format!("c{who}"), "ifname": "eth0" }))
            .collect();
        let mut config = self.config(0);
        config["cni.dev/valid-attachments"] = list;
        let outcome = plugin::run(self.variables("GC", 0), config.to_string().as_bytes());
        assert_eq!(code(&outcome), if self.is_up { None } else { Some(11) }, "{outcome:?}");
        if self.is_up {
            let gone: Vec<usize> =
                self.held.keys().copied().filter(|who| !valid.contains(who)).collect();
            gone.into_iter().for_each(|who| self.release(who));
        }
    }

    fn kill(&mut self) {
        self.count("kill");
        self.lab.kill(NODE).unwrap();
        self.is_up = false;
    }

    fn start(&mut self) {
        if !self.is_up {
            self.count("start");
            self.lab.start(NODE).unwrap();
            self.is_up = true;
            self.shortened = 0;
            std::mem::take(&mut self.noted).into_iter().for_each(|who| self.release(who));
        }
    }

    /// Simulates a reboot, which removes all namespaces and the contents of /run.
    fn reboot(&mut self) {
        self.count("reboot");
        self.kill();
        self.boots += 1;
        fs::write(&self.boot_file, format!("boot-{}\n", self.boots)).unwrap();
        for namespace in std::mem::take(&mut self.namespaces) {
            namespace.remove().unwrap();
        }
        let socket = socket(self.lab.dir(), NODE);
        let _ = fs::remove_dir_all(socket.with_file_name("deletions"));
        self.noted.clear();
        self.make_namespaces();
        self.start();
        let all: Vec<usize> = self.held.keys().copied().collect();
        all.into_iter().for_each(|who| self.release(who));
    }

    fn release(&mut self, who: usize) {
        self.results.remove(&who);
        for address in self.held.remove(&who).into_iter().flatten() {
            self.released.insert(address, (who, [self.began, Instant::now()]));
        }
    }

    /// Compares the daemon's state with the model.
    fn compare(&mut self, when: &str) {
        if !self.is_up {
            return;
        }
        let report = self.lab.admin(NODE).unwrap().ipam().unwrap();
        let mut found: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
        for held in report.held {
            found.entry(held.container_id).or_default().push(held.address);
        }
        let expected: BTreeMap<String, Vec<IpAddr>> =
            self.held.iter().map(|(who, held)| (format!("c{who}"), held.clone())).collect();
        assert_eq!(found, expected, "{when}");
    }

    fn count(&mut self, what: &'static str) {
        *self.done.entry(what).or_default() += 1;
    }

    fn call(&self, verb: &str, who: usize, previous: &Value) -> Outcome {
        let mut config = self.config(who);
        if !previous.is_null() {
            config["prevResult"] = previous.clone();
        }
        plugin::run(self.variables(verb, who), config.to_string().as_bytes())
    }

    fn config(&self, who: usize) -> Value {
        let socket = socket(self.lab.dir(), NODE);
        let plugin = if who.is_multiple_of(2) { "weft-cni" } else { "bridge" };
        let mut config = json!({ "cniVersion": "1.1.0", "name": "weft", "type": plugin });
        if who.is_multiple_of(2) {
            config["socket"] = json!(socket);
            let ports = host_port(who)
                .map(|port| json!([{ "hostPort": port, "containerPort": 80, "protocol": "tcp" }]));
            config["runtimeConfig"] = json!({ "portMappings": ports });
        } else {
            config["ipam"] = json!({ "type": "weft-cni", "socket": socket });
        }
        config
    }

    fn variables(&self, verb: &str, who: usize) -> impl Fn(&str) -> Option<OsString> + use<> {
        let (verb, netns) = (verb.to_owned(), self.namespaces[who].path().as_os_str().to_owned());
        move |name| match name {
            "CNI_COMMAND" => Some(verb.clone().into()),
            "CNI_CONTAINERID" => Some(format!("c{who}").into()),
            "CNI_NETNS" => Some(netns.clone()),
            "CNI_IFNAME" => Some("eth0".into()),
            _ => None,
        }
    }

    fn end(self) {
        let Self { lab, boot_file, .. } = self;
        lab.finish();
        assert!(Command::new("umount").arg(BOOT_ID).status().unwrap().success());
        fs::remove_file(boot_file).unwrap();
    }
}

/// The host port that a container requests. Some collide, and IPAM-only containers have none.
fn host_port(who: usize) -> Option<usize> {
    who.is_multiple_of(2).then_some(8000 + who / 4)
}

fn code(outcome: &Outcome) -> Option<u64> {
    outcome.output.as_ref()?.get("code")?.as_u64()
}

fn addresses(result: &Value) -> Vec<IpAddr> {
    let ips = result["ips"].as_array().unwrap();
    ips.iter()
        .map(|ip| ip["address"].as_str().unwrap().split('/').next().unwrap().parse().unwrap())
        .collect()
}
