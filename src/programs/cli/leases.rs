//! `weft leases`: subnet leases and conflicts.

use std::io::{self, Write};

use anyhow::Result;
use api::{ExceptionStatus, LeaseStatus, LeasesReport};
use clap::Args;

use super::args::ViewArgs;
use super::table::Table;
use super::text::{duration, join};

/// List subnet leases, reservations and conflicts
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft leases
  weft leases --node n1               as seen by node n1 of the lab `lab`
  sudo weft leases --reclaim worker3  take the subnet of a node that will not return
  sudo weft leases -o json | jq -r '.leases[] | select(.state == \"reserved\") | .prefix'")]
pub(super) struct LeasesArgs {
    /// On a node that waits for a subnet: take that of this absent node (name or ID) now. Pods that
    /// still run there lose their network
    #[arg(long, value_name = "NODE")]
    reclaim: Option<String>,

    #[command(flatten)]
    view: ViewArgs,
}

pub(super) fn run(arguments: &LeasesArgs, out: &mut impl Write) -> Result<()> {
    let admin = arguments.view.target.admin()?;
    if let Some(node) = &arguments.reclaim {
        let subnets = admin.reclaim(node)?;
        let text = format!("released for this node: {}; see `weft status`", join(&subnets));
        return arguments.view.output.print(&subnets, out, |out| writeln!(out, "{text}"));
    }
    let leases = admin.leases()?;
    arguments.view.output.print(&leases, out, |out| print_leases(&leases, out))
}

fn print_leases(report: &LeasesReport, out: &mut impl Write) -> io::Result<()> {
    let mut table = Table::new(["LEASE", "NODE", "STATE", "EPOCH", "NOTE"]).right([3]);
    for lease in &report.leases {
        let mark = if lease.this_node { "*" } else { "" };
        table.row([
            lease.prefix.to_string(),
            format!("{}{mark}", lease.node),
            lease.state.name().to_owned(),
            lease.epoch.to_string(),
            lease_note(lease),
        ]);
    }
    write!(out, "{table}")?;
    if !report.exceptions.is_empty() {
        let mut table = Table::new(["EXCEPTION", "NODE", "SUBNET NOW", ""]);
        for exception in &report.exceptions {
            let ExceptionStatus { address, node, leads_there, holder, .. } = exception;
            let note = if *leads_there {
                "valid until the pod is deleted"
            } else {
                "unreachable: recreate the pod to get a new address"
            };
            let holder = holder.clone().unwrap_or_else(|| "unleased".to_owned());
            table.row([address.to_string(), node.clone(), holder, note.to_owned()]);
        }
        write!(out, "\n{table}")?;
    }
    if !report.reserved.is_empty() {
        writeln!(out, "\nRESERVED (by this node's configuration)\n{}", join(&report.reserved))?;
    }
    if !report.conflicts.is_empty() {
        let mut table = Table::new(["CONFLICT, AND WHAT IS BEING DONE"]);
        for conflict in &report.conflicts {
            table.row([conflict.text.clone()]);
        }
        write!(out, "\n{table}")?;
    }
    Ok(())
}

fn lease_note(lease: &LeaseStatus) -> String {
    let fixed = lease.fixed.then(|| "fixed".to_owned());
    let winner = lease.winner.as_ref().map(|winner| format!("{winner} keeps it"));
    let free = lease.free_in_s.map(|seconds| {
        let state = lease.node_state.name();
        match seconds {
            0 => format!("{state}; available to any node"),
            seconds => format!("{state}; reserved for {}", duration(seconds)),
        }
    });
    let notes: Vec<_> = [fixed, winner, free].into_iter().flatten().collect();
    join(&notes)
}

#[cfg(test)]
mod tests {
    use api::{ConflictStatus, LeaseHolding};
    use overlay::subnet::MemberState;

    use super::*;

    #[test]
    fn leases_show_holder_and_reservation_time() {
        let held = LeaseStatus {
            prefix: "10.244.1.0/24".parse().unwrap(),
            node: "a".to_owned(),
            node_id: "00ff".to_owned(),
            this_node: true,
            node_state: MemberState::Alive,
            state: LeaseHolding::Held,
            fixed: true,
            epoch: 12,
            winner: None,
            free_in_s: None,
        };
        let losing = LeaseStatus {
            node: "b".to_owned(),
            this_node: false,
            state: LeaseHolding::Losing,
            fixed: false,
            epoch: 3,
            winner: Some("a".to_owned()),
            ..held.clone()
        };
        let reserved = LeaseStatus {
            prefix: "10.244.9.0/24".parse().unwrap(),
            node: "c".to_owned(),
            state: LeaseHolding::Reserved,
            node_state: MemberState::Dead,
            winner: None,
            free_in_s: Some(3_600 * 23),
            ..losing.clone()
        };
        let mut report = LeasesReport {
            ranges: vec!["10.244.0.0/16".parse().unwrap()],
            reserved: vec!["10.244.0.0/24".parse().unwrap()],
            exceptions: vec![ExceptionStatus {
                address: [10, 244, 7, 2].into(),
                node: "b".to_owned(),
                node_id: "00ff".to_owned(),
                leads_there: true,
                holder: None,
            }],
            leases: vec![held, losing, reserved],
            conflicts: vec![ConflictStatus { text: "subnet x is held by a and by b".to_owned() }],
        };
        let print = |report: &LeasesReport| {
            let mut text = Vec::new();
            print_leases(report, &mut text).unwrap();
            String::from_utf8(text).unwrap()
        };
        assert_eq!(
            print(&report),
            "\
LEASE          NODE  STATE     EPOCH  NOTE
10.244.1.0/24  a*    held         12  fixed
10.244.1.0/24  b     losing        3  a keeps it
10.244.9.0/24  c     reserved      3  dead; reserved for 23 h 0 min

EXCEPTION   NODE  SUBNET NOW
10.244.7.2  b     unleased    valid until the pod is deleted

RESERVED (by this node's configuration)
10.244.0.0/24

CONFLICT, AND WHAT IS BEING DONE
subnet x is held by a and by b
"
        );
        report.reserved.clear();
        report.exceptions.clear();
        report.conflicts.clear();
        assert_eq!(print(&report).lines().count(), 4);
    }
}
