//! The `weft` command line. Runs the daemon or CNI plugin when invoked as `weftd` or `weft-cni`.

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}
