//! `weft counters`: what became of every packet.

use std::io::{self, Write};

use anyhow::Result;
use clap::Args;
use vswitch::verdict::Reason;

use super::args::ViewArgs;
use super::table::Table;
use crate::api::capability::Place;
use crate::api::{CountersReport, FallbackCount, KernelDropped};

/// Shows what became of every packet: delivered, or dropped and why
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft counters
  watch -n1 sudo weft counters
  sudo weft counters -o json | jq .dropped")]
pub(super) struct CountersArgs {
    #[command(flatten)]
    view: ViewArgs,
}

pub(super) fn run(arguments: &CountersArgs, out: &mut impl Write) -> Result<()> {
    let counters = arguments.view.target.admin()?.counters()?;
    arguments.view.output.print(&counters, out, |out| print_counters(&counters, out))
}

fn print_counters(counters: &CountersReport, out: &mut impl Write) -> io::Result<()> {
    let dropped: u64 = counters.dropped.values().sum();
    let mut table = Table::new(["PACKETS", "", ""]).right([1]);
    let mut row = |name: &str, value: u64, meaning: &str| {
        table.row([name.to_owned(), value.to_string(), meaning.to_owned()]);
    };
    row("received", counters.received, "came in through a port or the tunnel");
    row("originated", counters.originated, "made by the switch: replies, ICMP errors, fragments");
    row("delivered", counters.delivered, "taken by a port or the underlay");
    row("answered", counters.answered, "asked of the switch itself");
    row("dropped", dropped, "refused or lost, by reason below");
    table.row([
        "queued".to_owned(),
        counters.queued.to_string(),
        "received + originated - delivered - answered - dropped".to_owned(),
    ]);
    write!(out, "{table}")?;
    if !counters.dropped.is_empty() {
        let mut table = Table::new(["DROPPED", "", ""]).right([1]);
        for (name, count) in &counters.dropped {
            let reason = Reason::ALL.iter().find(|reason| reason.as_str() == name);
            let meaning = reason.map_or("", |reason| reason.describe());
            table.row([name.clone(), count.to_string(), meaning.to_owned()]);
        }
        write!(out, "\n{table}")?;
    }
    let KernelDropped { tunnel, host, ports } = counters.kernel_dropped;
    if tunnel + host + ports > 0 {
        let mut table = Table::new(["DROPPED BY THE KERNEL", "", ""]).right([1]);
        for (at, count, meaning) in [
            (
                Place::Tunnel,
                tunnel,
                "before the tunnel: the switch read too slowly for its receive buffer",
            ),
            (
                Place::Host,
                host,
                "from the node itself: its interface's queue to the switch was full",
            ),
            (
                Place::Port,
                ports,
                "from pods: the queues of their interfaces to the switch were full",
            ),
        ] {
            if count > 0 {
                table.row([at.as_str().to_owned(), count.to_string(), meaning.to_owned()]);
            }
        }
        write!(out, "\n{table}")?;
    }
    if counters.fallbacks.iter().any(|fallback| fallback.count > 0) {
        let mut table = Table::new(["FALLBACK", "AT", "TIMES"]).right([2]);
        for fallback in counters.fallbacks.iter().filter(|fallback| fallback.count > 0) {
            let FallbackCount { name, at, count } = fallback;
            table.row([name.to_string(), at.as_str().to_owned(), count.to_string()]);
        }
        write!(out, "\n{table}")?;
    }
    if !counters.offenders.is_empty() {
        let mut table = Table::new(["REFUSED SENDER", "REASON", "REPORTS"]).right([2]);
        for offender in &counters.offenders {
            let count = offender.reports.to_string();
            table.row([offender.address.to_string(), offender.reason.clone(), count]);
        }
        write!(out, "\n{table}")?;
    }
    if !counters.gossip_refused.is_empty() {
        let mut table = Table::new(["GOSSIP REFUSED", ""]).right([1]);
        for (reason, count) in &counters.gossip_refused {
            table.row([reason.clone(), count.to_string()]);
        }
        write!(out, "\n{table}")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::ProbesReport;
    use crate::api::capability::CapabilityName;

    #[test]
    fn counters_show_the_law_and_explain_each_drop() {
        let counters = CountersReport {
            received: 10,
            originated: 1,
            delivered: 7,
            answered: 1,
            queued: 0,
            received_bytes: 0,
            delivered_bytes: 0,
            dropped: [("spoofed".to_owned(), 3)].into(),
            offenders: Vec::new(),
            gossip_refused: [].into(),
            kernel_dropped: KernelDropped { tunnel: 5, ..KernelDropped::default() },
            probes: ProbesReport::default(),
            fallbacks: [(Place::Host, 0), (Place::Port, 4)]
                .map(|(at, count)| FallbackCount { name: CapabilityName::GsoWrite, at, count })
                .to_vec(),
        };
        let mut text = Vec::new();
        print_counters(&counters, &mut text).unwrap();
        let text = String::from_utf8(text).unwrap();
        assert!(text.contains("\ndropped      3  refused"), "{text}");
        assert!(text.contains("spoofed  3  A pod sent from"), "{text}");
        assert!(
            text.contains("\nDROPPED BY THE KERNEL\ntunnel                 5  before"),
            "{text}"
        );
        assert!(text.contains("\nFALLBACK   AT    TIMES\ngso_write  port      4\n"), "{text}");
    }
}
