//! Opening, entering and creating network namespaces.
//!
//! Namespace membership is per thread. Work in another namespace runs on a dedicated thread that
//! exits afterwards, so pool threads never change namespace and nothing has to be restored.
//!
//! This module uses `unsafe` because its dependencies have no safe wrappers for `unshare` and the
//! namespace `ioctl`.
#![allow(unsafe_code)]

use std::ffi::c_ulong;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::thread;

use rustix::mount::{MountFlags, UnmountFlags};
use rustix::thread::{LinkNameSpaceType, UnshareFlags};

/// Magic number of nsfs (linux/magic.h, `NSFS_MAGIC`).
const NSFS_MAGIC: u64 = 0x6e73_6673;

/// The ioctl that returns a namespace's type (linux/nsfs.h, `NS_GET_NSTYPE`, `_IO(0xb7, 3)`).
const NS_GET_NSTYPE: c_ulong = 0xb703;

/// The `action` of an error from setns(2).
const ENTER: &str = "enter";

/// An error using a network namespace. Each variant includes the path.
#[derive(Debug, thiserror::Error)]
pub enum NetnsError {
    /// The path does not exist: the container is gone, or the path is in another mount namespace.
    #[error("there is no network namespace at {}: the path does not exist", path.display())]
    Missing {
        /// The path.
        path: PathBuf,
    },
    /// The path is not a network namespace.
    #[error("{} is not a network namespace", path.display())]
    NotANamespace {
        /// The path.
        path: PathBuf,
    },
    /// Permission was denied.
    #[error(
        "not permitted to {action} the network namespace {}: this needs root, or CAP_SYS_ADMIN in \
         the user namespace that owns it",
        path.display()
    )]
    NotPermitted {
        /// The operation that failed.
        action: &'static str,
        /// The path.
        path: PathBuf,
    },
    /// A system call failed in another way.
    #[error("cannot {action} the network namespace {}: {cause}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The path.
        path: PathBuf,
        /// The underlying error.
        cause: io::Error,
    },
}

impl NetnsError {
    /// Returns whether the namespace is gone rather than temporarily inaccessible: the path is
    /// missing or is not a network namespace. Its attachments can then be released.
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Missing { .. } | Self::NotANamespace { .. })
    }

    fn new(action: &'static str, path: &Path, cause: io::Error) -> Self {
        let path = path.to_owned();
        let kind = cause.kind();
        if matches!(kind, io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) {
            Self::Missing { path }
        } else if kind == io::ErrorKind::PermissionDenied {
            Self::NotPermitted { action, path }
        } else if cause.raw_os_error() == Some(libc::EINVAL) && action == ENTER {
            // setns(2): the descriptor does not refer to a network namespace.
            Self::NotANamespace { path }
        } else {
            Self::Io { action, path, cause }
        }
    }
}

/// An open network namespace. The handle keeps the namespace alive.
#[derive(Debug)]
pub struct Netns {
    fd: OwnedFd,
    /// For messages.
    path: PathBuf,
}

/// A runtime's path may not be mounted in the daemon's container. With the host's PID namespace, the
/// first process shows the host's files.
fn open_on_host(path: &Path) -> io::Result<File> {
    match (File::open(path), path.strip_prefix("/")) {
        (Err(missing), Ok(relative)) if missing.kind() == io::ErrorKind::NotFound => {
            File::open(Path::new("/proc/1/root").join(relative)).or(Err(missing))
        }
        (opened, _) => opened,
    }
}

/// The identity of a namespace, equal for all paths that refer to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Identity {
    /// The device number of the namespace file system.
    pub device: u64,
    /// The inode number. The kernel may reuse it once the namespace is gone.
    pub inode: u64,
}

