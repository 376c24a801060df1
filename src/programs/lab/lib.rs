//! A single-machine cluster for `weft demo`, `weft lab` and tests.
//!
//! ```text
//!                 world  203.0.113.10, external host without routes to pods
//!                   │
//!             underlay: router and bridge  192.168.77.254, fd00:77::fe
//!          ┌────────┼────────┐
//!         n1        n2       n3     192.168.77.N, fd00:77::N on eth0; weft0; a real daemon each
//!        ┌─┴─┐    ┌─┴─┐    ┌─┴─┐
//!    n1-p1 n1-p2  …   …    …   …    pods, attached by the real CNI plugin
//! ```
//!
//! Each box is a network namespace, and the host's own namespace is not modified. Links are created
//! through rtnetlink and measured with [`probe`], so no external programs are needed.
//!
//! ```no_run
//! use lab::{Lab, LabConfig, Labs, probe::Ping};
//!
//! # fn main() -> anyhow::Result<()> {
//! let mut lab = Lab::up(&Labs::of_user(), LabConfig::new("example"))?;
//! let (_, target) = lab.state().pod("n2-p1")?;
//! let ping = Ping::new(target.addresses[0]);
//! assert!(ping.run(&lab.namespace("n1-p1")?)?.is_ok());
//!
//! lab.kill("n2")?;
//! lab.start("n2")?;
//! assert!(ping.run(&lab.namespace("n1-p1")?)?.is_ok());
//! lab.down()?;
//! # Ok(())
//! # }
//! ```

mod cluster;
mod clusters;
mod config;
mod daemon;
mod emulator;
mod fake_ids;
mod faults;
mod file;
mod foreground;
mod hosts;
mod impairments;
mod leftovers;
mod names;
mod namespace;
mod netlink;
mod plugin;
pub mod probe;
mod process;
pub mod program_files;
mod programs;
pub mod sandbox;
mod sites;
mod state;
mod tap;
mod testing;
mod traffic;
mod wait;

pub use admin_client::Admin;
pub use cluster::{Lab, address_of, namespace_in};
pub use clusters::Cluster;
pub use config::{Family, LabConfig, NODES_MAX, Plan};
pub use daemon::{config_file, key_file, socket};
pub use emulator::{emulate, impairments};
pub use fake_ids::fake_id_changes;
pub use faults::fault_status;
pub use file::LabFile;
pub use foreground::run_in_foreground;
pub use hosts::{hosts, resolv_conf, resolv_conf_of};
pub use impairments::{Impairment, Impairments, LinkRule};
pub use names::{UNDERLAY, WORLD};
pub use namespace::{Namespace, die_with_parent};
pub use process::ProcessId;
pub use programs::ProgramAction;
pub use sites::Nat;
pub use state::{LabState, Labs, NodeState, PodState};
pub use tap::{Tap, TappedFrame};
pub use testing::{FaultScope, Testing};
pub use wait::{Interrupt, Interrupted, Wait};
