//! `weft lab serve --machines`: the protocol for one node of a real cluster.
//!
//! The client reaches each node through ssh, which passes no sockets. So commands run here.

use std::io::{self, BufRead as _, Read as _, Write};
use std::net::IpAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use api::MapPod;
use api::fault_rules::{ChangedFaults, FaultChange};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use lab::{Admin, Interrupt, Namespace, Wait};
use serde_json::{Value, json};

use super::protocol::{PROTOCOL, REQUEST_LEN_MAX, Request, from_hex};
use super::recorder::Recorder;
use super::session::resolve_service;
use super::taps::Taps;
use crate::lab::{exec, run, workloads};

struct Session<'a> {
    admin: &'a Admin,
    node: String,
    recorder: Recorder,
    /// The faults that this client has added. They end with it.
    faults: Vec<u64>,
    taps: Taps,
}

pub(in crate::lab) fn serve(admin: &Admin, out: &mut impl Write) -> Result<()> {
    // When ssh ends, the faults have to end before this process does.
    crate::signals::install(&Interrupt::default())?;

    let mut session = match Session::begin(admin) {
        Ok(session) => session,
        Err(error) => return respond(out, Err(error)),
    };
    let served = session.serve(out);
    let ended = session.reset();
    served.and(ended)
}

fn respond(out: &mut impl Write, answer: Result<Value>) -> Result<()> {
    match answer {
        Ok(value) => writeln!(out, "{}", json!({ "ok": value }))?,
        Err(error) => writeln!(out, "{}", json!({ "error": format!("{error:#}") }))?,
    }
    Ok(out.flush()?)
}

impl<'a> Session<'a> {
    fn begin(admin: &'a Admin) -> Result<Self> {
        // This fails unless all nodes allow tests.
        admin.cluster_faults()?;

        let own = admin.nodes()?.into_iter().find(|node| node.this_node);
        let node = own.context("this node has not started its gossip")?.name;
        let recorder = Recorder::of_node(&node, admin.clone())?;
        Ok(Self { admin, node, recorder, faults: Vec::new(), taps: Taps::default() })
    }

    fn serve(&mut self, out: &mut impl Write) -> Result<()> {
        respond(out, Ok(json!({ "protocol": PROTOCOL, "node": self.node })))?;

        loop {
            let mut line = Vec::new();
            io::stdin().lock().take(REQUEST_LEN_MAX as u64).read_until(b'\n', &mut line)?;
            ensure!(line.len() < REQUEST_LEN_MAX, "a request has at most {REQUEST_LEN_MAX} bytes");
            if line.is_empty() {
                return Ok(());
            }

            let request = serde_json::from_slice(&line).context("invalid request");
            respond(out, request.and_then(|request| self.answer(request)))?;
        }
    }

    fn answer(&mut self, request: Request) -> Result<Value> {
        Ok(match request {
            Request::Show => self.show()?,
            Request::Resolve { name } => json!(self.resolve(&name)?),
            Request::AddFault { fault } => {
                let change = FaultChange { beginning: Some(fault), ..FaultChange::default() };
                let id = self.admin.change_cluster_faults(&change)?.begun;
                self.faults.extend(id);
                json!(id)
            }
            Request::Faults => json!(self.admin.cluster_faults()?.status),
            Request::EndFault { id } => json!(self.end(vec![id], false)?.ended),
            Request::Heal => {
                let all = workloads::end(&self.admin.cluster_faults()?.rules, None);
                json!(self.end(all.ending, false)?.ended)
            }
            Request::Reset => json!(self.reset()?),
            Request::Now => json!(Timestamp::now().as_microsecond()),
            Request::OpenTap(spec) => {
                ensure!(
                    !spec.exclusive || spec.place != self.node,
                    "a node has to keep answering ssh"
                );
                self.taps.open(self.namespace(&spec.place)?, spec)?
            }
            Request::ReadTap { tap, timeout_us } => self.taps.read(tap, timeout_us)?,
            Request::WriteTap { tap, frame } => {
                json!(self.taps.get(tap)?.tap.send(&from_hex(&frame)?)?)
            }
            Request::CloseTap { tap } => json!(self.taps.close(tap)),
            Request::Run { place, command, timeout_us } => {
                run_command(&self.namespace(&place)?, &command, Duration::from_micros(timeout_us))?
            }
            Request::Fate { frame, since_us, after } => {
                json!(self.recorder.fate(&from_hex(&frame)?, since_us, after.as_deref())?)
            }
            Request::Drops { since_us } => json!(self.recorder.drops(since_us)),
            Request::Evidence => json!({
                "status": self.admin.status()?,
                "counters": self.admin.counters()?,
                "packets": STANDARD.encode(self.recorder.pcapng()),
            }),
            Request::Socket { .. }
            | Request::Forward { .. }
            | Request::Control { .. }
            | Request::Save { .. } => {
                bail!("sockets, ports and programs are available only in a lab of namespaces")
            }
        })
    }

