//! The answers to a test client in a lab.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use api::fault_rules::FaultChange;
use lab::{Admin, Family, Lab, Labs, Plan, ProcessId, WORLD, fault_status, program_files};
use serde::Serialize;
use serde_json::Value;
use vswitch::mac::Mac;

use super::protocol::{Request, from_hex};
use super::recorder::Recorder;
use super::taps::{OpenTap, Taps};
use super::{evidence, sockets};
use crate::lab::{Report, control, workloads};

/// How long restarted nodes may take to find each other.
const RESTART_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Answer {
    pub(super) value: Value,
    pub(super) socket: Option<OwnedFd>,
}

impl Answer {
    pub(super) fn of(value: impl Serialize) -> Result<Self> {
        Ok(Self { value: serde_json::to_value(value)?, socket: None })
    }
}

pub(super) struct Session<'a> {
    labs: &'a Labs,
    name: &'a str,
    recorder: Recorder,
    taps: Taps,
    /// The local address of each forwarded port, by the place and its port.
    forwards: BTreeMap<String, SocketAddr>,
    /// The pods whose programs ran at the start. The others have done their work.
    programs: Vec<String>,
}

impl<'a> Session<'a> {
    pub(super) fn begin(labs: &'a Labs, name: &'a str) -> Result<Self> {
        let lab = Lab::open(labs, name)?;
        let mut programs = Vec::new();
        for (_, pod) in lab.state().pods() {
            if program_files::is_running(lab.dir(), &pod.name)? == Some(true) {
                programs.push(pod.name.clone());
            }
        }

        let recorder = Recorder::of_lab(&lab)?;
        Ok(Self {
            labs,
            name,
            recorder,
            taps: Taps::default(),
            forwards: BTreeMap::new(),
            programs,
        })
    }

