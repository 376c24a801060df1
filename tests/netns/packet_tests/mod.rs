//! Labs for packet-level tests, through the crate `weft-test` and the command line.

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
