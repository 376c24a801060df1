//! The multi-call binary. It acts as the daemon when invoked as `weftd`, as a plugin when invoked as
//! `weft-cni` or `weft-podman`, and as the command line otherwise. Thin separate `weftd` and `weft-cni`
//! binaries also exist for packagers.
//!
//! `cargo run` builds one binary, and the demo needs all three programs. Running `cargo build` from the demo
//! would be slow and need a source tree. Subcommands are not enough, because runtimes execute CNI plugins by
//! file name without arguments. Installing one file also prevents version skew. The plugin thus contains the
//! daemon's code, which costs disk space, but unused pages are never loaded.

use std::process::ExitCode;

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    use_built_in_name_services();

    cli::main()
}

/// The modules in a host's `nsswitch.conf` belong to its own C library, and crash a static program
/// that was linked with another version.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[allow(unsafe_code, reason = "glibc has only a C function for this")]
fn use_built_in_name_services() {
    use std::ffi::{c_char, c_int};

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }

    for (database, services) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
        // SAFETY: both strings end with a NUL byte, and no other thread exists yet.
        let status = unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        assert_eq!(status, 0, "glibc knows {database:?}");
    }
}
