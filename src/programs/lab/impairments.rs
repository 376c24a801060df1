//! Faults of the links between lab nodes, and their effect on frames. No I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use vswitch::sim::{Faults, Net};

use super::traffic::Traffic;

/// How much longer a reordered frame takes.
const REORDER_DELAY: Duration = Duration::from_millis(10);
/// The longest wait in the queue of a rate limit.
const QUEUE_MAX: Duration = Duration::from_millis(100);
/// What that queue holds at any rate, so that TCP can recover from a loss without a timeout.
const QUEUE_LEN_MIN: usize = 6000;
/// Maximum number of frames in flight on one link.
const IN_FLIGHT_MAX: usize = 50_000;

/// The faults of one direction of a link. Probabilities are from 0 to 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Impairment {
    /// Probability that a frame is lost.
    pub loss: f64,
    /// Probability that a frame arrives twice.
    pub duplicate: f64,
    /// Probability that a frame is held back for 10 ms.
    pub reorder: f64,
    /// Minimum delay in microseconds.
    pub delay_us: u64,
    /// Maximum additional delay in microseconds, uniformly distributed.
    pub jitter_us: u64,
    /// Rate limit in bits per second.
    pub rate_bps: Option<u64>,
    /// Whether all frames are lost.
    pub cut: bool,
    /// The seed of the random choices.
    pub seed: u64,
}

/// An impairment of the frames from some nodes to others. `None` stands for every node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LinkRule {
    /// The sending node or pod.
    pub from: Option<String>,
    /// The receiving node or pod.
    pub to: Option<String>,
    /// The faults.
    #[serde(flatten)]
    pub impairment: Impairment,
}

/// All faults of a lab's underlay.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Impairments {
    /// The last rule that matches a link applies.
    pub rules: Vec<LinkRule>,
    /// The groups of a partition. The remaining nodes form one more group.
    pub groups: Vec<Vec<String>>,
}

impl Impairments {
    /// Replaces the faults of the frames from `from` to `to`.
    pub fn set(&mut self, from: Option<&str>, to: Option<&str>, impairment: Impairment) {
        self.rules
            .retain(|rule| !(covers(from, rule.from.as_deref()) && covers(to, rule.to.as_deref())));
        // A rule without faults matters only as an exception.
        if impairment != Impairment::default() || !self.rules.is_empty() {
            self.rules.push(LinkRule {
                from: from.map(str::to_owned),
                to: to.map(str::to_owned),
                impairment,
            });
        }
    }

    /// Returns the rules that name both ends. The others are not about pods.
    pub(super) fn of_pairs(&self) -> Self {
        let rules = self.rules.iter().filter(|rule| rule.from.is_some() && rule.to.is_some());
        Self { rules: rules.cloned().collect(), groups: Vec::new() }
    }

    fn between(&self, from: &str, to: &str) -> Impairment {
        let applies = |rule: &&LinkRule| {
            covers(rule.from.as_deref(), Some(from)) && covers(rule.to.as_deref(), Some(to))
        };
        let mut impairment =
            self.rules.iter().rfind(applies).map(|rule| rule.impairment).unwrap_or_default();
        let group =
            |node| self.groups.iter().position(|group| group.iter().any(|member| member == node));
        impairment.cut |= group(from) != group(to);
        impairment
    }
}

fn covers(wide: Option<&str>, narrow: Option<&str>) -> bool {
    wide.is_none() || wide == narrow
}

/// The frames in flight between nodes or between pods, which are identified by their numbers.
#[derive(Debug, Default)]
pub(super) struct Links(BTreeMap<(u8, u8), Link>);

#[derive(Debug)]
struct Link {
    impairment: Impairment,
    net: Net<(), Vec<u8>>,
    /// The models of earlier settings that still hold frames.
    draining: Vec<Net<(), Vec<u8>>>,
    random: StdRng,
    /// When the rate limit has passed the frames so far.
    busy_until: Option<Instant>,
}

impl Links {
    /// Applies new settings. Each link has its own random sequence, which restarts when it changes.
    pub(super) fn configure(&mut self, impairments: &Impairments, nodes: &BTreeMap<u8, String>) {
        for ((from, from_name), (to, to_name)) in
            nodes.iter().flat_map(|from| nodes.iter().map(move |to| (from, to)))
        {
            let impairment = impairments.between(from_name, to_name);
            if self.0.get(&(*from, *to)).map(|link| link.impairment).unwrap_or_default()
                == impairment
            {
                continue;
            }
            let mut random = StdRng::seed_from_u64(
                impairment.seed ^ u64::from_be_bytes([*from, *to, 0, 0, 0, 0, 0, 0]),
            );
            let mut net = Net::new(random.random());
            net.set_faults(Faults {
                loss: impairment.loss,
                duplication: impairment.duplicate,
                delay: Duration::from_micros(impairment.delay_us),
                jitter: Duration::from_micros(impairment.jitter_us),
            });
            let old = self
                .0
                .remove(&(*from, *to))
                .into_iter()
                .flat_map(|old| old.draining.into_iter().chain([old.net]));
            let draining = old.filter(|net| net.on_the_way() > 0).collect();
            self.0
                .insert((*from, *to), Link { impairment, net, draining, random, busy_until: None });
        }
    }

