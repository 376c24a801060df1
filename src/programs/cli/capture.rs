//! `weft capture`: packets with their verdicts, as text or as pcapng.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::ops::ControlFlow;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use api::observe::{CaptureLine, CaptureQuery, SNAP_LEN_MAX, SNAP_LEN_MIN};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use ipnetwork::IpNetwork;
use lab::Interrupt;

use super::args::TargetArgs;
use super::pcapng::{self, packet_block};
use super::signals;
use super::trace::steps;

/// Capture packets in the switch, each with its verdict or drop reason
///
/// Packets appear as they entered the switch. Filters match before or after NAT, and all must
/// match. Without --write, each packet is printed as a line.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft capture --dropped
  sudo weft capture --pod default/web --port 8080 --count 100 -w web.pcapng
  sudo weft capture --address 10.244.1.0/24 -w - | wireshark -k -i -")]
pub(super) struct CaptureArgs {
    /// Only packets from or to this pod: NAMESPACE/NAME, or a unique name
    #[arg(long, value_name = "POD")]
    pod: Option<String>,
    /// Only packets from or to this address or range
    #[arg(long, value_name = "CIDR")]
    address: Option<IpNetwork>,
    /// Only packets from or to this port
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Only dropped packets
    #[arg(long)]
    dropped: bool,
    /// Write pcapng to this new file or named pipe, or with `-` to standard output
    #[arg(short, long, value_name = "FILE")]
    write: Option<PathBuf>,
    /// Stop after this many packets
    #[arg(short, long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Stop after this many seconds
    #[arg(long, value_name = "SECONDS")]
    duration: Option<u32>,
    /// Bytes to keep of each frame. The default keeps whole frames
    #[arg(short, long, default_value_t = SNAP_LEN_MAX, value_parser = clap::value_parser!(u32).range(i64::from(SNAP_LEN_MIN)..=i64::from(SNAP_LEN_MAX)))]
    snaplen: u32,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(arguments: &CaptureArgs, out: &mut impl Write) -> Result<()> {
    let CaptureArgs { pod, address, port, dropped, snaplen, .. } = arguments;
    // A line of text shows none of the frame's bytes.
    let snaplen = if arguments.write.is_some() { *snaplen } else { SNAP_LEN_MIN };
    let query = CaptureQuery {
        pod: pod.clone(),
        address: *address,
        port: *port,
        dropped: *dropped,
        snaplen: Some(snaplen),
    };
    let (admin, interrupt) = (arguments.target.admin()?, Interrupt::default());
    let (mut file, mut started) = (None, None);
    let (mut count, mut missed) = (0, 0);
    let mut handle = |line| {
        // The first line shows that the daemon has accepted the request.
        if started.is_none() {
            file = arguments.write.as_deref().map(|path| open(path, snaplen)).transpose()?;
            signals::install(&interrupt)?;
            eprintln!("capturing; press Ctrl-C to stop");
        }
        let started = *started.get_or_insert_with(Instant::now);
        match line {
            CaptureLine::Missed { missed: total } => missed = total,
            CaptureLine::Packet { time_us, len, data, hop } => {
                let comment = steps(&hop).join(", ");
                match &mut file {
                    Some(file) => {
                        file.write_all(&packet_block(
                            time_us,
                            len,
                            &STANDARD.decode(data)?,
                            &comment,
                        ))?;
                        file.flush()?;
                    }
                    None => {
                        let time = jiff::Timestamp::from_microsecond(time_us.cast_signed())?;
                        let ends = hop
                            .before
                            .map(|[from, to]| format!(" {from} > {to}"))
                            .unwrap_or_default();
                        writeln!(out, "{time:.6}{ends} {len} bytes: {comment}")?;
                    }
                }
                count += 1;
            }
            _ => bail!("the daemon sent an unknown kind of line"),
        }
        let is_late = arguments
            .duration
            .is_some_and(|seconds| started.elapsed() >= Duration::from_secs(seconds.into()));
        anyhow::Ok(count >= arguments.count || is_late || interrupt.is_set())
    };
    let mut outcome = Ok(false);
    admin.capture(&query, |line| {
        outcome = handle(line);
        if matches!(outcome, Ok(false)) {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    let is_complete = outcome?;
    let packets = if count == 1 { "packet" } else { "packets" };
    eprintln!("{count} {packets} captured, {missed} missed because the buffer was full");
    ensure!(is_complete, "the capture ended early because the daemon stopped");
    Ok(())
}

/// Opens the output and writes the pcapng headers. An existing regular file is not replaced.
fn open(path: &Path, snaplen: u32) -> Result<Box<dyn Write>> {
    let mut file: Box<dyn Write> = if path == Path::new("-") {
        ensure!(
            !io::stdout().is_terminal(),
            "pcapng is binary: redirect standard output or name a file"
        );
        Box::new(io::stdout())
    } else {
        let is_pipe = path.metadata().is_ok_and(|metadata| !metadata.is_file());
        let opened = File::options().write(true).create_new(!is_pipe).mode(0o600).open(path);
        Box::new(opened.with_context(|| format!("cannot create {}", path.display()))?)
    };
    file.write_all(&pcapng::headers(snaplen))?;
    file.flush()?;
    Ok(file)
}
