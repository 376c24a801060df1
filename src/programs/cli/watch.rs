//! `weft watch`: a live stream of node and cluster events.

use std::io::Write;
use std::ops::ControlFlow;

use anyhow::Result;
use api::events::{EventRecord, Level};
use clap::{Args, ValueEnum};
use jiff::tz::TimeZone;

use super::args::{OutputArgs, TargetArgs};
use super::lines::{self, Lines};
use super::table::sanitize;

/// Stream node and cluster events
///
/// Each event has a code that is stable across releases; docs/events.md lists the codes and
/// what to do about each. A reader that falls behind gets a count of the missed events. The
/// daemon's log contains all events.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft watch
  sudo weft watch --level warn        warnings and errors only
  sudo weft watch -o json | jq -r 'select(.code == \"path-down\") | .text'")]
pub(super) struct WatchArgs {
    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    output: OutputArgs,

    /// Exit after N events
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,

    /// Minimum level of events to show
    #[arg(long, value_enum, value_name = "LEVEL")]
    level: Option<MinLevel>,
}

/// Minimum level of events to show.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum MinLevel {
    /// All events
    Info,
    /// Warnings and errors
    Warn,
    /// Errors that need operator attention
    Error,
}

impl MinLevel {
    fn level(self) -> Level {
        match self {
            Self::Info => Level::Info,
            Self::Warn => Level::Warn,
            Self::Error => Level::Error,
        }
    }
}

pub(super) fn run(arguments: &WatchArgs, out: &mut impl Write) -> Result<()> {
    let WatchArgs { target, output, count, level } = arguments;
    let zone = TimeZone::system();
    let mut lines = Lines::new(output, *count, out);
    let ended = target.admin()?.watch(lines::begun, |record| {
        // Always show the missed-events notice (seq 0): those events may have had any level.
        if level.is_some_and(|least| record.level < least.level()) && record.seq > 0 {
            return ControlFlow::Continue(());
        }
        lines.write(&record, || line(&record, &zone))
    });
    lines.finish(ended)
}

/// Formats an event: time, level, code, message and fields.
fn line(record: &EventRecord, zone: &TimeZone) -> String {
    let time = record.time.to_zoned(zone.clone()).strftime("%H:%M:%S").to_string();
    let about = record.about.iter().map(|(name, value)| format!(" {name}={value}"));
    let (level, code) = (record.level.name(), &record.code);
    let text =
        format!("{time}  {level:<5}  {code:<18}  {}{}", record.text, about.collect::<String>());
    sanitize(&text)
}

#[cfg(test)]
mod tests {
    use api::events::Level;

    use super::*;

    #[test]
    fn event_is_one_sanitized_line() {
        let record = EventRecord {
            seq: 7,
            time: "2026-11-21T14:05:06.123Z".parse().unwrap(),
            node: "n1".to_owned(),
            code: "node-up".to_owned(),
            level: Level::Info,
            text: "node n2\u{1b}[2J is up".to_owned(),
            about: [("underlay".to_owned(), "192.0.2.2".to_owned())].into(),
        };
        assert_eq!(
            line(&record, &TimeZone::UTC),
            "14:05:06  info   node-up             node n2\u{fffd}[2J is up underlay=192.0.2.2"
        );
    }
}
