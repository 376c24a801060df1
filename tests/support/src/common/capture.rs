//! Packet capture with tcpdump and independent validation with tshark.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::time::Duration;

use lab::{Lab, Namespace, UNDERLAY};
use rustix::process::{Pid, Signal, kill_process};

use super::{Missing, eventually, find, require_labs, require_programs, skip};

/// Skips the test unless it can capture and decode packets. tcpdump changes its user after opening
/// the device, which an ordinary user's user namespace forbids (user_namespaces(7)).
#[track_caller]
pub fn require_capture() {
    require_labs();
    require_programs(&[("tcpdump", "tcpdump"), ("tshark", "tshark")]);
    if fs::read_to_string("/proc/self/setgroups").unwrap().trim() != "allow" {
        skip(Missing::Program, "tcpdump needs root");
    }
}

/// The part of a test against another VXLAN implementation to run.
#[derive(Clone, Copy, PartialEq)]
pub enum Part {
    /// Bulk traffic in both directions.
    Traffic,
    /// The state in which the peer's packets arrive; see [`left_undone`]. Needs a capture.
    Offloads,
}

/// A running capture of what leaves through one device.
pub struct Capture {
    tcpdump: Child,
    messages: BufReader<ChildStderr>,
    path: PathBuf,
}

impl Capture {
    /// Starts capturing frames that leave through `device` into `path`. Frames longer than
    /// `frame_len_max` are truncated, but their original length is recorded.
    #[track_caller]
    pub fn start(namespace: &Namespace, device: &str, path: PathBuf, frame_len_max: u32) -> Self {
        let mut command = Command::new(find("tcpdump").unwrap());
        // Immediate mode ensures that every frame sent before the stop is in the file. In this mode
        // each frame takes a full-size slot of the 64 MiB buffer.
        command.args([
            "-i",
            device,
            "-Q",
            "out",
            "-B",
            "65536",
            "--immediate-mode",
            "-n",
            "-w",
            "-",
        ]);
        command.args(["-s", &frame_len_max.to_string()]);
        command.stdout(File::create(&path).unwrap()).stderr(Stdio::piped());
        namespace.start_inside(&mut command, true).unwrap();
        let mut tcpdump = command.spawn().unwrap();
        let mut messages = BufReader::new(tcpdump.stderr.take().unwrap());
        let mut text = String::new();
        while !text.contains("listening on") {
            assert!(messages.read_line(&mut text).unwrap() > 0, "tcpdump failed to start: {text}");
        }
        Self { tcpdump, messages, path }
    }

    /// Stops the capture and returns the file's path. Panics if a frame was dropped.
    #[track_caller]
    pub fn finish(mut self) -> PathBuf {
        // An interrupted tcpdump discards what it has not read yet.
        let status = format!("/proc/{}/status", self.tcpdump.id());
        eventually("tcpdump waits for frames", || {
            fs::read_to_string(&status).unwrap().contains("(sleeping)")
        });
        let pid = Pid::from_raw(i32::try_from(self.tcpdump.id()).unwrap()).unwrap();
        kill_process(pid, Signal::INT).unwrap();
        assert!(self.tcpdump.wait().unwrap().success());
        let mut report = String::new();
        self.messages.read_to_string(&mut report).unwrap();
        assert!(report.contains("\n0 packets dropped by kernel"), "{report}");
        self.path
    }
}

/// Reports the offloads left to the receiver in the TCP segments that `device` forwards during
/// `traffic`: whether any lacks a checksum, and whether any exceeds the MTU.
#[track_caller]
pub fn left_undone(lab: &Lab, device: &str, traffic: impl FnOnce()) -> (bool, bool) {
    let path = lab.dir().join("left-undone.pcap");
    let capture =
        Capture::start(&lab.namespace(UNDERLAY).unwrap(), device, path, SUPER_FRAME_LEN_MAX);
    traffic();
    let rows = read(&capture.finish(), &["tcp.checksum.status", "frame.len"]);
    let mut segments = rows.iter().filter(|row| !row[0].is_empty());
    assert!(segments.clone().count() > 10, "no TCP was captured");
    let frame_len_max = u32::from(lab.state().config.underlay_mtu) + 14;
    let lacks_checksum = segments.clone().any(|row| row[0] == BAD);
    let is_long = segments.any(|row| row[1].parse::<u32>().unwrap() > frame_len_max);
    (lacks_checksum, is_long)
}

