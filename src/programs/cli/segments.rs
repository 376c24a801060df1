//! `weft segments`: L2 segments and their forwarding tables.

use std::io::Write;

use anyhow::Result;
use clap::Args;

use super::args::ViewArgs;
use super::table::Table;
use super::text::{join, short_duration};

/// List the L2 segments that have members on this node
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sudo weft segments\n  sudo weft segments --macs")]
pub(super) struct SegmentsArgs {
    /// Show the learned MAC addresses
    #[arg(long)]
    macs: bool,
    #[command(flatten)]
    view: ViewArgs,
}

pub(super) fn run(arguments: &SegmentsArgs, out: &mut impl Write) -> Result<()> {
    let segments = arguments.view.target.admin()?.segments()?;
    let mut summary =
        Table::new(["SEGMENT", "VNI", "MEMBERS", "NODES", "MACS", "FRAMES", "DROPPED"])
            .right([4, 5]);
    let mut macs = Table::new(["SEGMENT", "MAC", "VLAN", "AT", "IDLE"]);
    for segment in &segments {
        let dropped = Vec::from_iter(
            segment.dropped.iter().map(|(reason, count)| format!("{reason} {count}")),
        );
        let (count, frames) = (segment.macs.len().to_string(), segment.forwarded.to_string());
        summary.row([
            segment.name.clone(),
            segment.vni.to_string(),
            join(&segment.members),
            join(&segment.nodes),
            count,
            frames,
            join(&dropped),
        ]);
        for mac in &segment.macs {
            macs.row([
                segment.name.clone(),
                mac.mac.to_string(),
                mac.vlan.to_string(),
                mac.at.clone(),
                short_duration(mac.idle_s),
            ]);
        }
    }
    arguments.view.output.print(&segments, out, |out| match arguments.macs {
        true => write!(out, "{macs}"),
        false => write!(out, "{summary}"),
    })
}
