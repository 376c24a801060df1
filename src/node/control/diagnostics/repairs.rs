//! Accounting of the host state that other programs changed and Weft restored.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kernel::host::reconciler::Part;

/// Repairs that are at most this far apart form a series, which is logged once.
const SERIES_GAP: Duration = Duration::from_secs(10);

/// Length of a series with the same cause from which it counts as a fight with another program.
const FIGHT_MIN: u32 = 5;

/// How long `weft check` mentions a repair.
const RECENT: Duration = Duration::from_secs(600);

/// What a repair is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::control) enum Repaired {
    Part(Part),
    /// The host's devices for veth pods and `weft port add`.
    PodDevices,
    /// The fast path's tunnel devices and flow map.
    FastPath,
}

impl Repaired {
    /// Returns the value of the metric's `part` label.
    fn label(self) -> &'static str {
        match self {
            Self::Part(Part::Interface | Part::DnsDevice) => "interface",
            Self::Part(Part::Routes | Part::Conflicts) => "routes",
            Self::Part(Part::Sysctls | Part::Conntrack) => "sysctls",
            Self::Part(Part::Table | Part::Neighbors | Part::Support | Part::RefusedClients) => {
                "nftables"
            }
            Self::Part(Part::AcceptRules | Part::Firewall) => "iptables",
            Self::PodDevices => "pod_devices",
            Self::FastPath => "fast_path",
        }
    }
}

/// The repairs since startup.
#[derive(Debug)]
pub(in crate::control) struct Repairs {
    counts: BTreeMap<&'static str, u64>,
    series: BTreeMap<Repaired, Series>,
}

#[derive(Debug)]
struct Series {
    drift: String,
    len: u32,
    last: Instant,
}

impl Default for Repairs {
    fn default() -> Self {
        let parts = [Part::Interface, Part::Routes, Part::Sysctls, Part::Table, Part::AcceptRules];
        let subjects = parts.into_iter().map(Repaired::Part).chain([Repaired::PodDevices]);
        Self {
            counts: subjects.map(|subject| (subject.label(), 0)).collect(),
            series: BTreeMap::new(),
        }
    }
}

impl Repairs {
    /// Counts a repair. Returns whether it starts a series and should be logged.
    pub(in crate::control) fn record(
        &mut self,
        subject: Repaired,
        drift: &str,
        now: Instant,
    ) -> bool {
        *self.counts.entry(subject.label()).or_default() += 1;
        let series = self
            .series
            .get(&subject)
            .filter(|old| old.drift == drift && now < old.last + SERIES_GAP);
        let len = series.map_or(1, |old| old.len.saturating_add(1));
        self.series.insert(subject, Series { drift: drift.to_owned(), len, last: now });
        len == 1
    }

    /// Returns the latest change to each part, with its age.
    pub(in crate::control) fn recent(&self, now: Instant) -> Vec<(Duration, String)> {
        let all = self.series.values().map(|series| (now - series.last, series.drift.clone()));
        all.filter(|(age, _)| *age < RECENT).collect()
    }

    /// Describes the changes that another program keeps making.
    pub(in crate::control) fn fights(&self, now: Instant) -> impl Iterator<Item = String> {
        let fights = self
            .series
            .values()
            .filter(move |series| series.len >= FIGHT_MIN && now < series.last + SERIES_GAP);
        fights.map(|Series { drift, .. }| {
            format!("another program keeps changing the host ({drift}), which interrupts traffic until Weft restores it. Exclude Weft's devices and tables from that program")
        })
    }

    pub(in crate::control) fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_drift_is_logged_once_counted_always_and_reported_while_it_lasts() {
        let (mut repairs, now) = (Repairs::default(), Instant::now());
        let subject = Repaired::Part(Part::Sysctls);
        let logged = (0..FIGHT_MIN).filter(|_| repairs.record(subject, "ip_forward was 0", now));
        assert_eq!(logged.count(), 1);
        assert_eq!(repairs.counts()["sysctls"], u64::from(FIGHT_MIN));
        assert_eq!(repairs.fights(now).count(), 1);
        assert_eq!(repairs.fights(now + SERIES_GAP).count(), 0);
        assert!(repairs.record(subject, "ip_forward was 0", now + SERIES_GAP));
    }
}
