//! Network faults for tests, which a node applies to the packets that it delivers.

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use vswitch::mac::Mac;

use crate::fault_rules::FaultRule;

/// GET lists the node's faults. POST replaces them, and lists those that have ended.
pub const PATH: &str = "/v1/faults";

/// The most faults at a time.
pub const FAULTS_MAX: usize = 256;

/// The most ends of one fault.
pub const ENDS_MAX: usize = 1024;

const DELAY_MAX_US: u64 = 3_600_000_000;
const RATE_MIN_BPS: u64 = 1000;

/// All faults of a node. One that it already has keeps its counters and its random sequences.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct FaultsRequest {
    /// The faults, in the order in which a packet meets them.
    pub faults: Vec<Fault>,
    /// Whether the packets that are delayed or held are lost instead of delivered.
    pub discard: bool,
}

/// Which packets are affected, and how.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    /// Identifies it.
    pub id: u64,
    /// Describes it in `weft status`.
    pub title: String,
    /// It affects the packets between ends in different groups.
    pub groups: Vec<Vec<End>>,
    /// Whether it affects only those that the first group sends.
    #[serde(default)]
    pub one_way: bool,
    /// Selects among them.
    #[serde(default)]
    pub filter: Filter,
    /// What happens to them.
    pub effect: Effect,
    /// If it is given, the node keeps `groups` in line with its names.
    #[serde(default)]
    pub rule: Option<FaultRule>,
}

/// A sender or receiver. An address belongs to the end with the longest matching range.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct End {
    /// Its name, which is part of the seed.
    pub name: String,
    /// Its addresses on the routed network.
    pub ranges: Vec<IpNetwork>,
    /// The parts of those that are not its addresses.
    pub except: Vec<IpNetwork>,
    /// Its interfaces in L2 segments.
    pub members: Vec<Member>,
}

/// An interface in an L2 segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The address that it sends from.
    pub mac: Mac,
    /// The host's device that leads to it.
    pub device: String,
}

/// Conditions that must all hold. The ports are those of the two ends, not those of a Service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Filter {
    /// The protocol.
    pub protocol: Option<Protocol>,
    /// Whether the packet has to carry a payload.
    pub has_data: bool,
    /// Either port.
    pub port: Option<u16>,
    /// The sender's port.
    pub source_port: Option<u16>,
    /// The receiver's port.
    pub destination_port: Option<u16>,
}

/// A protocol above IP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
    /// ICMP and ICMPv6.
    Icmp,
}

/// What happens to the packets from one end to another. Probabilities are from 0 to 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Effect {
    /// Probability that a packet is lost.
    pub loss: f64,
    /// Probability that it arrives twice.
    pub duplicate: f64,
    /// Probability that it takes 10 ms longer.
    pub reorder: f64,
    /// Probability that a bit of its payload is flipped, which makes its checksum wrong.
    pub corrupt: f64,
    /// Minimum delay in microseconds.
    pub delay_us: u64,
    /// Maximum additional delay in microseconds, uniformly distributed.
    pub jitter_us: u64,
    /// Rate limit in bits per second.
    pub rate_bps: Option<u64>,
    /// Whether packets wait until the fault ends.
    pub hold: bool,
    /// Whether TCP connections are reset at their next segment.
    pub reset: bool,
    /// Whether new TCP connections are refused, by a reset in place of the server's answer.
    pub refuse: bool,
    /// Affects only this many packets.
    pub first: Option<u64>,
    /// The seed of the random choices.
    pub seed: u64,
}

impl Effect {
    /// Says which value is out of range.
    pub fn problem(&self) -> Option<String> {
        let probabilities = [
            ("loss", self.loss),
            ("duplicate", self.duplicate),
            ("reorder", self.reorder),
            ("corrupt", self.corrupt),
        ];
        for (name, value) in probabilities {
            if !(0.0..=1.0).contains(&value) {
                return Some(format!("{name} is {value}: expected a probability from 0 to 1"));
            }
        }

        if self.delay_us.max(self.jitter_us) > DELAY_MAX_US {
            return Some("the delay and the jitter are at most one hour each".to_owned());
        }
        let too_slow = self.rate_bps.filter(|rate| *rate < RATE_MIN_BPS);
        too_slow.map(|rate| format!("the rate is {rate} bit/s: expected at least {RATE_MIN_BPS}"))
    }
}

/// A fault of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultStatus {
    /// See [`Fault::id`].
    pub id: u64,
    /// See [`Fault::title`].
    pub title: String,
    /// Its packets since it began.
    pub counters: Counters,
}

/// The packets that a fault has affected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counters {
    /// All that it selects, also after its `first` ones.
    pub matched: u64,
    /// Lost, also because a queue was full or the receiver was gone.
    pub dropped: u64,
    /// Delayed, reordered or queued for the rate limit.
    pub delayed: u64,
    /// Held.
    pub held: u64,
    /// Duplicated.
    pub duplicated: u64,
    /// Corrupted.
    pub corrupted: u64,
    /// Preceded by a TCP reset.
    pub reset: u64,
}

impl std::ops::AddAssign for Counters {
    fn add_assign(&mut self, other: Self) {
        self.matched += other.matched;
        self.dropped += other.dropped;
        self.delayed += other.delayed;
        self.held += other.held;
        self.duplicated += other.duplicated;
        self.corrupted += other.corrupted;
        self.reset += other.reset;
    }
}
