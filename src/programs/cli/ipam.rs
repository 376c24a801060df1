//! `weft ipam`: pod IP allocations and addresses waiting for reuse.

use std::io::{self, Write};
use std::net::IpAddr;

use anyhow::Result;
use api::ipam::{IpamReport, ReleaseRequest};
use clap::{Args, Subcommand};

use super::args::{OutputArgs, TargetArgs};
use super::table::Table;
use super::text::{duration, join};

/// Show pod IP allocations and addresses waiting for reuse
///
/// A released address is not allocated to another pod until its reuse delay (one minute by default)
/// has passed.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft ipam
  sudo weft ipam -o json | jq '.held[] | select(.alive | not)'
  sudo weft ipam release 10.244.1.7    release a leaked address, or end its reuse delay
  weft ipam --node n1                  node n1 of the lab `lab`")]
pub(super) struct IpamArgs {
    #[command(subcommand)]
    command: Option<IpamCommand>,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    output: OutputArgs,
}

/// Subcommands of `weft ipam`.
#[derive(Debug, Subcommand)]
pub(super) enum IpamCommand {
    /// Release an address whose container is gone, or end its reuse delay
    ///
    /// The address of an existing container is released only with --force, which disconnects the
    /// container.
    #[command(after_help = "Example:\n  sudo weft ipam release 10.244.1.7")]
    Release {
        /// Address to release
        address: IpAddr,
        /// Release the address even if its container still exists
        #[arg(long)]
        force: bool,
    },
}

pub(super) fn run(arguments: &IpamArgs, out: &mut impl Write) -> Result<()> {
    let admin = arguments.target.admin()?;
    match &arguments.command {
        None => {
            let report = admin.ipam()?;
            arguments.output.print(&report, out, |out| show(&report, out))
        }
        Some(IpamCommand::Release { address, force }) => {
            let request = ReleaseRequest { address: *address, force: *force };
            let released = admin.release_address(&request)?;
            arguments.output.print(&released, out, |out| match &released.holder {
                Some(holder) => writeln!(out, "released {address} from {holder}"),
                None => writeln!(out, "ended the reuse delay of {address}"),
            })
        }
    }
}

fn show(report: &IpamReport, out: &mut impl Write) -> io::Result<()> {
    let mut table = Table::new(["PREFIX", "USED", "FREE", "OF THESE RESTING"]).right(1..4);
    for pool in &report.pools {
        let free = match pool.free {
            // An IPv6 lease cannot run out, and a 20-digit count is unreadable.
            free if free > 1 << 32 => "plenty".to_owned(),
            free if pool.low => format!("{free} (low)"),
            free => free.to_string(),
        };
        let (used, resting) = (pool.used.to_string(), pool.resting.to_string());
        table.row([pool.prefix.to_string(), used, free, resting]);
    }
    write!(out, "{table}")?;
    if !report.excluded.is_empty() {
        writeln!(out, "excluded: {}", join(&report.excluded))?;
    }
    if report.shortened > 0 {
        let delay = duration(report.reuse_delay_s);
        let times = report.shortened;
        writeln!(
            out,
            "{times} addresses were reallocated before the reuse delay of {delay} had passed"
        )?;
    }
    if report.held.is_empty() && report.resting.is_empty() && report.kept.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    let mut table = Table::new(["ADDRESS", "STATE", "WHO", "INTERFACE", "NETWORK", "SINCE"]);
    let holder_name =
        |namespace: &Option<String>, name: &Option<String>, id: &str| match (namespace, name) {
            (Some(namespace), Some(name)) => format!("{namespace}/{name}"),
            _ => id.to_owned(),
        };
    for held in &report.held {
        let state = match (held.alive, held.outside_lease) {
            (false, _) => "held, container gone",
            (true, true) => "held, outside the node's subnet",
            (true, false) => "held",
        };
        table.row([
            held.address.to_string(),
            state.to_owned(),
            holder_name(&held.namespace, &held.name, &held.container_id),
            held.ifname.clone(),
            held.network.clone(),
            duration(held.since_s),
        ]);
    }
    for resting in &report.resting {
        table.row([
            resting.address.to_string(),
            format!("reusable in {}", duration(resting.free_in_s)),
            holder_name(&resting.namespace, &resting.name, &resting.container_id),
            resting.ifname.clone(),
            String::new(),
            duration(resting.since_s),
        ]);
    }
    let in_reuse_delay = |address| report.resting.iter().any(|resting| resting.address == address);
    for kept in report.kept.iter().filter(|kept| !in_reuse_delay(kept.address)) {
        table.row([
            kept.address.to_string(),
            "kept".to_owned(),
            format!("{}/{}", kept.namespace, kept.name),
            kept.ifname.clone(),
            String::new(),
            duration(kept.since_s),
        ]);
    }
    write!(out, "{table}")
}

