//! A lab.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::{env, thread};

use serde_json::{Value, json};

use crate::connection::{Connection, items, parse};
use crate::{Fault, Link, Place, Result};

/// Tests run in parallel, each with a lab of its own.
static LABS: AtomicU32 = AtomicU32::new(0);

/// A running lab, which is removed when this is dropped. After a panic, its evidence is kept first.
#[derive(Debug)]
pub struct Lab {
    weft: OsString,
    pub(crate) connection: Connection,
}

impl Lab {
    /// Creates a lab with the `weft` that `$WEFT` names, or else the one in `PATH`.
    pub fn from_file(file: impl AsRef<Path>) -> Result<Self> {
        Self::with_weft(Command::new(env::var_os("WEFT").unwrap_or_else(|| "weft".into())), file)
    }

    /// The same with a `weft` command that has no arguments yet. The lab's programs get its environment.
    pub fn with_weft(mut command: Command, file: impl AsRef<Path>) -> Result<Self> {
        let weft = command.get_program().to_owned();
        let name = format!("test-{}-{}", std::process::id(), LABS.fetch_add(1, Ordering::Relaxed));

        command.args(["lab", "serve", "--lab", &name]);
        command.arg("--file").arg(file.as_ref());
        Ok(Self { connection: Connection::open(command)?, weft })
    }

    /// Runs a test. If it fails, the lab's logs, status and packets are kept, and their directory is printed.
    pub fn test<T, E>(
        self,
        test: impl FnOnce(&Self) -> std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        test(&self).inspect_err(|_| self.keep_evidence())
    }

    /// Returns a pod, a node or `world`.
    pub fn pod(&self, name: &str) -> Result<Place<'_>> {
        Ok(Place::new(self, name, self.resolve(name)?))
    }

    /// Returns the addresses of a pod, a node, `world` or a Service.
    pub fn resolve(&self, name: &str) -> Result<Vec<IpAddr>> {
        let addresses = self.connection.call(&json!({ "op": "resolve", "name": name }))?;
        items(&addresses).map(parse).collect()
    }

    /// Begins a fault for the packets from some places to others. Each is a comma-separated list of
    /// pods, nodes, sites and `world`, or `*` for all that the other does not name.
    pub fn link(&self, from: &str, to: &str) -> Link<'_> {
        Link::new(self, &[from, to])
    }

    /// Drops the packets between `places` and all others.
    pub fn isolate(&self, places: &str) -> Result<Fault<'_>> {
        self.link(places, "*").both_ways().loss(1.0).apply()
    }

    /// Drops the packets between the groups. The other pods and nodes form one more group.
    pub fn partition(&self, groups: &[&str]) -> Result<Fault<'_>> {
        Link::new(self, &[groups, &["*-world"]].concat()).both_ways().loss(1.0).apply()
    }

    /// Ends all faults, and returns when traffic flows.
    pub fn heal(&self) -> Result<()> {
        self.connection.call(&json!({ "op": "heal" })).map(drop)
    }

    /// Also discards the delayed packets, and starts the programs and daemons that have been ended.
    pub fn reset(&self) -> Result<()> {
        self.connection.call(&json!({ "op": "reset" })).map(drop)
    }

    /// Returns what `weft lab show -o json` prints.
    pub fn show(&self) -> Result<Value> {
        self.connection.call(&json!({ "op": "show" }))
    }

    /// Keeps the logs, the status and the latest packets in a new directory, and returns that.
    pub fn save(&self) -> Result<PathBuf> {
        parse(&self.connection.call(&json!({ "op": "save" }))?)
    }

    /// Returns a `weft` command that uses this lab.
    pub fn weft(&self) -> Command {
        let mut command = Command::new(&self.weft);
        command.env("WEFT_LAB", self.connection.greeting["lab"].as_str().unwrap_or_default());
        command.env("WEFT_LAB_DIR", self.dir().with_file_name(""));
        command
    }

    pub(crate) fn dir(&self) -> &Path {
        Path::new(self.connection.greeting["dir"].as_str().unwrap_or_default())
    }

    fn keep_evidence(&self) {
        match self.save() {
            Ok(dir) => eprintln!("the lab's logs, status and packets are in {}", dir.display()),
            Err(error) => eprintln!("cannot keep the lab's logs: {error}"),
        }
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if thread::panicking() {
            self.keep_evidence();
        }
    }
}
