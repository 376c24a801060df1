//! Runner for tests that depend on the kernel, on privileges or on optional programs.
//!
//! libtest cannot ignore a test at run time, so a test that cannot run would print `ok`. Here such a
//! test calls [`skip`] or a `require_*` function and is reported as ignored, with the reason.
//!
//! A test program sets `harness = false` in Cargo.toml and starts like this:
//!
//! ```text
//! #[macro_use]
//! extern crate harness; // Replaces `#[test]` in every module.
//!
//! fn main() -> std::process::ExitCode {
//!     harness::run()
//! }
//! ```
//!
//! Start a `#[test]` with its prerequisites, such as `require_labs(); require_programs(&[NFT]);`, before it
//! starts a lab. It finds only the programs that it declares with [`require_programs`] and those in
//! `tests/harness/base-programs`. If only part of a test needs one, split the test. Tests that use libtest
//! cannot declare programs.
//!
//! Each test runs on the main thread of a process of its own. It can therefore enter a user namespace, which
//! the kernel refuses to a process with several threads, and daemons that die with the thread that started
//! them live as long as the test. Its output is kept in [`evidence_dir`] if it fails.
//!
//! The runner starts two to five tests per CPU, unless you pass `--test-threads`. `WEFT_TEST_TIMES=FILE`
//! records each test's elapsed and CPU time.
//!
//! Declare a test with `#[test(costly)]` if it takes more than about five CPU-seconds, unless it guards against a
//! leak or against protection that fails open. `WEFT_SKIP_COSTLY_TESTS=1` reports these tests as ignored.

mod admission;
mod allocator;
mod corpus;
mod evidence;
mod prerequisites;
mod process;
mod programs;
mod runner;
mod times;
mod wait;

pub use allocator::{Counting, allocations};
pub use corpus::replay;
pub use evidence::evidence_dir;
pub use harness_macros::test;
pub use inventory;
pub use prerequisites::{Missing, require_namespaces, skip};
pub use programs::{Program, find, installed_path, require_programs};
pub use runner::{run, run_serially};
pub use wait::{eventually, within};

/// A test, as `#[test]` registers it.
#[derive(Debug)]
pub struct Test {
    /// The module path and the name.
    pub path: &'static str,
    /// The test's function.
    pub run: fn(),
    /// Whether it was declared with `#[test(costly)]`.
    pub is_costly: bool,
}

inventory::collect!(Test);

impl Test {
    /// The path without the name of the crate, as libtest prints it.
    fn name(&self) -> &'static str {
        self.path.split_once("::").map_or(self.path, |(_, name)| name)
    }
}