impl Netns {
    /// Opens the namespace at `path`.
    ///
    /// # Errors
    /// When the path is missing, is not a network namespace, or permission is denied.
    pub fn open(path: &Path) -> Result<Self, NetnsError> {
        let file = open_on_host(path).map_err(|source| NetnsError::new("open", path, source))?;
        // A deleted namespace can leave a plain file behind.
        if !is_network_namespace(&file).map_err(|source| NetnsError::new("open", path, source))? {
            return Err(NetnsError::NotANamespace { path: path.to_owned() });
        }
        Ok(Self { fd: file.into(), path: path.to_owned() })
    }

    /// Opens the namespace of the calling thread.
    ///
    /// # Errors
    /// When `/proc` is not mounted.
    pub fn current() -> Result<Self, NetnsError> {
        Self::open(Path::new("/proc/thread-self/ns/net"))
    }

    /// Creates a namespace. It exists while it is open, [pinned](Self::pin) or in use.
    ///
    /// # Errors
    /// When permission is denied.
    pub fn create() -> Result<Self, NetnsError> {
        let path = Path::new("(new)");
        on_own_thread(path, || {
            // SAFETY: changes only the namespace of this dedicated thread, and affects neither
            // memory nor file descriptors (CLONE_FILES is not among the flags).
            unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }
                .map_err(|errno| NetnsError::new("create", path, errno.into()))?;
            Self::current()
        })
    }

    /// Returns the path it was opened from.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the namespace's identity.
    ///
    /// # Errors
    /// When fstat(2) fails.
    pub fn identity(&self) -> Result<Identity, NetnsError> {
        let stat = rustix::fs::fstat(&self.fd)
            .map_err(|errno| NetnsError::new("stat", &self.path, errno.into()))?;
        Ok(Identity { device: stat.st_dev, inode: stat.st_ino })
    }

    /// Runs `work` in the namespace on a dedicated thread and waits for it.
    ///
    /// Sockets, TAPs and netlink handles opened by `work` stay in the namespace and can be used
    /// from any thread afterwards. Within `work`, `/proc/sys/net` refers to the namespace.
    ///
    /// # Errors
    /// When the namespace cannot be entered. A panic in `work` is passed on.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, NetnsError> {
        on_own_thread(&self.path, || {
            rustix::thread::move_into_link_name_space(
                self.fd.as_fd(),
                Some(LinkNameSpaceType::Network),
            )
            .map_err(|errno| NetnsError::new(ENTER, &self.path, errno.into()))?;
            Ok(work())
        })
    }

    /// Bind-mounts the namespace on a new file, as `ip netns add` does, so that it exists without a
    /// process. [`unpin`] removes the file.
    ///
    /// # Errors
    /// When the file exists or mounting is not permitted.
    pub fn pin(&self, path: &Path) -> Result<(), NetnsError> {
        let failed = |source| NetnsError::new("pin", path, source);
        File::create_new(path).map_err(failed)?;
        // Through /proc, because the kernel binds files, not file descriptors.
        let source = format!("/proc/self/fd/{}", self.fd.as_raw_fd());
        let bound = rustix::mount::mount_bind(source.as_str(), path);
        if let Err(errno) = bound {
            // Report the mount error, not a cleanup error.
            let _ = std::fs::remove_file(path);
            return Err(failed(errno.into()));
        }
        Ok(())
    }
}