/// tshark's checksum status values (Wireshark, epan/proto.h).
pub const BAD: &str = "0";
pub const GOOD: &str = "1";

/// Largest IP packet without BIG TCP, plus room for encapsulation.
const SUPER_FRAME_LEN_MAX: u32 = 65_536 + 200;

/// A captured frame.
pub(super) struct Record<'a> {
    /// Time since the Unix epoch.
    pub(super) time: Duration,
    /// The frame's length before it was truncated.
    pub(super) original_len: usize,
    pub(super) bytes: &'a [u8],
}

/// Writes frames to a pcap file.
pub fn write(path: &Path, frames: &[Vec<u8>]) {
    let records = frames.iter().map(|bytes| Record {
        time: Duration::ZERO,
        original_len: bytes.len(),
        bytes,
    });
    fs::write(path, pcap(records)).unwrap();
}

/// Returns the content of a pcap file.
pub(super) fn pcap<'a>(records: impl Iterator<Item = Record<'a>>) -> Vec<u8> {
    // https://www.tcpdump.org/manpages/pcap-savefile.5.html: magic number, version 2.4, two
    // reserved words, snapshot length, link type; then per frame seconds, microseconds, captured
    // length and original length.
    let [major, minor] = [2_u16, 4].map(u16::to_ne_bytes);
    let version = u32::from_ne_bytes([major[0], major[1], minor[0], minor[1]]);
    let mut file: Vec<u8> = Vec::new();
    let mut put = |words: &[u32], rest: &[u8]| {
        file.extend(words.iter().flat_map(|word| word.to_ne_bytes()));
        file.extend(rest);
    };
    put(&[0xa1b2_c3d4, version, 0, 0, SUPER_FRAME_LEN_MAX, 1], &[]);
    for record in records {
        let seconds = u32::try_from(record.time.as_secs()).unwrap();
        let len = u32::try_from(record.bytes.len()).unwrap();
        let original_len = u32::try_from(record.original_len).unwrap();
        put(&[seconds, record.time.subsec_micros(), len, original_len], record.bytes);
    }
    file
}

/// Flips the last bit of the first frame of this length.
#[track_caller]
pub fn flip_last_bit(capture: &Path, len: usize) {
    // https://www.tcpdump.org/manpages/pcap-savefile.5.html: a header of 24 bytes; each frame has one of
    // 16 bytes, in which its captured length is the third word.
    let mut bytes = fs::read(capture).unwrap();
    let mut end = 24;
    loop {
        let word: [u8; 4] = bytes[end + 8..end + 12].try_into().unwrap();
        let frame_len = usize::try_from(u32::from_ne_bytes(word)).unwrap();
        end += 16 + frame_len;
        if frame_len == len {
            break;
        }
    }
    bytes[end - 1] ^= 1;
    fs::write(capture, bytes).unwrap();
}

/// Decodes a capture with tshark, verifying all checksums. Returns one row per frame and one string
/// per field. Repeated fields are comma-separated, outermost first.
///
/// Linux writes a zero TCP checksum as 0xffff (`CSUM_MANGLED_0` in `skb_checksum_help`). Receivers
/// accept it because both are zero in ones' complement. tshark flags it (RFC 1624), but this
/// function reports it as good.
#[track_caller]
pub fn read(capture: &Path, fields: &[&str]) -> Vec<Vec<String>> {
    let mut command = Command::new(find("tshark").unwrap());
    command.arg("-r").arg(capture).args(["-n", "-T", "fields", "-E", "occurrence=a"]);
    for preference in
        ["ip.check_checksum:TRUE", "udp.check_checksum:TRUE", "tcp.check_checksum:TRUE"]
    {
        command.args(["-o", preference]);
    }
    for tunnel in ["udp.port==4789,vxlan", "udp.port==20004,vxlan"] {
        command.args(["-d", tunnel]);
    }
    let zero = ["tcp.checksum", "tcp.checksum_calculated"];
    for field in fields.iter().chain(&zero) {
        command.args(["-e", field]);
    }
    let output = command.output().unwrap();
    assert!(output.status.success(), "tshark: {}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    let status = fields.iter().position(|field| *field == "tcp.checksum.status");
    let rows = text.lines().map(|line| {
        let mut row: Vec<_> = line.split('\t').map(str::to_owned).collect();
        let zero = row.split_off(fields.len());
        if let (Some(status), true) = (status, zero == ["0xffff", "0x0000"]) {
            row[status] = GOOD.to_owned();
        }
        row
    });
    rows.collect()
}
