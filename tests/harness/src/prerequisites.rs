//! Checks that end a test as skipped when the machine cannot run it.

use std::{env, fs, io, panic};

use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::process::{getegid, geteuid};
use rustix::thread::UnshareFlags;

/// The kind of prerequisite that is not met.
#[derive(Debug, Clone, Copy)]
pub enum Missing {
    /// An optional program, or a way to run it. A failure if `WEFT_REQUIRE_INTEROP=1`.
    Program,
    /// Permission to create namespaces or devices. A failure if `WEFT_REQUIRE_KERNEL_TESTS=1`.
    Privilege,
    /// An optional kernel feature. Always a skip, because CI cannot install it.
    KernelFeature,
}

/// The unwind payload of a skipped test.
pub(crate) struct Skipped(pub(crate) String);

/// Ends the test as skipped. Unwinds, so destructors run; call it from the test's own thread.
///
/// # Panics
/// If the environment requires this kind of prerequisite; see [`Missing`].
#[track_caller]
pub fn skip(missing: Missing, reason: &str) -> ! {
    let variable = match missing {
        Missing::Program => Some("WEFT_REQUIRE_INTEROP"),
        Missing::Privilege => Some("WEFT_REQUIRE_KERNEL_TESTS"),
        Missing::KernelFeature => None,
    };
    if let Some(variable) = variable
        && env::var_os(variable).is_some_and(|value| value == "1")
    {
        panic!("{variable}=1 forbids skipping this test: {reason}");
    }
    let line = reason.split_whitespace().collect::<Vec<_>>().join(" ");
    panic::resume_unwind(Box::new(Skipped(line)))
}

/// Moves the test into new network and mount namespaces, inside a new user namespace if it lacks
/// the privileges, or skips it. Call it before starting a thread.
#[track_caller]
pub fn require_namespaces() {
    let Err(error) = enter_namespaces() else { return };
    let reason = format!(
        "cannot create namespaces: {error}; run as root or permit user namespaces \
         (kernel.unprivileged_userns_clone=1, user.max_user_namespaces > 0, \
         kernel.apparmor_restrict_unprivileged_userns=0, no seccomp filter against unshare)"
    );
    skip(Missing::Privilege, &reason);
}

fn enter_namespaces() -> io::Result<()> {
    #[allow(unsafe_code)]
    // SAFETY: no call below passes CLONE_FILES, so the file descriptor table is not split.
    let unshare = |flags| unsafe { rustix::thread::unshare_unsafe(flags) };
    let flags = UnshareFlags::NEWNET | UnshareFlags::NEWNS;
    if unshare(flags).is_err() {
        let (user, group) = (geteuid().as_raw(), getegid().as_raw());
        unshare(flags | UnshareFlags::NEWUSER)?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("0 {user} 1"))?;
        fs::write("/proc/self/gid_map", format!("0 {group} 1"))?;
    }
    Ok(mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?)
}