impl AsFd for Netns {
    fn as_fd(&self) -> std::os::fd::BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Undoes [`Netns::pin`]. A missing path is not an error.
///
/// # Errors
/// When it cannot be unmounted or removed.
pub fn unpin(path: &Path) -> Result<(), NetnsError> {
    match rustix::mount::unmount(path, UnmountFlags::DETACH) {
        // EINVAL: a plain file, on which nothing is mounted.
        Ok(()) | Err(rustix::io::Errno::INVAL) => {}
        Err(rustix::io::Errno::NOENT) => return Ok(()),
        Err(errno) => return Err(NetnsError::new("unpin", path, errno.into())),
    }
    std::fs::remove_file(path).map_err(|source| NetnsError::new("unpin", path, source))
}

/// Runs `work` in the namespace at `path`; see [`Netns::run`].
///
/// # Errors
/// When the namespace cannot be opened or entered.
pub fn run_in<T: Send>(path: &Path, work: impl FnOnce() -> T + Send) -> Result<T, NetnsError> {
    Netns::open(path)?.run(work)
}

/// Returns the identity of the namespace at `path`.
///
/// # Errors
/// When there is none.
pub fn identity(path: &Path) -> Result<Identity, NetnsError> {
    Netns::open(path)?.identity()
}

/// Whether there is a network namespace at `path`.
pub fn is_netns(path: &Path) -> bool {
    Netns::open(path).is_ok()
}

/// Mounts an empty in-memory directory at `path`, such as a private `/run/netns`.
///
/// # Errors
/// When mounting is not permitted.
pub fn mount_tmpfs(path: &Path) -> io::Result<()> {
    rustix::mount::mount("tmpfs", path, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, None)?;
    Ok(())
}

fn is_network_namespace(file: &File) -> io::Result<bool> {
    let file_system = rustix::fs::fstatfs(file)?;
    if u64::try_from(file_system.f_type) != Ok(NSFS_MAGIC) {
        return Ok(false);
    }
    // SAFETY: the descriptor is open for the duration of the call. This request takes no argument,
    // writes no memory and returns its result as the return value.
    let kind = unsafe { libc::ioctl(file.as_raw_fd(), NS_GET_NSTYPE) };
    if kind < 0 { Err(io::Error::last_os_error()) } else { Ok(kind == libc::CLONE_NEWNET) }
}

fn on_own_thread<T: Send>(
    path: &Path,
    work: impl FnOnce() -> Result<T, NetnsError> + Send,
) -> Result<T, NetnsError> {
    thread::scope(|scope| {
        let started = thread::Builder::new().name("netns".into()).spawn_scoped(scope, work);
        let thread =
            started.map_err(|source| NetnsError::new("start a thread for", path, source))?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_paths_are_reported() {
        let missing = Netns::open(Path::new("/run/netns/cni-no-such-namespace")).unwrap_err();
        assert!(matches!(missing, NetnsError::Missing { .. }));
        assert!(missing.is_missing());
        assert!(missing.to_string().contains("cni-no-such-namespace"), "{missing}");

        // A plain file, a directory, and a namespace of another kind.
        for path in ["/proc/self/status", "/", "/proc/self/ns/mnt"] {
            let error = Netns::open(Path::new(path)).unwrap_err();
            assert!(matches!(error, NetnsError::NotANamespace { .. }), "{path}: {error}");
            assert!(!is_netns(Path::new(path)));
        }
    }

    #[test]
    fn transient_errors_are_not_missing() {
        let error = |action, errno| {
            NetnsError::new(action, Path::new("/run/netns/x"), io::Error::from_raw_os_error(errno))
        };
        for errno in [libc::ENOENT, libc::ENOTDIR] {
            assert!(error("open", errno).is_missing(), "{}", error("open", errno));
        }
        assert!(error(ENTER, libc::EINVAL).is_missing());
        for errno in [
            libc::EMFILE,
            libc::ENFILE,
            libc::EACCES,
            libc::EPERM,
            libc::ENOMEM,
            libc::EAGAIN,
            libc::EIO,
        ] {
            for action in ["open", ENTER, "start a thread for"] {
                let error = error(action, errno);
                assert!(!error.is_missing(), "{error}");
                assert!(error.to_string().contains("/run/netns/x"), "{error}");
            }
        }
        assert!(!error("open", libc::EINVAL).is_missing());

        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(Netns::open(&file.path().join("below")).unwrap_err().is_missing());
        assert!(Netns::open(file.path()).unwrap_err().is_missing());
    }

    #[test]
    fn current_namespace_matches_proc_self() {
        let path = Path::new("/proc/self/ns/net");
        assert!(is_netns(path));
        let current = Netns::current().unwrap();
        assert_eq!(current.identity().unwrap(), identity(path).unwrap());
    }
}
