//! The NetworkPolicy step: isolate a pod, read the logged denial, and remove the policy.

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use api::events::Code;
use lab::probe::{Reach, ReachServer, reach};
use lab::{Family, Interrupt, Lab, address_of};
use serde::Serialize;
use vswitch::service::Protocol;

use super::DEADLINE;
use super::measure::{Endpoint, probe_timeout};

/// Initial time after which an unanswered connection attempt counts as denied.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(300);

/// The port on which the target pod listens.
const PORT: u16 = 8080;

/// The policy's manifest file.
const FILE: &str = "demo-policy.yaml";

/// The result of isolating a pod with a policy.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Denied {
    /// The client pod.
    pub(super) source: String,
    /// The isolated pod.
    pub(super) target: String,
    /// Time from writing the policy until a connection was denied.
    pub(super) closed_after_ms: u64,
    /// The denial that the target's node logged.
    pub(super) told: String,
    /// Time from removing the policy until a connection succeeded.
    pub(super) open_after_ms: u64,
}

/// Applies a policy that isolates the first pod, then removes it.
pub(super) fn show(lab: &Lab, endpoints: &[Endpoint], interrupt: &Interrupt) -> Result<Denied> {
    let pods = || endpoints.iter().filter(|endpoint| endpoint.is_pod);
    let target = pods().next().context("the lab has no pods")?;
    let source = pods().find(|pod| pod.node != target.node).context("the lab has only one node")?;
    let (_, state) = lab.state().pod(&target.name)?;
    let address =
        address_of(&state.addresses, Family::V4).context("the pod has no IPv4 address")?;
    let namespace = lab.namespace(&target.name)?;
    let _server = ReachServer::start(&namespace, &[address], &[PORT], &[Protocol::Tcp])?;
    let from = lab.namespace(&source.name)?;
    let to = SocketAddr::new(address, PORT);
    let reaches = |timeout| -> Result<bool> {
        interrupt.check()?;
        let asked = [Reach { from: &from, to, protocol: Protocol::Tcp }];
        Ok(reach(&asked, timeout)?.iter().all(|answered| *answered))
    };
    until("the pod is reachable", reaches)?;

    let file = lab.manifests().join(FILE);
    let policy = format!(
        "apiVersion: networking.k8s.io/v1\n\
         kind: NetworkPolicy\n\
         metadata: {{name: demo-deny, namespace: {}}}\n\
         spec: {{podSelector: {{matchLabels: {{lab/pod: {}}}}}}}\n",
        state.namespace, target.name
    );
    fs::write(&file, policy).with_context(|| format!("writing {}", file.display()))?;
    let closed = until("the policy is enforced", |timeout| Ok(!reaches(timeout)?))?;
    let mut told = String::new();
    until("the node logs the denial", |timeout| {
        reaches(timeout)?;
        let log = fs::read_to_string(lab.log_path(&target.node))?;
        let line = log.lines().rev().find(|line| line.contains(Code::PolicyDenied.as_str()));
        told = line.map(message).unwrap_or_default();
        Ok(!told.is_empty())
    })?;
    fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
    let open = until("the policy is lifted", reaches)?;
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    Ok(Denied {
        source: source.name.clone(),
        target: target.name.clone(),
        closed_after_ms: ms(closed),
        told,
        open_after_ms: ms(open),
    })
}

/// The message of a log line, without the timestamp, level and structured fields.
fn message(line: &str) -> String {
    let from = line.find("ingress denied").unwrap_or(0);
    let message = &line[from..];
    let end = message.find(" direction=").unwrap_or(message.len());
    message[..end].to_owned()
}

/// Retries `holds`, passing it a timeout for its probe, and returns how long it took to succeed.
fn until(what: &str, mut holds: impl FnMut(Duration) -> Result<bool>) -> Result<Duration> {
    let start = Instant::now();
    while !holds(probe_timeout(ANSWER_TIMEOUT, start))? {
        if start.elapsed() > DEADLINE {
            bail!("timed out after {DEADLINE:?} waiting until {what}");
        }
    }
    Ok(start.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_is_found_in_the_line() {
        let line = "2026-01-01T00:00:00Z  WARN ingress denied: lab/n2-p1 (10.244.2.2) to lab/n1-p1 (10.244.1.2), TCP \
                    8080: why direction=ingress from=10.244.2.2 code=\"policy-denied\"";
        let expected =
            "ingress denied: lab/n2-p1 (10.244.2.2) to lab/n1-p1 (10.244.1.2), TCP 8080: why";
        assert_eq!(message(line), expected);
    }
}
