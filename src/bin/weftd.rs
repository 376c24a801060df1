//! The node daemon.

use std::process::ExitCode;

fn main() -> ExitCode {
    node::daemon::main(std::env::args_os())
}
