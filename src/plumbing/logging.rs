//! Log output and the `WEFT_LOG` filter.

use std::io;

use conf::NodeConfig;
use conf::text::escape_line;
use tracing_subscriber::EnvFilter;

/// Logs to standard error, without timestamps under systemd because the journal adds its own.
pub fn start(config: &NodeConfig) {
    // kube_client logs every failed request; the daemon reports an API server outage once.
    let default = || format!("{},kube_client=off", config.log.level.as_str());
    let requested = std::env::var("WEFT_LOG").unwrap_or_else(|_unset| default());
    let (filter, invalid) = match EnvFilter::try_new(requested) {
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

#[cfg(test)]
mod tests {
    use super::*;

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
