//! Faults by the names of pods and nodes, for a whole lab or cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::MapPod;
use crate::faults::{Counters, Effect, FaultStatus, Filter, Protocol};

/// GET returns the [`ClusterFaults`]. POST applies a [`FaultChange`] to all running nodes.
pub const PATH: &str = "/v1/faults/cluster";

/// Stands for every place that a fault does not name.
pub const OTHERS: &str = "*";

/// The same without `world`.
pub const OTHERS_IN_CLUSTER: &str = "*-world";

/// Faults by their IDs.
pub type Rules = BTreeMap<u64, FaultRule>;

/// A fault as its user describes it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FaultRule {
    /// It affects the packets between different groups of pods, nodes, sites and `world`, or [`OTHERS`].
    /// Without groups, it affects all.
    pub groups: Vec<Vec<String>>,
    /// Whether it affects only those that the first group sends.
    pub one_way: bool,
    /// Selects among them, as in `tcp port 80`.
    pub only: String,
    /// What happens to them.
    pub effect: Effect,
}

impl FaultRule {
    /// Checks all but the names.
    ///
    /// # Errors
    /// Says what is wrong.
    pub fn check(&self) -> Result<(), String> {
        if self.groups.len() == 1 || self.groups.iter().any(Vec::is_empty) {
            return Err("a fault needs two or more groups, each with a name".to_owned());
        }
        if self.one_way && self.groups.is_empty() {
            return Err("a one-way fault needs its senders".to_owned());
        }
        parse_filter(&self.only)?;
        self.effect.problem().map_or(Ok(()), Err)
    }

    /// Returns the condition in `only`.
    ///
    /// # Errors
    /// Says what is expected.
    pub fn filter(&self) -> Result<Filter, String> {
        parse_filter(&self.only)
    }

    /// Describes it, as in `a > b, tcp: loss 5%`.
    pub fn title(&self) -> String {
        let groups = Vec::from_iter(self.groups.iter().map(|group| group.join(",")));
        let mut title = groups.join(if self.one_way { " > " } else { " | " });
        if title.is_empty() {
            title.push_str("all");
        }
        if !self.only.is_empty() {
            title = format!("{title}, {}", self.only);
        }

        let effect = &self.effect;
        let values = [
            ("loss", effect.loss * 100.0, "%"),
            ("duplicate", effect.duplicate * 100.0, "%"),
            ("reorder", effect.reorder * 100.0, "%"),
            ("corrupt", effect.corrupt * 100.0, "%"),
            ("delay", effect.delay_us as f64 / 1e3, "ms"),
            ("jitter", effect.jitter_us as f64 / 1e3, "ms"),
            ("rate", effect.rate_bps.unwrap_or(0) as f64 / 1e6, "mbit"),
        ];
        let mut parts = Vec::new();
        for (name, value, unit) in values.into_iter().filter(|(_, value, _)| *value > 0.0) {
            parts.push(format!("{name} {}{unit}", (value * 1e6).round() / 1e6));
        }
        parts.extend(effect.hold.then(|| "hold".to_owned()));
        parts.extend(effect.reset.then(|| "reset".to_owned()));
        parts.extend(effect.refuse.then(|| "refuse".to_owned()));
        parts.extend(effect.first.map(|first| format!("first {first}")));
        format!("{title}: {}", if parts.is_empty() { "count".to_owned() } else { parts.join(", ") })
    }
}

/// Parses `[tcp [data]|udp|sctp|icmp] [[src|dst] port NUMBER]...`.
fn parse_filter(text: &str) -> Result<Filter, String> {
    let invalid = || {
        format!(
            "invalid filter {text:.80?}: expected one like `udp`, `tcp port 80` or `dst port 53`"
        )
    };
    let mut filter = Filter::default();
    let mut words = text.split_whitespace().peekable();

    filter.protocol = match words.peek().copied() {
        Some("tcp") => Some(Protocol::Tcp),
        Some("udp") => Some(Protocol::Udp),
        Some("sctp") => Some(Protocol::Sctp),
        Some("icmp") => Some(Protocol::Icmp),
        Some(_) | None => None,
    };
    words.next_if(|_| filter.protocol.is_some());
    filter.has_data = filter.protocol == Some(Protocol::Tcp) && words.next_if_eq(&"data").is_some();

    while words.peek().is_some() {
        let field = match words.next_if(|word| *word != "port") {
            None => &mut filter.port,
            Some("src") => &mut filter.source_port,
            Some("dst") => &mut filter.destination_port,
            Some(_) => return Err(invalid()),
        };
        words.next_if_eq(&"port").ok_or_else(invalid)?;

        let number = words.next().and_then(|word| word.parse().ok()).ok_or_else(invalid)?;
        if field.replace(number).is_some() || filter.protocol == Some(Protocol::Icmp) {
            return Err(invalid());
        }
    }
    Ok(filter)
}

impl MapPod {
    /// Returns its name in a cluster's faults: `NAMESPACE/NAME`, or only the name in `default`.
    pub fn place(&self) -> String {
        match self.namespace.as_deref() {
            None | Some("default") => self.name.clone(),
            Some(namespace) => format!("{namespace}/{}", self.name),
        }
    }
}

/// Which faults end, and what begins with that.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FaultChange {
    /// The IDs of the faults that end.
    pub ending: Vec<u64>,
    /// A new fault.
    pub beginning: Option<FaultRule>,
    /// Whether the delayed and held packets are lost instead of delivered.
    pub discard: bool,
}

/// The result of a [`FaultChange`].
#[derive(Debug, Serialize, Deserialize)]
pub struct ChangedFaults {
    /// The ID of the new fault.
    pub begun: Option<u64>,
    /// The faults that have ended, with their last counters.
    pub ended: Vec<FaultStatus>,
}

/// The faults of a cluster, or of one of its nodes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ClusterFaults {
    /// The highest ID so far.
    pub last_id: u64,
    /// What they are.
    pub rules: Rules,
    /// Their counters.
    pub status: Vec<FaultStatus>,
}

/// Adds up the nodes' counters for each of the `rules`.
pub fn add_up(rules: &Rules, of_nodes: &[FaultStatus]) -> Vec<FaultStatus> {
    let status = |(id, rule): (&u64, &FaultRule)| {
        let mut counters = Counters::default();
        for part in of_nodes.iter().filter(|part| part.id == *id) {
            counters += part.counters;
        }
        FaultStatus { id: *id, title: rule.title(), counters }
    };
    rules.iter().map(status).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_read_like_those_of_tcpdump() {
        let any = Filter::default();
        assert_eq!(parse_filter(" "), Ok(any));
        assert_eq!(parse_filter("port 80"), Ok(Filter { port: Some(80), ..any }));
        assert_eq!(
            parse_filter("udp src port 1 dst port 2"),
            Ok(Filter {
                protocol: Some(Protocol::Udp),
                source_port: Some(1),
                destination_port: Some(2),
                ..any
            })
        );

        for text in [
            "tpc",
            "udp data",
            "tcp udp",
            "port",
            "port 70000",
            "src 80",
            "port 1 port 2",
            "icmp port 1",
        ] {
            assert!(parse_filter(text).is_err(), "{text}");
        }
    }
}
