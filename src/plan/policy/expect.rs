//! Policy tests: a file of reachability expectations, checked against the policies.
//!
//! ```yaml
//! manifests: ../manifests          # relative to this file; --manifests overrides it
//! checks:
//! - {from: shop/web, to: shop/api, port: 8080, reachable: true}
//! - {from: [shop/*, "*/probe"], to: shop/db, port: postgres, reachable: false}
//! - {from: 203.0.113.9, to: shop/web, port: 53, protocol: UDP, reachable: true}
//! - {from: shop/web, to: 192.0.2.1, protocol: ICMP, reachable: true}
//! ```

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use conf::cluster::PodView;
use conf::cluster::names::port_name;
use serde::{Deserialize, Serialize};
use vswitch::policy::Traffic;
use vswitch::service::Protocol;

use super::matrix::{Probe, ProbePort};
use super::{Evaluator, addresses_of, family};

/// Maximum size of an expectations file, in bytes.
const FILE_LEN_MAX: usize = 1 << 20;

/// Maximum number of failures reported.
const FAILURES_MAX: usize = 1000;

/// A file of expectations.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expectations {
    /// The manifest directory, relative to the expectations file.
    #[serde(default)]
    pub manifests: Option<PathBuf>,
    /// The checks to run.
    pub checks: Vec<Check>,
}

/// One expectation.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Check {
    /// An optional description.
    #[serde(default)]
    pub name: Option<String>,
    /// Sources: an address or `namespace/pod`, where either part may contain `*`.
    pub from: OneOrMore<String>,
    /// Destinations, in the same format as `from`.
    pub to: OneOrMore<String>,
    /// Ports by number or name.
    #[serde(default)]
    pub port: Option<OneOrMore<Port>>,
    /// The protocol. ICMP stands for all protocols without ports.
    #[serde(default)]
    pub protocol: CheckProtocol,
    /// `true` if every source must reach every destination, `false` if none may.
    pub reachable: bool,
}

/// A single value or a list.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum OneOrMore<T> {
    /// A single value.
    One(T),
    /// A list.
    More(Vec<T>),
}

impl<T> OneOrMore<T> {
    fn as_slice(&self) -> &[T] {
        match self {
            Self::One(one) => std::slice::from_ref(one),
            Self::More(more) => more,
        }
    }

    fn as_mut_slice(&mut self) -> &mut [T] {
        match self {
            Self::One(one) => std::slice::from_mut(one),
            Self::More(more) => more,
        }
    }
}

/// A port by its number or its name.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum Port {
    /// The number.
    Number(u16),
    /// The name of a container port on the destination.
    Name(String),
}

impl Port {
    /// Converts a quoted number, and rejects what cannot be a port. An invalid name would match no
    /// container port, so `reachable: false` would always hold.
    pub fn normalize(&mut self) -> Result<(), String> {
        if let Self::Name(text) = self
            && let Ok(number) = text.parse()
        {
            *self = Self::Number(number);
        }
        match self {
            Self::Number(0) => Err("must be 1 to 65535".to_owned()),
            Self::Number(_) => Ok(()),
            Self::Name(name) => port_name(name).map_err(|why| {
                format!("{name:?} is neither a number from 1 to 65535 nor a port name: {why}")
            }),
        }
    }
}

/// The protocol of a check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum CheckProtocol {
    /// TCP.
    #[default]
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
    /// ICMP, or any other protocol without ports.
    Icmp,
}

/// The results of all checks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Number of checks that passed.
    pub passed: usize,
    /// Number of checks that failed.
    pub failed: usize,
    /// Details of the failures.
    pub failures: Vec<Failure>,
}

/// A source and destination that violate a check, or a check that matches no pods.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Zero-based index of the check in the file.
    pub check: usize,
    /// The check's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The source.
    pub from: String,
    /// The destination.
    pub to: String,
    /// The traffic, such as `TCP 80`.
    pub what: String,
    /// The expected reachability.
    pub expected: bool,
    /// Why the expectation is not met.
    pub reason: String,
}