    /// Returns the running nodes and their pods, in the form that a lab has.
    fn show(&self) -> Result<Value> {
        let pods = self.pods()?;
        let mut nodes = Vec::new();
        for node in self.admin.nodes()?.into_iter().filter(|node| node.state.is_active()) {
            let own = pods.iter().filter(|pod| pod.node_id == node.node_id).map(|pod| {
                json!({ "name": pod.place(), "addresses": pod.addresses, "labels": pod.labels })
            });
            let own = Vec::from_iter(own);
            nodes.push(json!({ "name": node.name, "underlay": node.underlay, "pods": own }));
        }
        Ok(json!({ "nodes": nodes, "faults": self.admin.cluster_faults()?.status }))
    }

    fn pods(&self) -> Result<Vec<MapPod>> {
        let mut pods = self.admin.map_pods()?;
        pods.retain(|pod| !pod.host_network);
        Ok(pods)
    }

    fn resolve(&self, name: &str) -> Result<Vec<IpAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        if let Some(pod) = self.pods()?.into_iter().find(|pod| pod.place() == name) {
            return Ok(pod.addresses);
        }
        if let Some(node) = self.admin.nodes()?.into_iter().find(|node| node.name == name) {
            return Ok(vec![node.underlay]);
        }
        resolve_service(self.admin, name)
    }

    /// Returns that of this node, or of one of its pods.
    fn namespace(&self, place: &str) -> Result<Namespace> {
        if place == self.node {
            return Ok(Namespace::at("/proc/self/ns/net"));
        }

        let addresses = self.resolve(place)?;
        let mut local = self.admin.pods()?;
        local.retain(|pod| pod.addresses.iter().any(|own| addresses.contains(own)));
        let path = local.into_iter().find_map(|pod| pod.netns);
        path.map(Namespace::at).with_context(|| format!("{place} is no container on {}", self.node))
    }

    fn end(&mut self, ending: Vec<u64>, discard: bool) -> Result<ChangedFaults> {
        let change = FaultChange { ending, beginning: None, discard };
        let changed = self.admin.change_cluster_faults(&change)?;
        self.faults.retain(|id| !change.ending.contains(id));
        Ok(changed)
    }

    fn reset(&mut self) -> Result<()> {
        self.taps.close_all();
        self.recorder.clear();
        if !self.faults.is_empty() {
            self.end(self.faults.clone(), true)?;
        }
        Ok(())
    }
}

fn run_command(namespace: &Namespace, words: &[String], timeout: Duration) -> Result<Value> {
    let (program, arguments) = words.split_first().context("no command")?;
    let stdout = exec::scratch_file()?;
    let stderr = exec::scratch_file()?;

    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
    namespace.start_inside(&mut command, true)?;
    let mut child = command.spawn().with_context(|| format!("cannot run {program}"))?;

    let ended = Interrupt::default().wait_for(timeout, || {
        let running = || Wait::NotYet(format!("{program} is still running"));
        Ok(child.try_wait()?.map_or_else(running, Wait::Done))
    });
    if ended.is_err() {
        child.kill()?;
        child.wait()?;
    }

    Ok(json!({
        "exit_code": run::code_of(ended?),
        "stdout": exec::contents(stdout)?,
        "stderr": exec::contents(stderr)?,
    }))
}