    pub(super) fn answer(&mut self, request: Request) -> Result<Answer> {
        // The lab is locked only meanwhile, so that commands can change it too.
        let Self { labs, name, .. } = *self;
        let lab = || Lab::open(labs, name);

        match request {
            Request::Show => Answer::of(Report::of(labs, lab()?.state().clone())?),
            Request::Resolve { name } => Answer::of(resolve(&lab()?, &name)?),
            Request::Socket { place, domain, r#type, protocol } => {
                let socket = sockets::open(&lab()?.namespace(&place)?, domain, r#type, protocol)?;
                Ok(Answer { value: Value::Null, socket: Some(socket.into()) })
            }
            Request::OpenTap(spec) => {
                Answer::of(self.taps.open(lab()?.namespace(&spec.place)?, spec)?)
            }
            Request::ReadTap { tap, timeout_us } => Answer::of(self.taps.read(tap, timeout_us)?),
            Request::WriteTap { tap, frame } => Answer::of(self.send(tap, &from_hex(&frame)?)?),
            Request::CloseTap { tap } => Answer::of(self.taps.close(tap)),
            Request::Forward { place, port } => Answer::of(self.forward(&lab()?, &place, port)?),
            Request::Control { place, action } => Answer::of(control(&mut lab()?, &place, action)?),
            Request::AddFault { fault } => {
                let change = FaultChange { beginning: Some(fault), ..FaultChange::default() };
                Answer::of(lab()?.change_faults(change)?.begun)
            }
            Request::Faults => {
                let lab = lab()?;
                Answer::of(fault_status(lab.dir(), lab.state())?)
            }
            Request::EndFault { id } => {
                let change = FaultChange { ending: vec![id], ..FaultChange::default() };
                Answer::of(lab()?.change_faults(change)?.ended)
            }
            Request::Heal => {
                let mut lab = lab()?;
                let rules = lab.fault_rules()?.unwrap_or_default();
                Answer::of(workloads::heal(&mut lab, &rules, None)?.ended)
            }
            Request::Reset => Answer::of(self.reset(&mut lab()?)?),
            Request::Fate { frame, since_us, after } => {
                Answer::of(self.recorder.fate(&from_hex(&frame)?, since_us, after.as_deref())?)
            }
            Request::Drops { since_us } => Answer::of(self.recorder.drops(since_us)),
            Request::Save { dir } => {
                let lab = lab()?;
                let report = Report::of(labs, lab.state().clone());
                Answer::of(evidence::save(&lab, report, &self.recorder, dir)?)
            }
            Request::Now | Request::Run { .. } | Request::Evidence => {
                bail!("this request works only with --machines")
            }
        }
    }

    /// In a segment, faults know the sender only by its MAC address, which a test may choose.
    fn send(&self, tap: u64, frame: &[u8]) -> Result<()> {
        let OpenTap { spec, tap } = self.taps.get(tap)?;
        let source = frame.get(6..).and_then(Mac::from_slice);
        if let Some(source) = source.filter(|_| source != tap.mac) {
            Lab::open(self.labs, self.name)?.note_sender(&spec.place, source)?;
        }
        tap.send(frame)
    }

    fn forward(&mut self, lab: &Lab, place: &str, port: u16) -> Result<SocketAddr> {
        let key = format!("{place} {port}");
        if let Some(local) = self.forwards.get(&key) {
            return Ok(*local);
        }

        let own = resolve(lab, place)?;
        let local = sockets::forward(lab.namespace(place)?, &own, port)?;
        self.forwards.insert(key, local);
        Ok(local)
    }

    /// Undoes what a test has done to the network, the daemons, the pods and the programs.
    fn reset(&mut self, lab: &mut Lab) -> Result<()> {
        self.taps.close_all();
        if let Some(rules) = lab.fault_rules()? {
            let ending = rules.into_keys().collect();
            lab.change_faults(FaultChange { ending, beginning: None, discard: true })?;
        }

        let mut broken = lab.nodes().to_vec();
        broken.retain(|node| node.cut || !node.daemon.is_some_and(ProcessId::is_alive));
        for node in &broken {
            lab.heal(&node.name)?;
            lab.start(&node.name)?;
        }
        if !broken.is_empty() {
            lab.wait_for_paths(RESTART_LIMIT)?;
        }

        lab.restore_workloads()?;
        lab.start_programs(&self.programs)?;
        self.recorder.clear();
        Ok(())
    }
}

/// Returns the addresses of a pod, a node, `world`, or a Service as `NAME[.NAMESPACE[.svc...]]`.
fn resolve(lab: &Lab, name: &str) -> Result<Vec<IpAddr>> {
    if let Ok(address) = name.parse() {
        return Ok(vec![address]);
    }
    if let Ok((_, pod)) = lab.state().pod(name) {
        return Ok(pod.addresses.clone());
    }
    if let Ok(node) = lab.state().node(name) {
        return Ok(vec![node.underlay]);
    }
    if name == WORLD {
        return Ok(Family::ALL.map(|family| Plan::world(family).ip()).into());
    }

    let node = lab.nodes().iter().find(|node| node.daemon.is_some_and(ProcessId::is_alive));
    resolve_service(&lab.admin(&node.context("no daemon is running")?.name)?, name)
}

pub(super) fn resolve_service(admin: &Admin, name: &str) -> Result<Vec<IpAddr>> {
    let mut services = admin.services()?;
    let mut labels = name.split('.');
    let [short, namespace] = [labels.next(), labels.next()];
    services.retain(|service| {
        short == Some(&service.name) && namespace.is_none_or(|it| it == service.namespace)
    });

    match &services[..] {
        [service] if !service.cluster_ips.is_empty() => Ok(service.cluster_ips.clone()),
        [_] => bail!("the Service {name} has no cluster IP"),
        [] => bail!("the lab has no pod, node or Service {name:.80?}"),
        _ => bail!("several Services are named {name}: use NAME.NAMESPACE"),
    }
}