/// Parses and validates an expectations file.
///
/// # Errors
/// If the file is invalid. The message includes the line number when it is known.
pub fn parse(text: &str) -> Result<Expectations, String> {
    if text.len() > FILE_LEN_MAX {
        return Err(format!("the file is longer than {FILE_LEN_MAX} bytes; split it"));
    }
    let mut found: Expectations =
        serde_saphyr::from_str(text).map_err(|error| error.to_string())?;
    if found.checks.is_empty() {
        return Err("checks: is empty; add at least one check".to_owned());
    }
    for (ix, check) in found.checks.iter_mut().enumerate() {
        let is_icmp = check.protocol == CheckProtocol::Icmp;
        let refuse = |what: &str| Err(format!("checks[{ix}]: {what}"));
        match &check.port {
            Some(_) if is_icmp => return refuse("port: ICMP has no ports"),
            Some(ports) if ports.as_slice().is_empty() => return refuse("port: is empty"),
            None if !is_icmp => {
                return refuse("port: is missing; use `protocol: ICMP` for traffic without ports");
            }
            Some(_) | None => {}
        }
        for port in check.port.iter_mut().flat_map(OneOrMore::as_mut_slice) {
            if let Err(why) = port.normalize() {
                return refuse(&format!("port: {why}"));
            }
        }
        if check.from.as_slice().is_empty() || check.to.as_slice().is_empty() {
            return refuse("from, to: must not be empty");
        }
    }
    Ok(found)
}

/// A sender or receiver.
enum End<'s> {
    Pod(&'s Arc<PodView>),
    Address(IpAddr),
}

impl End<'_> {
    fn title(&self) -> String {
        match self {
            Self::Pod(view) => view.id.to_string(),
            Self::Address(address) => address.to_string(),
        }
    }

    fn is(&self, other: &Self) -> bool {
        self.title() == other.title()
    }
}

impl Evaluator {
    /// Runs all checks.
    pub fn check(&self, expectations: &Expectations) -> Report {
        let mut report = Report::default();
        for (ix, check) in expectations.checks.iter().enumerate() {
            let failures = self.check_one(ix, check);
            if failures.is_empty() {
                report.passed += 1;
            } else {
                report.failed += 1;
            }
            report.failures.extend(failures);
        }
        report.failures.truncate(FAILURES_MAX);
        report
    }

    fn check_one(&self, ix: usize, check: &Check) -> Vec<Failure> {
        let failure = |from: String, to: String, what: String, reason: String| Failure {
            check: ix,
            name: check.name.clone(),
            from,
            to,
            what,
            expected: check.reachable,
            reason,
        };
        let mut failures = Vec::new();
        let mut ends = |patterns: &OneOrMore<String>| {
            let mut found = Vec::new();
            for pattern in patterns.as_slice() {
                let ends = self.ends(pattern);
                if ends.is_empty() {
                    let reason =
                        format!("{pattern:?} is not an address and matches no pod with an address");
                    let text = || pattern.clone();
                    failures.push(failure(text(), text(), "-".to_owned(), reason));
                }
                found.extend(ends);
            }
            found
        };
        let (senders, receivers) = (ends(&check.from), ends(&check.to));
        let mut asked = 0;
        for from in &senders {
            for to in receivers.iter().filter(|to| !to.is(from)) {
                for (what, traffic) in probes(check, to) {
                    asked += 1;
                    let found = match traffic {
                        Ok(traffic) => self.check_pair(from, to, traffic),
                        Err(why) => vec![(false, why)],
                    };
                    // The expectation must hold in every IP family.
                    if let Some((_, why)) =
                        found.into_iter().find(|(passes, _)| *passes != check.reachable)
                    {
                        failures.push(failure(from.title(), to.title(), what, why));
                    }
                }
            }
        }
        if asked == 0 && failures.is_empty() {
            let reason = "the only source is also the only destination".to_owned();
            failures.push(failure(String::new(), String::new(), "-".to_owned(), reason));
        }
        failures
    }

    fn ends(&self, pattern: &str) -> Vec<End<'_>> {
        if let Ok(address) = pattern.parse() {
            return vec![End::Address(address)];
        }
        let Some((namespace, name)) = pattern.split_once('/') else { return Vec::new() };
        let is_match = |view: &&Arc<PodView>| {
            matches_glob(&view.id.namespace, namespace) && matches_glob(&view.id.name, name)
        };
        self.pods().filter(is_match).map(End::Pod).collect()
    }

    /// Returns the result and its reason for each IP family that both ends have.
    fn check_pair(&self, from: &End<'_>, to: &End<'_>, traffic: Traffic) -> Vec<(bool, String)> {
        let of_family = |addresses: &[IpAddr], like: IpAddr| {
            addresses.iter().copied().find(|address| address.is_ipv4() == like.is_ipv4())
        };
        let found: Vec<(IpAddr, IpAddr)> = match (from, to) {
            (End::Pod(from), End::Pod(to)) => addresses_of(from, to),
            (End::Pod(from), End::Address(to)) => {
                of_family(&from.addresses, *to).map(|from| (from, *to)).into_iter().collect()
            }
            (End::Address(from), End::Pod(to)) => {
                of_family(&to.addresses, *from).map(|to| (*from, to)).into_iter().collect()
            }
            (End::Address(from), End::Address(to)) => {
                (from.is_ipv4() == to.is_ipv4()).then_some((*from, *to)).into_iter().collect()
            }
        };
        if found.is_empty() {
            return vec![(false, "no common IP family".to_owned())];
        }
        let is_one = found.len() == 1;
        let answer = |(from, to): (IpAddr, IpAddr)| {
            let answer = self.explain(from, to, traffic);
            let sides = [("egress", &answer.egress), ("ingress", &answer.ingress)];
            let passes = answer.passes();
            let reasons = sides.iter().filter(|(_, side)| side.verdict.passes() == passes);
            let reasons: Vec<String> =
                reasons.map(|(direction, side)| format!("{direction}: {}", side.reason)).collect();
            let reasons = reasons.join("; ");
            (passes, if is_one { reasons } else { format!("over {}, {reasons}", family(from)) })
        };
        found.into_iter().map(answer).collect()
    }
}

