//! The socket between the supervisor and its child, on the child's standard input.
//!
//! The supervisor sends one byte that carries the listeners and one that carries the
//! [binder](super::binder), then one [`Hello`] and any number of [`Message`]s as lines of JSON. The
//! child sends one byte once it serves. Closing the socket makes the child finish its requests and
//! exit. After an upgrade or a rollback the two are of different releases, so this protocol may only
//! be extended.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader};
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use api::MapPod;
use conf::cluster::{Change, ObjectName, PodFact};
use conf::source::scan::Found;
use conf::source::scan_loop::Scan;
use dns::lookup::Resolver;
use proxy::live::Publisher;
use rustix::net::{RecvFlags, recv};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::binder::Remote;
use super::descriptors;
use super::listeners::{Listeners, Role};
use crate::source::manifests::Manifests;

/// The byte that carries the binder. A child of release 0.1.1 skips it as white space.
const BINDER: u8 = b' ';

/// Interval at which a Gateway's port is tried again if it cannot be opened.
const BIND_RETRY: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    /// The role of each listener.
    pub(super) roles: Vec<Role>,
    #[serde(flatten)]
    pub(super) resolver: Resolver,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    Scan(Scan),
    /// All pods that the daemon knows. They come before the first scan.
    Pods(Arc<[MapPod]>),
    /// Changes in the daemon's applied objects, which also come before the first scan.
    Applied(Vec<Found>),
    /// The addresses of the pods that fail a readiness probe.
    Unready(BTreeMap<IpAddr, String>),
}

pub(super) fn line(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

pub(super) fn send_listeners(
    socket: &UnixStream,
    listeners: &Listeners,
    binder: &UnixStream,
) -> io::Result<()> {
    descriptors::send(socket, b'\n', listeners.iter().map(|(_, socket)| socket.as_fd()))?;
    descriptors::send(socket, BINDER, [binder.as_fd()])
}

/// The child's end.
pub(super) struct Feed(BufReader<UnixStream>);

impl Feed {
    /// Returns the feed, the listeners, the resolver and the binder.
    pub(super) fn open(socket: UnixStream) -> Result<(Self, Listeners, Resolver, Remote)> {
        let ((_, descriptors), mut next) = (descriptors::receive(&socket)?, [0]);
        recv(&socket, &mut next, RecvFlags::PEEK)?;
        let binder = if next == [BINDER] { descriptors::receive(&socket)?.1.pop() } else { None };
        let mut feed = Self(BufReader::new(socket));
        let Hello { roles, resolver } = feed.next()?.context("the supervisor has exited")?;
        ensure!(roles.len() == descriptors.len(), "some listeners are missing");
        Ok((
            feed,
            roles.into_iter().zip(descriptors).collect(),
            resolver,
            Remote(binder.map(UnixStream::from)),
        ))
    }

    fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line)?;
        Ok(line.ends_with(b"\n").then(|| serde_json::from_slice(&line)).transpose()?)
    }

    /// Waits for input, and returns whether none has come within `limit`.
    fn is_quiet_for(&mut self, limit: Duration) -> io::Result<bool> {
        self.0.get_ref().set_read_timeout(Some(limit))?;
        let result = self.0.fill_buf().map(drop);
        self.0.get_ref().set_read_timeout(None)?;
        match result {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) =>
            {
                Ok(true)
            }
            result => result.map(|()| false),
        }
    }

    /// Publishes a table for each change, until the supervisor closes the socket.
    pub(super) fn run(mut self, mut manifests: Manifests, mut publisher: Publisher) -> Result<()> {
        let (mut pods, mut is_loaded) = (Vec::new(), false);
        while let Some(message) = self.next()? {
            let is_changed = match message {
                Message::Scan(scan) => {
                    let delta = manifests.apply(scan);
                    if let Some(delta) = &delta {
                        publisher.compiler.notice(delta);
                    }
                    delta.is_some() || !is_loaded
                }
                Message::Applied(found) => {
                    publisher.compiler.notice(&manifests.set_applied(found));
                    true
                }
                Message::Unready(all) => {
                    publisher.compiler.notice(&manifests.objects.state.set_unready(all))
                }
                Message::Pods(all) => publisher
                    .compiler
                    .notice(&manifests.objects.state.apply(pod_changes(&mut pods, &all))),
            };
            let was_loaded = is_loaded;
            is_loaded |= manifests.is_whole();
            match (is_loaded, is_changed || manifests.objects.gateways.lacks_ports()) {
                (true, true) => {
                    publisher.publish(&mut manifests.objects);
                    if !was_loaded {
                        plumbing::heap::release_free();
                    }
                }
                (true, false) => {}
                (false, _) => publisher.log(
                    manifests
                        .objects
                        .errors
                        .iter()
                        .map(|why| format!("not serving yet: {why}"))
                        .collect(),
                ),
            }
            while manifests.objects.gateways.lacks_ports() && self.is_quiet_for(BIND_RETRY)? {
                publisher.publish(&mut manifests.objects);
            }
        }
        Ok(())
    }
}

/// Replaces `known` with the facts of `pods`, and returns the differences.
fn pod_changes(known: &mut Vec<PodFact>, pods: &[MapPod]) -> Vec<Change> {
    let fact = |pod: &MapPod| {
        Some(PodFact {
            id: ObjectName::new(pod.namespace.as_deref()?, pod.name.as_str()),
            node: pod.node.as_deref().unwrap_or(&pod.node_id).into(),
            addresses: pod.addresses.as_slice().into(),
            labels: pod.labels.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect(),
            host_network: pod.host_network,
            since_ms: 0,
        })
    };
    // If two nodes report one pod, it has moved, and the younger report counts.
    let mut facts: Vec<(PodFact, u64)> =
        pods.iter().filter_map(|pod| Some((fact(pod)?, pod.age_s))).collect();
    facts.sort_by(|(a, a_age), (b, b_age)| (&a.id, a_age).cmp(&(&b.id, b_age)));
    facts.dedup_by(|(later, _), (first, _)| later.id == first.id);
    let old = std::mem::replace(known, facts.into_iter().map(|(fact, _)| fact).collect());
    let is_in = |all: &[PodFact], fact: &PodFact| {
        all.binary_search_by(|known| known.id.cmp(&fact.id)).is_ok_and(|ix| all[ix] == *fact)
    };
    let gone = old
        .iter()
        .filter(|fact| !is_in(known, fact))
        .map(|fact| Change::RemovePod { id: fact.id.clone(), node: Arc::clone(&fact.node) });
    gone.chain(known.iter().filter(|fact| !is_in(&old, fact)).cloned().map(Change::SetPod))
        .collect()
}
