//! `weft lab --machines`: faults in the cluster that this host belongs to.

use std::io::Write;

use anyhow::{Result, bail};
use api::fault_rules::{FaultChange, Rules};
use lab::Admin;
use serde_json::json;

use super::{LabChange, LabCommand, faults, serve, workloads};
use crate::args::OutputArgs;

const COMMANDS: &str = "--machines works only with impair, partition, heal and show";

pub(super) fn run(
    admin: &Admin,
    command: LabCommand,
    output: &OutputArgs,
    out: &mut impl Write,
) -> Result<()> {
    if let LabCommand::Serve(serve::ServeArgs { file: None, .. }) = command {
        return serve::machine::serve(admin, out);
    }
    if matches!(command, LabCommand::Show) {
        let faults = admin.cluster_faults()?.status;
        return output.print(&json!({ "faults": faults }), out, |out| match faults.is_empty() {
            true => writeln!(out, "the cluster has no faults"),
            false => workloads::show(&faults, out),
        });
    }
    let LabCommand::Change(change) = command else { bail!(COMMANDS) };

    let change = fault_change(&admin.cluster_faults()?.rules, change)?;
    let changed = admin.change_cluster_faults(&change)?;

    let absent = admin.nodes()?.into_iter().filter(|node| !node.state.is_active());
    let unreached = Vec::from_iter(absent.map(|node| node.name));
    if !unreached.is_empty() {
        let names = conf::text::escape_line(&unreached.join(", ")).to_string();
        eprintln!("warning: {names} did not get this change: repeat it when they are back");
    }

    let report =
        json!({ "added_fault": changed.begun, "ended": changed.ended, "unreached": unreached });
    output.print(&report, out, |out| writeln!(out, "{}", workloads::describe(&changed)))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all others need a lab's namespaces")]
fn fault_change(rules: &Rules, change: LabChange) -> Result<FaultChange> {
    match change {
        LabChange::Impair(arguments) => Ok(faults::impair_workloads(rules, &arguments)),
        LabChange::Partition { groups } => Ok(workloads::partition(rules, &groups)),
        LabChange::Heal { node } => {
            let change = workloads::end(rules, node.as_deref());
            workloads::check_found(node.as_deref(), !change.ending.is_empty())?;
            Ok(change)
        }
        _ => bail!(COMMANDS),
    }
}
