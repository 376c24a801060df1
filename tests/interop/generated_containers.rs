//! Seeded operations on containers, with Docker's own bridges as the reference model.
//!
//! Two hosts with Weft must behave like one host with bridges. After each operation, the names, what new
//! connections reach and the clients that servers see must be the same, the connections that have survived on the
//! bridges must work, and `weft status` must be clean.
//!
//! ```text
//! WEFT_SEEDS="7 8" cargo test --test interop generated_containers
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::path::Path;

use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::common::{Missing, skip};
use crate::compose::{DUAL_STACK, on_hosts};

const OPERATIONS: usize = 24;
const CONTAINERS: u8 = 5;
const NETWORKS: u8 = 4;
const PODMAN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/tools/podman5");
const OUTSIDE: &str = "192.168.77.254";

#[test]
fn two_hosts_behave_like_one_with_bridges() {
    compare(Topology::Docker);
}

#[test]
fn two_dual_stack_hosts_behave_like_one_with_bridges() {
    compare(Topology::DualStack);
}

#[test]
fn hosts_with_docker_and_podman_5_behave_like_one_with_bridges() {
    if !Path::new(PODMAN).exists() {
        skip(Missing::Program, &format!("no {PODMAN}; `.ci/run interop` installs it"));
    }
    compare(Topology::Podman);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Topology {
    Docker,
    DualStack,
    /// `n2` runs podman. The cluster has IPv6, but no network does.
    Podman,
}

fn compare(topology: Topology) {
    let ranges = if topology == Topology::Docker { "" } else { DUAL_STACK };
    let podman = if topology == Topology::Podman { PODMAN } else { "" };
    let programs = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/interop/compose/generated");
    let operations = include_str!("compose/generated/operations.sh");

    for seed in env::var("WEFT_SEEDS").unwrap_or_else(|_| "3".to_owned()).split_whitespace() {
        let scenario = Scenario::generate(topology, seed.parse().unwrap()).join("\n");
        println!("seed {seed}:\n{scenario}");

        let script = format!("programs={programs:?} podman={podman:?}\n{operations}\n{scenario}");
        on_hosts(&format!("generated{}", topology as u8), ranges, &script);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Network {
    is_internal: bool,
    number: u8,
    has_subnet: bool,
    has_ipv6: bool,
}

impl Network {
    /// `survey.py` reads the number and the kind from the name.
    fn name(self) -> String {
        let kind = if self.is_internal { "internal" } else { "net" };
        format!("{kind}{}", self.number)
    }

    fn subnet(self) -> String {
        format!("10.77.{}.0/24", self.number)
    }
}

#[derive(Debug)]
struct Container {
    host: &'static str,
    /// It stays in the network in which it was created, if its server binds an address there.
    bound: Option<Network>,
    networks: BTreeSet<Network>,
    is_running: bool,
}

/// Writes commands of `operations.sh`.
struct Scenario {
    topology: Topology,
    random: StdRng,
    networks: Vec<Network>,
    containers: BTreeMap<u8, Container>,
    lines: Vec<String>,
}

impl Scenario {
    fn generate(topology: Topology, seed: u64) -> Vec<String> {
        let mut scenario = Self {
            topology,
            random: StdRng::seed_from_u64(seed),
            networks: Vec::new(),
            containers: BTreeMap::new(),
            lines: Vec::new(),
        };

        (0..NETWORKS).for_each(|number| scenario.add_network(number));
        (0..CONTAINERS).for_each(|number| scenario.run(number));
        if scenario.is_dual_stack() {
            scenario.lines.extend([0, 1].map(|number| format!("toggle_port 800{number}")));
        }
        scenario.lines.push("settle".to_owned());

        for step in 0..OPERATIONS {
            if step == OPERATIONS / 2 {
                scenario.add_addresses();
            }
            scenario.step();
        }
        scenario.change_settings();
        scenario.lines
    }

    fn add_network(&mut self, number: u8) {
        let is_internal = number > 0 && self.random.random_bool(0.3);
        let has_subnet = self.random.random_bool(0.6);
        // A bridge of Docker 20.10 needs a subnet for IPv6.
        let has_ipv6 = has_subnet && self.is_dual_stack() && self.random.random_bool(0.7);
        let network = Network { is_internal, number, has_subnet, has_ipv6 };

        let mut line = format!("network {}", network.name());
        if network.has_subnet {
            let range = format!("10.77.{number}.128/25");
            line += &format!(" --subnet {} --ip-range {range}", network.subnet());
            line += &format!(" --gateway 10.77.{number}.1");
        }
        if network.has_subnet && self.is_dual_stack() {
            line += &format!(" --subnet fd77:{number}::/64");
        }
        if network.has_ipv6 {
            line += " --ipv6";
        }
        if network.is_internal {
            line += " --internal";
        }
        self.lines.push(line);
        self.networks.push(network);
    }

    fn step(&mut self) {
        let number = self.random.random_range(0..CONTAINERS);
        let host = self.host();
        let mut keeps_connections = true;

        match self.random.random_range(0..20) {
            0..3 => self.run(number),
            3..6 => self.stop_or_start(number),
            6..8 => self.restart(number),
            8..12 => self.connect_or_disconnect(number),
            12..15 => self.toggle_rule(number),
            15 => self.lines.push(format!("restart_weftd {host}")),
            16 => self.lines.push(format!("crash_weftd {host}")),
            // The manual allows resets until Weft has repaired the host.
            choice => {
                let operation = ["flush", "crash_docker", "reboot"][choice - 17];
                self.lines.push(format!("{operation} {host}"));
                keeps_connections = false;
            }
        }

        let check = if keeps_connections { "settle keeps_connections" } else { "settle" };
        self.lines.push(check.to_owned());
    }

    /// Replaces a container, which may also move it to the other host.
    fn run(&mut self, number: u8) {
        if let Some(former) = self.containers.remove(&number) {
            self.lines.push(format!("both {} rm -f c{number}", former.host));
        }

        let host = self.host();
        let network = self.network();
        let address = self.fixed_address(number, network);
        let mut line = format!(
            "create {host} c{number} '{}' --network {}",
            address.as_deref().unwrap_or_default(),
            network.name()
        );
        if self.random.random_bool(0.4) {
            line += " --network-alias pool";
        }
        if number % 2 == 1 {
            line += " --dns-search example";
        }
        if self.random.random_bool(0.7) {
            let bound = if self.random.random_bool(0.25) { "127.0.0.1:" } else { "" };
            line += &format!(" -p {bound}800{number}:8 -p {bound}800{number}:8/udp");
        }
        self.lines.push(line);

        let bound = address.map(|_| network);
        let container = Container { host, bound, networks: [network].into(), is_running: false };
        self.containers.insert(number, container);

        // Compose connects the further networks before the start.
        while self.random.random_bool(0.4) {
            self.connect_or_disconnect(number);
        }
        self.stop_or_start(number);
    }

    fn stop_or_start(&mut self, number: u8) {
        let container = self.containers.get_mut(&number).unwrap();
        let verb = if container.is_running { "stop" } else { "start" };
        container.is_running = !container.is_running;
        self.lines.push(format!("both {} {verb} c{number}", container.host));
    }

    fn restart(&mut self, number: u8) {
        let container = self.containers.get_mut(&number).unwrap();
        container.is_running = true;
        self.lines.push(format!("both {} restart c{number}", container.host));
    }

    fn connect_or_disconnect(&mut self, number: u8) {
        let network = self.network();
        let address = self.fixed_address(number, network);
        let has_alias = self.random.random_bool(0.3);
        let container = self.containers.get_mut(&number).unwrap();

        let mut line = format!("both {} network", container.host);
        if container.networks.insert(network) {
            line += " connect";
            line.extend(address.map(|address| format!(" --ip {address}")));
            line.extend(has_alias.then_some(" --alias pool"));
        } else if container.networks.len() > 1 && container.bound != Some(network) {
            container.networks.remove(&network);
            line += " disconnect";
        } else {
            return;
        }
        self.lines.push(format!("{line} {} c{number}", network.name()));
    }

    /// Adds addresses in the running containers, as keepalived would.
    fn add_addresses(&mut self) {
        for (number, container) in self.containers.iter().filter(|(_, it)| it.is_running) {
            let network = container.networks.iter().find(|network| network.has_subnet);
            let Some(network) = network else { continue };

            let [open, closed] =
                [50, 66].map(|first| format!("10.77.{}.{}", network.number, first + number));
            self.lines.push(format!("float {} c{number} {open} {closed}", container.host));
        }
        self.lines.push("settle keeps_connections".to_owned());
    }

    /// Renames the cluster's network under running containers, and then replaces its pod ranges.
    fn change_settings(&mut self) {
        self.lines.push(r#"reconfigure 's/^network = .*/network = "prod"/'"#.to_owned());
        self.lines.push("settle".to_owned());

        self.lines
            .push("reconfigure 's/10.244.0.0/10.50.0.0/; s/fd00:10:244:/fd00:50:/'".to_owned());
        (0..CONTAINERS).for_each(|number| self.restart(number));
        self.lines.push("settle".to_owned());
    }

    fn toggle_rule(&mut self, number: u8) {
        let subnet = self.network().subnet();
        let kinds = if self.is_dual_stack() { 7 } else { 5 };
        let closed = format!("INPUT -i eth0 -p tcp --dport 800{number} -j DROP");

        let rule = match self.random.random_range(0..kinds) {
            0 => format!("iptables DOCKER-USER -s {subnet} -d {OUTSIDE} -j DROP"),
            1 => format!(
                "iptables DOCKER-USER -s {OUTSIDE} -p tcp -m conntrack --ctorigdstport 800{number} -j DROP"
            ),
            2 => format!(
                "iptables DOCKER-USER -i eth0 -p tcp -m conntrack --ctstate DNAT --ctorigdstport 800{number} -j DROP"
            ),
            3 => format!("iptables {closed}"),
            4 => format!("iptables OUTPUT -d {subnet} -p tcp --dport 7 -j DROP"),
            5 => format!("ip6tables {closed}"),
            _ => return self.lines.push(format!("toggle_port 800{number}")),
        };
        self.lines.push(format!("toggle {rule}"));
    }

    fn fixed_address(&mut self, container: u8, network: Network) -> Option<String> {
        let is_fixed = network.has_subnet && self.random.random_bool(0.5);
        is_fixed.then(|| format!("10.77.{}.{}", network.number, 10 + container))
    }

    fn is_dual_stack(&self) -> bool {
        self.topology == Topology::DualStack
    }

    fn host(&mut self) -> &'static str {
        if self.random.random() { "n1" } else { "n2" }
    }

    fn network(&mut self) -> Network {
        *self.networks.iter().choose(&mut self.random).unwrap()
    }
}
