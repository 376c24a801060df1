//! Log output and the `WEFT_LOG` filter.

use std::io;

use conf::NodeConfig;
use conf::text::escape_line;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// Log targets of release 0.1.2 and their current names. A target is a module path, so moving a
/// module that logs requires an entry here.
const CURRENT: [(&str, &str); 14] = [
    ("weft::admin", "node::admin"),
    ("weft::announce", "announce"),
    ("weft::bgp", "announce::bgp"),
    ("weft::compile", "plan::compile"),
    ("weft::control", "node::control"),
    ("weft::daemon", "node::daemon"),
    ("weft::docker", "node::docker"),
    ("weft::events", "api::events"),
    ("weft::fast_path", "kernel::fast_path"),
    ("weft::health_check", "announce::health_check"),
    ("weft::host", "kernel::host"),
    ("weft::ingress", "ingress"),
    ("weft::networks", "node::networks"),
    ("weft::segments", "segments"),
];

/// Log targets of earlier releases and their names in 0.1.2.
const MOVED: [(&str, &str); 12] = [
    ("conf::source", "objects::source"),
    ("weft::bench", "bench"),
    ("weft::control::fast_path", "weft::control::data_path"),
    ("weft::control::kernel_drops", "weft::host::tx_drops"),
    ("weft::control::services", "weft::compile::services"),
    ("weft::dns", "dns"),
    ("weft::host::long_frames", "weft::host::big_tcp"),
    ("weft::host::ways", "weft::host::steering"),
    ("weft::ingress::live", "proxy::live"),
    ("weft::ingress::proxy", "proxy::server"),
    ("weft::kubernetes::cluster", "weft::daemon::cluster"),
    ("weft::kubernetes::writer", "weft::daemon::writer"),
];

const CONTROL: &str = "weft::control";

/// Submodules of [`CONTROL`] that logged in release 0.1.0. They have no one-to-one successors.
const REGROUPED: [&str; 12] = [
    "attach",
    "balancers",
    "capabilities",
    "connections",
    "deletions",
    "device",
    "host_ports::attach",
    "kernel_drops",
    "objects",
    "paths",
    "saved_flows",
    "services_host",
];

/// Logs to standard error, without timestamps under systemd because the journal adds its own.
pub fn start(config: &NodeConfig) {
    // kube_client logs every failed request; the daemon reports an API server outage once.
    let default = || format!("{},kube_client=off", config.log.level.as_str());
    let requested = std::env::var("WEFT_LOG").unwrap_or_else(|_unset| default());
    let (filter, invalid) = match EnvFilter::try_new(with_current_targets(&requested)) {
        Ok(filter) => (filter, None),
        Err(error) => (EnvFilter::new(default()), Some(error)),
    };
    let log =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| OneLine(io::stderr()));
    // Reporting a failed write to standard error would panic, for example on a full disk.
    let log = log.with_ansi(false).with_target(false).log_internal_errors(false);
    if std::env::var_os("JOURNAL_STREAM").is_some() {
        log.without_time().init();
    } else {
        log.init();
    }
    if let Some(error) = invalid {
        tracing::warn!("WEFT_LOG is ignored: {error}");
    }
}

/// A writer that keeps each log record on one line, so that names and remote messages cannot forge
/// records or control the terminal. The subscriber writes a record with a single call.
struct OneLine<W>(W);

