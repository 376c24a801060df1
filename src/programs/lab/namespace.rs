//! Network namespaces pinned to a path.
//!
//! A namespace exists as long as it is referenced. Here the reference is a bind mount of its
//! `/proc` file into the lab directory. Container runtimes pass namespaces to CNI plugins in this
//! form, and `nsenter --net=PATH` accepts it.

// Starting a program in a namespace needs `pre_exec`, which is unsafe: it runs between fork and
// exec.
#![allow(unsafe_code)]

use std::ffi::CString;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use cni::netns::{self, Netns, NetnsError};
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_bind, mount_change, unmount};
use rustix::process::Signal;
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

/// A network namespace with a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namespace {
    path: PathBuf,
}

impl Namespace {
    /// Creates a namespace and bind-mounts it at `path`, which must not exist.
    ///
    /// # Errors
    /// Fails if the namespace or the mount cannot be created. Nothing is left behind.
    pub fn create(path: impl Into<PathBuf>) -> Result<Self, NetnsError> {
        let namespace = Self { path: path.into() };
        Netns::create()?.pin(&namespace.path)?;
        Ok(namespace)
    }

    /// The namespace that is bound to `path`.
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Returns the path of the bind mount.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Runs `work` in the namespace on a dedicated thread. Sockets opened there stay in the
    /// namespace and can be used from any thread afterwards.
    ///
    /// # Errors
    /// When the namespace cannot be entered.
    ///
    /// # Panics
    /// When `work` panics.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        netns::run_in(&self.path, work).map_err(io::Error::other)
    }

    /// Configures `command` to start in the namespace. With `die_with_parent`, the process is
    /// killed when the spawning thread exits for any reason.
    ///
    /// # Errors
    /// Fails if the path no longer exists.
    pub fn start_inside(
        &self,
        command: &mut Command,
        die_with_parent: bool,
    ) -> Result<(), NetnsError> {
        let netns = Netns::open(&self.path)?;
        let enter = move || {
            if die_with_parent {
                rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
            }
            move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network))?;
            Ok(())
        };
        // SAFETY: between fork and exec only async-signal-safe functions may run; the closure makes
        // two system calls, and neither allocates nor locks.
        unsafe { command.pre_exec(enter) };
        Ok(())
    }

    /// Mounts `file` at `/etc/resolv.conf` for `command` only, as in a container.
    ///
    /// # Errors
    /// Fails if the path contains a NUL byte.
    pub fn show_resolv_conf(command: &mut Command, file: &Path) -> io::Result<()> {
        let file = CString::new(file.as_os_str().as_bytes())?;
        let show = move || {
            // SAFETY: the child is single-threaded and does not share its filesystem attributes.
            unsafe { unshare_unsafe(UnshareFlags::NEWNS)? };
            mount_change(c"/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
            mount_bind(file.as_c_str(), c"/etc/resolv.conf")?;
            Ok(())
        };
        // SAFETY: between fork and exec only async-signal-safe functions may run; the closure makes
        // three system calls, and neither allocates nor locks.
        unsafe { command.pre_exec(show) };
        Ok(())
    }

    /// Returns the inode number, which uniquely identifies a live namespace.
    ///
    /// # Errors
    /// Fails if the path no longer exists.
    pub fn inode(&self) -> Result<u64, NetnsError> {
        Ok(netns::identity(&self.path)?.inode)
    }

    /// Removes the bind mount, if it exists. The kernel frees the namespace after its last process
    /// exits.
    ///
    /// # Errors
    /// Fails if the mount or its file cannot be removed.
    pub fn remove(&self) -> io::Result<()> {
        match netns::unpin(&self.path) {
            Ok(()) => Ok(()),
            // For an unprivileged user, the mount disappeared with its mount namespace. If it is
            // still mounted, removing the file reports the error.
            Err(NetnsError::NotPermitted { .. }) => fs::remove_file(&self.path),
            Err(error) => Err(io::Error::other(error)),
        }
    }
}

/// Configures `command` to be killed when the spawning thread exits.
pub fn die_with_parent(command: &mut Command) {
    let arm = || Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(arm) };
}

/// Turns `dir` into a private mount. If `/` is shared, as under systemd, the lab's mounts would
/// otherwise propagate to other mount namespaces and keep its network namespaces alive.
///
/// # Errors
/// Fails if a mount call fails.
pub(super) fn make_private(dir: &Path) -> io::Result<()> {
    mount_bind(dir, dir)?;
    mount_change(dir, MountPropagationFlags::PRIVATE)?;
    Ok(())
}

/// Undoes [`make_private`]. Succeeds if `dir` is not mounted.
///
/// # Errors
/// Fails if unmounting fails.
pub(super) fn unmake_private(dir: &Path) -> io::Result<()> {
    match unmount(dir, UnmountFlags::DETACH) {
        Ok(())
        | Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT | rustix::io::Errno::PERM) => {
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}