    /// Takes a frame. Returns `false` if its link has no faults, so that it can be sent at once.
    pub(super) fn hold(
        &mut self,
        ends: (u8, u8),
        frame: &[u8],
        traffic: Traffic,
        now: Instant,
    ) -> bool {
        let Some(link) =
            self.0.get_mut(&ends).filter(|link| link.impairment != Impairment::default())
        else {
            return false;
        };
        let Impairment { reorder, rate_bps, cut, .. } = link.impairment;
        // A full queue would drop path probes, which the nodes would take for a smaller MTU.
        let rate = rate_bps.filter(|_| traffic != Traffic::Control);
        let time_for = |len: usize| {
            Duration::from_nanos(rate.map_or(0, |rate| len as u64 * 8_000_000_000 / rate.max(1)))
        };
        let start = rate.and(link.busy_until).map_or(now, |until| until.max(now));
        let has_room = start <= now + QUEUE_MAX.max(time_for(QUEUE_LEN_MIN));
        if !cut && has_room && link.net.on_the_way() < IN_FLIGHT_MAX {
            let end = start + time_for(frame.len());
            link.busy_until = link.busy_until.max(Some(end));
            let late = if link.random.random_bool(reorder.clamp(0.0, 1.0)) {
                REORDER_DELAY
            } else {
                Duration::ZERO
            };
            link.net.send(end + late, (), (), frame.to_vec());
        }
        true
    }

    /// Passes each frame that is due to `deliver`, with its link. Returns when the next is due.
    pub(super) fn release(
        &mut self,
        now: Instant,
        mut deliver: impl FnMut((u8, u8), &[u8]),
    ) -> Option<Instant> {
        let nets = self.0.iter_mut().flat_map(|(ends, link)| {
            link.draining.iter_mut().chain([&mut link.net]).map(|net| (*ends, net))
        });
        nets.filter_map(|(ends, net)| {
            while let Some(delivery) = net.receive(now) {
                deliver(ends, &delivery.message);
            }
            net.next_at()
        })
        .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 1000 numbered frames of 1000 bytes, one per millisecond. Returns the arrivals.
    fn run(impairment: Impairment) -> Vec<(u16, u64)> {
        let (mut links, mut impairments, start) =
            (Links::default(), Impairments::default(), Instant::now());
        impairments.set(Some("n1"), None, impairment);
        links.configure(&impairments, &[(1, "n1".to_owned()), (2, "n2".to_owned())].into());
        assert!(
            !links.hold((2, 1), &[0], Traffic::Other, start),
            "the other direction has no faults"
        );
        let mut arrived = Vec::new();
        for ms in 0..1500_u16 {
            let now = start + Duration::from_millis(ms.into());
            assert!(
                ms >= 1000
                    || links.hold((1, 2), &ms.to_be_bytes().repeat(500), Traffic::Other, now)
            );
            links.release(now, |_, frame| {
                arrived.push((u16::from_be_bytes([frame[0], frame[1]]), ms.into()));
            });
        }
        arrived
    }

    #[test]
    fn faults_match_their_settings_and_follow_the_seed() {
        let none = Impairment::default();
        let lossy = Impairment { loss: 0.2, seed: 1, ..none };
        assert!((760..840).contains(&run(lossy).len()));
        assert_eq!(run(lossy), run(lossy));
        assert_ne!(run(lossy), run(Impairment { seed: 2, ..lossy }));
        assert!((1070..1130).contains(&run(Impairment { duplicate: 0.1, ..none }).len()));
        let delayed = run(Impairment { delay_us: 20_000, jitter_us: 5000, ..none });
        assert!(delayed.iter().all(|(sent, at)| (20..=25).contains(&(at - u64::from(*sent)))));
        let late = run(Impairment { reorder: 0.1, ..none })
            .into_iter()
            .filter(|(sent, at)| *at > u64::from(*sent));
        assert!((70..130).contains(&late.count()));
        // 4 Mbit/s are 500 frames per second, and the queue holds 50 more.
        assert!((545..=555).contains(&run(Impairment { rate_bps: Some(4_000_000), ..none }).len()));
        assert_eq!(run(Impairment { cut: true, ..none }), []);
    }
}