impl<W: io::Write> io::Write for OneLine<W> {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(record);
        let line = format!("{}\n", escape_line(text.trim_end_matches('\n')));
        api::events::recent::push(&line);
        self.0.write_all(line.as_bytes())?;
        Ok(record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Appends directives so that a filter written for an earlier release still selects the same messages.
fn with_current_targets(filter: &str) -> String {
    with_moved(&with_targets_of_0_1_2(filter), &CURRENT)
}

fn with_targets_of_0_1_2(filter: &str) -> String {
    let mut extended = with_moved(filter, &MOVED);

    // This mapping widens the target, so it only adds messages: silencing one former submodule
    // must not silence the whole control plane.
    let levels =
        REGROUPED.iter().filter_map(|old| directive_for(filter, &format!("{CONTROL}::{old}")));
    let current = directive_for(filter, CONTROL).map_or(LevelFilter::OFF, |(_, level)| level);
    if let Some(level) = levels.map(|(_, level)| level).max().filter(|level| *level > current) {
        extended += &format!(",{CONTROL}={level}");
    }
    extended
}

/// Repeats the directives for each old target in `moved` under its new name.
fn with_moved(filter: &str, moved: &[(&str, &str)]) -> String {
    let directives: Vec<_> = filter.split(',').filter_map(parse_directive).collect();
    let mut extended = filter.to_owned();
    for (old, new) in moved {
        let is_explicit = directives.iter().any(|(target, _)| target == new);
        if let Some((target, level)) = directive_for(filter, old)
            && !new.starts_with(target)
            && !is_explicit
        {
            extended += &format!(",{new}={level}");
        }
        for (target, level) in &directives {
            if let Some(submodule) = target.strip_prefix(old).filter(|rest| rest.starts_with("::"))
            {
                extended += &format!(",{new}{submodule}={level}");
            }
        }
    }
    extended
}

/// Returns the directive that applies to `module`. As in `EnvFilter`, the longest prefix wins.
fn directive_for<'a>(filter: &'a str, module: &str) -> Option<(&'a str, LevelFilter)> {
    let directives = filter.split(',').filter_map(parse_directive);
    let matching = directives.filter(|(target, _)| module.starts_with(target));
    matching.max_by_key(|(target, _)| target.len())
}

/// Parses `LEVEL`, `TARGET` or `TARGET=LEVEL`. Validation is left to `EnvFilter`.
fn parse_directive(text: &str) -> Option<(&str, LevelFilter)> {
    match text.split_once('=') {
        Some((target, "")) => Some((target, LevelFilter::TRACE)),
        Some((target, level)) => Some((target, level.parse().ok()?)),
        None if text.is_empty() => None,
        None => Some(text.parse().map_or((text, LevelFilter::TRACE), |level| ("", level))),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn released_targets_select_the_moved_modules() {
        let cases = [
            ("", ""),
            (
                "info,overlay=debug,weft=trace",
                ",bench=trace,dns=trace,proxy::live=trace,proxy::server=trace",
            ),
            ("info,weft::dns::udp=debug", ",dns::udp=debug"),
            ("conf=debug", ",objects::source=debug"),
            ("weft::host=debug", ""),
            ("info,weft::host::ways=debug", ",weft::host::steering=debug"),
            ("info,weft::host::long_frames=off", ",weft::host::big_tcp=off"),
            ("weft::kubernetes", ",weft::daemon::cluster=trace,weft::daemon::writer=trace"),
            ("weft::control=debug", ",weft::host::tx_drops=debug,weft::compile::services=debug"),
            ("weft::host::ways=debug,weft::host::steering=warn", ""),
            ("info,weft::control::attach=debug", ",weft::control=debug"),
            ("weft::control::paths=info,weft::control::host_ports=trace", ",weft::control=trace"),
            ("info,weft::control::attach=off", ""),
        ];
        for (filter, added) in cases {
            let mapped = with_targets_of_0_1_2(filter);
            assert_eq!(mapped, format!("{filter}{added}"));
            assert!(EnvFilter::try_new(mapped).is_ok(), "{filter}");
        }
    }

    #[test]
    fn an_invalid_filter_stays_invalid() {
        assert!(EnvFilter::try_new(with_current_targets("weft::host::ways=loud")).is_err());
    }

    #[test]
    fn a_target_follows_all_its_moves() {
        for (filter, module, level) in [
            ("warn,weft=debug", "node::control::attach", LevelFilter::DEBUG),
            ("warn,weft=debug", "overlay::agent", LevelFilter::WARN),
            ("info,weft::host::ways=trace", "kernel::host::steering", LevelFilter::TRACE),
            ("info,weft::host::ways=trace", "kernel::host::nft", LevelFilter::INFO),
            ("info,weft::bgp=off", "announce::bgp::session", LevelFilter::OFF),
        ] {
            let extended = with_current_targets(filter);
            assert_eq!(directive_for(&extended, module).unwrap().1, level, "{extended}");
        }
    }

    #[test]
    fn every_current_target_is_a_module() {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (_, new) in CURRENT {
            let mut paths = [".", "features", "programs"]
                .into_iter()
                .map(|group| source.join(group).join(new.replace("::", "/")));
            assert!(
                paths.any(|path| path.is_dir() || path.with_extension("rs").is_file()),
                "{new}"
            );
        }
    }

    #[test]
    fn a_record_is_one_line_without_control_characters() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let writer = std::sync::Mutex::new(OneLine(file.reopen().unwrap()));
        let log = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish();
        let name = "a\nERROR forged\r\u{1b}[2J";
        tracing::subscriber::with_default(log, || tracing::warn!(%name, "pod {name}"));
        let text = std::fs::read_to_string(file.path()).unwrap();
        assert!(!text.strip_suffix('\n').unwrap().contains(char::is_control), "{text:?}");
        assert_eq!(text.matches("a\\nERROR forged").count(), 2, "{text:?}");
    }
}
