//! What the commands print of a lab.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;

use anyhow::Result;
use api::faults::FaultStatus;
use lab::{Impairments, LabState, Labs, fault_status, impairments, program_files};
use serde::Serialize;

use super::{faults, workloads};
use crate::table::Table;
use crate::text::join;

/// A lab as the commands print it.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    #[serde(flatten)]
    pub(super) state: LabState,
    pub(super) dir: PathBuf,
    pub(super) impairments: Impairments,
    /// The faults of its workloads.
    pub(super) faults: Vec<FaultStatus>,
    /// Whether the program of each pod that has one is `running` or `paused`, or has `exited`.
    pub(super) programs: BTreeMap<String, &'static str>,
    /// The node or pod that the command added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) added: Option<String>,
    /// The ID of the fault that it added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) added_fault: Option<u64>,
}

impl Report {
    pub(super) fn of(labs: &Labs, state: LabState) -> Result<Self> {
        let dir = labs.dir(&state.config.name);
        let mut programs = BTreeMap::new();
        for (_, pod) in state.pods() {
            let program = program_files::state(&dir, &pod.name)?;
            programs.extend(program.map(|program| (pod.name.clone(), program.name())));
        }
        Ok(Self {
            impairments: impairments(&dir)?,
            faults: fault_status(&dir, &state)?,
            programs,
            state,
            dir,
            added: None,
            added_fault: None,
        })
    }
}

pub(super) fn show(
    Report { state, dir, impairments, faults: of_workloads, programs, .. }: &Report,
    out: &mut impl Write,
) -> std::io::Result<()> {
    let mut table = Table::new(["NODE", "UNDERLAY", "MTU", "LINK", "DAEMON", "PODS"]).right([2]);
    for node in &state.nodes {
        let daemon = match node.daemon {
            Some(daemon) if daemon.is_alive() => format!("running, pid {}", daemon.pid),
            Some(_) => "died".to_owned(),
            None => "stopped".to_owned(),
        };
        table.row([
            node.name.clone(),
            node.underlay.to_string(),
            node.mtu.to_string(),
            if node.cut { "CUT" } else { "up" }.to_owned(),
            daemon,
            node.pods.len().to_string(),
        ]);
    }
    writeln!(out, "{table}")?;
    let mut table = Table::new(["POD", "NODE", "ADDRESSES"]);
    for (node, pod) in state.pods() {
        table.row([pod.name.clone(), node.name.clone(), join(&pod.addresses)]);
    }
    writeln!(out, "{table}")?;
    if !programs.is_empty() {
        let mut table = Table::new(["POD", "PROGRAM"]);
        programs.iter().for_each(|(pod, state)| table.row([pod.clone(), (*state).to_owned()]));
        writeln!(out, "{table}")?;
    }
    faults::show(impairments, out)?;
    workloads::show(of_workloads, out)?;
    writeln!(out, "Files, logs and sockets: {}/nodes/NODE", dir.display())
}
