//! Labs for packet-level tests, through the crate `weft-test` and the command line.
//!
//! # Limits
//!
//! - In an ordinary user's lab, changing the user or a file's owner succeeds but has no effect.
//! - With Docker, the lab leaves the empty image `weft-lab-pause` behind, and `run_options` cannot have network
//!   options such as `--add-host`.
//! - Between tests, a segment remembers MAC addresses, and a closed socket may keep retransmitting unless the
//!   kernel has `CONFIG_INET_DIAG_DESTROY`.
//! - On the command line, delay and jitter are at most 10 s.
//! - The node that delivers a packet applies the faults. A packet that got SNAT on another node, such as an
//!   external client's for a NodePort, therefore counts as that other node's.
//! - A restart of the delivering node's daemon loses the delayed and held packets. Unless the lab has ended the
//!   daemon, the counters, `first` and the random sequences go back to the last change of any fault.
//! - In a segment, the sender is known by its own MAC address, and by the last 256 others that taps have sent from.
//! - In a cluster of machines, a node that is down or unreachable misses a change, and a boot ends its faults. Such
//!   faults do not affect segments.

mod commands;
mod faults;
mod packets;
mod programs;

use std::fs;
use std::ops::Deref;
use std::process::Command;

use tempfile::TempDir;
use weft_test::Lab;

use crate::common::{NFT, require_labs, require_programs};

/// `a` and `c` share a node.
const PODS: &str = "nodes = 2\npods.a.node = 'n1'\npods.b.node = 'n2'\npods.c.node = 'n1'\n";

/// A lab whose files are in a temporary directory.
struct Bench {
    lab: Lab,
    _dir: TempDir,
}

impl Bench {
    /// `more` is added to the lab file. The `manifest` is always there.
    fn up(more: &str, manifest: &str) -> Self {
        require_labs();
        require_programs(&[NFT]);

        let dir = tempfile::tempdir_in("/tmp").unwrap();
        let file = dir.path().join("lab.toml");
        let manifests = if manifest.is_empty() { "" } else { "manifests = ['objects.yaml']\n" };
        fs::write(&file, format!("{manifests}{PODS}{more}")).unwrap();
        fs::write(dir.path().join("objects.yaml"), manifest).unwrap();

        let mut weft = Command::new(env!("CARGO_BIN_EXE_weft"));
        weft.env("WEFT_LAB_DIR", dir.path().join("labs"));
        Self { lab: Lab::with_weft(weft, file).unwrap(), _dir: dir }
    }

    /// Returns the output of a `weft` command that succeeds.
    #[track_caller]
    fn weft(&self, arguments: &str) -> String {
        let output = self.lab.weft().args(arguments.split(' ')).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Deref for Bench {
    type Target = Lab;

    fn deref(&self) -> &Lab {
        &self.lab
    }
}