#[cfg(test)]
mod tests {
    use api::ipam::{HeldAddress, IpamPool, KeptAddress, QuarantinedAddress};

    use super::*;

    #[test]
    fn addresses_are_listed_with_holder_and_age() {
        let held = HeldAddress {
            address: "10.244.1.2".parse().unwrap(),
            container_id: "c1".into(),
            ifname: "eth0".into(),
            network: "weft".into(),
            namespace: Some("default".into()),
            name: Some("web-0".into()),
            since_s: 90,
            outside_lease: false,
            alive: true,
        };
        let gone = HeldAddress {
            address: "10.244.1.3".parse().unwrap(),
            container_id: "c2".into(),
            namespace: None,
            name: None,
            alive: false,
            ..held.clone()
        };
        let report = IpamReport {
            pools: vec![
                IpamPool {
                    prefix: "10.244.1.0/29".parse().unwrap(),
                    used: 3,
                    resting: 1,
                    free: 2,
                    low: true,
                },
                IpamPool {
                    prefix: "fd00::/64".parse().unwrap(),
                    used: 0,
                    resting: 0,
                    free: u64::MAX,
                    low: false,
                },
            ],
            held: vec![held, gone],
            resting: vec![QuarantinedAddress {
                address: "10.244.1.4".parse().unwrap(),
                container_id: "c3".into(),
                ifname: "eth0".into(),
                namespace: None,
                name: None,
                since_s: 20,
                free_in_s: 40,
            }],
            kept: vec![KeptAddress {
                address: "10.244.1.5".parse().unwrap(),
                namespace: "db".into(),
                name: "pg-0".into(),
                ifname: "eth0".into(),
                since_s: 7,
            }],
            excluded: vec!["10.244.1.6/32".parse().unwrap()],
            reuse_delay_s: 60,
            shortened: 2,
        };
        let mut out = Vec::new();
        show(&report, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        for line in [
            "excluded: 10.244.1.6/32",
            "2 addresses were reallocated before the reuse delay of 1 min 0 s had passed",
        ] {
            assert!(text.contains(line), "{line}\n{text}");
        }
        let cells: Vec<Vec<&str>> = text
            .lines()
            .map(|line| line.split("  ").map(str::trim).filter(|c| !c.is_empty()).collect())
            .collect();
        for row in [
            &["10.244.1.0/29", "3", "2 (low)", "1"][..],
            &["fd00::/64", "0", "plenty", "0"],
            &["10.244.1.2", "held", "default/web-0", "eth0", "weft", "1 min 30 s"],
            &["10.244.1.3", "held, container gone", "c2", "eth0", "weft", "1 min 30 s"],
            &["10.244.1.4", "reusable in 40 s", "c3", "eth0", "-", "20 s"],
            &["10.244.1.5", "kept", "db/pg-0", "eth0", "-", "7 s"],
        ] {
            assert!(cells.iter().any(|cells| cells == row), "{row:?}\n{text}");
        }
    }
}