/// Returns the labeled traffic that a check sends to `to`, or the reason a port cannot be resolved.
fn probes(check: &Check, to: &End<'_>) -> Vec<(String, Result<Traffic, String>)> {
    let protocol = match check.protocol {
        CheckProtocol::Tcp => Protocol::Tcp,
        CheckProtocol::Udp => Protocol::Udp,
        CheckProtocol::Sctp => Protocol::Sctp,
        CheckProtocol::Icmp => return vec![("ICMP".to_owned(), Ok(Traffic::Portless))],
    };
    let mut probes = Vec::new();
    for port in check.port.iter().flat_map(OneOrMore::as_slice) {
        match (port, to) {
            (Port::Number(port), _) => {
                let traffic = Traffic::Port { protocol, port: *port };
                probes.push((format!("{protocol} {port}"), Ok(traffic)));
            }
            (Port::Name(name), End::Pod(view)) => {
                let port = ProbePort::Name(name.clone());
                let found = Probe { protocol: Some(protocol), port }.traffic(view);
                if found.is_empty() {
                    let why = format!("{} has no {protocol} port named {name:?}", view.id);
                    probes.push((format!("{protocol} {name}"), Err(why)));
                }
                probes.extend(found.into_iter().map(|one| (format!("{protocol} {name}"), Ok(one))));
            }
            (Port::Name(name), End::Address(_)) => {
                let why = "a named port requires a pod as the destination".to_owned();
                probes.push((format!("{protocol} {name}"), Err(why)));
            }
        }
    }
    probes
}

/// Whether `name` matches `pattern`, in which `*` matches any substring.
fn matches_glob(name: &str, pattern: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(first) = parts.next() else { return false };
    let Some(mut rest) = name.strip_prefix(first) else { return false };
    let mut parts: Vec<&str> = parts.collect();
    let Some(last) = parts.pop() else { return rest.is_empty() };
    for part in parts {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn glob_patterns_match() {
        for (name, pattern, like) in [
            ("web", "web", true),
            ("web", "we", false),
            ("web", "*", true),
            ("web-1", "web-*", true),
            ("web", "web-*", false),
            ("a-b-c", "*b*", true),
            ("a-b-c", "a*c", true),
            ("ac", "a*c*c", false),
            ("acc", "a*c*c", true),
            ("", "*", true),
        ] {
            assert_eq!(matches_glob(name, pattern), like, "{name} {pattern}");
        }
    }

    #[test]
    fn invalid_expectations_are_rejected() {
        let check = |text: &str| parse(&format!("checks:\n- {{{text}}}\n")).map(drop);
        assert_eq!(check("from: a/b, to: a/c, port: 80, reachable: true"), Ok(()));
        assert_eq!(check("from: [a/b, x/*], to: a/c, port: [80, http], reachable: true"), Ok(()));
        assert_eq!(check("from: a/b, to: a/c, protocol: ICMP, reachable: true"), Ok(()));
        for (text, why) in [
            ("from: a/b, to: a/c, reachable: true", "checks[0]: port: is missing"),
            ("from: a/b, to: a/c, port: 1, protocol: ICMP, reachable: true", "ICMP has no ports"),
            ("from: a/b, to: a/c, port: 80", "reachable"),
            ("from: a/b, to: a/c, port: 80, reachable: true, extra: 1", "extra"),
            ("from: [], to: a/c, port: 80, reachable: true", "must not be empty"),
            ("from: a/b, to: a/c, port: [], reachable: true", "port: is empty"),
        ] {
            let error = check(text).unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
        assert!(parse("checks: []").unwrap_err().contains("at least one check"));
    }
}
