//! Errors from interface configuration.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use ipnetwork::IpNetwork;

use crate::error::{CniError, Code};
use crate::netns::NetnsError;

/// A failure to configure or query an interface. Messages include their cause, so `source` returns
/// `None`.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The namespace cannot be used.
    #[error(transparent)]
    Netns(#[from] NetnsError),
    /// The netlink socket cannot be opened.
    #[error("cannot open a netlink socket: {0}")]
    Open(io::Error),
    /// Socket I/O failed, or a response cannot be parsed.
    #[error("netlink error: cannot {action}: {why}")]
    Socket {
        /// The failed operation.
        action: &'static str,
        /// The cause.
        why: String,
    },
    /// The kernel rejected a request.
    #[error("cannot {what}: {cause}{}{detail}", if detail.is_empty() { "" } else { ": " })]
    Refused {
        /// The requested operation.
        what: String,
        /// The kernel's error number.
        cause: io::Error,
        /// The extended ACK message, or an empty string.
        detail: String,
    },
    /// There is no such interface.
    #[error("there is no interface {name}")]
    NoSuchLink {
        /// The interface name.
        name: String,
    },
    /// Another interface already has the route.
    #[error("the route to {destination} is already taken by interface {device}")]
    RouteTaken {
        /// The route's destination.
        destination: IpNetwork,
        /// The interface that owns the existing route.
        device: String,
    },
    /// The kernel did not install a local route for an assigned address.
    #[error(
        "{ifname} has the address {address}, but after {} ms the kernel still has no local route for it; \
         check whether a process in the container deletes routes, and try again",
        waited.as_millis()
    )]
    NotLocal {
        /// The interface.
        ifname: String,
        /// The assigned address.
        address: IpAddr,
        /// The time spent waiting.
        waited: Duration,
    },
    /// A sysctl cannot be set.
    #[error("cannot set {} to {value}: {cause}{}", path.display(), sysctl_advice(cause))]
    Sysctl {
        /// The file below `/proc/sys`.
        path: PathBuf,
        /// The value.
        value: String,
        /// The underlying I/O error.
        cause: io::Error,
    },
}

impl LinkError {
    /// Returns the errno if the kernel rejected a request.
    pub fn refusal(&self) -> Option<i32> {
        match self {
            Self::Refused { cause, .. } => cause.raw_os_error(),
            Self::Netns(_)
            | Self::Open(_)
            | Self::Socket { .. }
            | Self::NoSuchLink { .. }
            | Self::RouteTaken { .. }
            | Self::NotLocal { .. }
            | Self::Sysctl { .. } => None,
        }
    }
}

/// Conversion to the error reported to the runtime. A missing namespace signals that the container
/// is gone and needs no cleanup, so the caller must already have released the attachment's
/// resources.
impl From<LinkError> for CniError {
    fn from(error: LinkError) -> Self {
        let (code, msg) = match &error {
            LinkError::Netns(netns) if netns.is_missing() => {
                (Code::UNKNOWN_CONTAINER, "the container's network namespace is gone")
            }
            LinkError::Netns(_)
            | LinkError::Open(_)
            | LinkError::Socket { .. }
            | LinkError::Refused { .. }
            | LinkError::NoSuchLink { .. }
            | LinkError::RouteTaken { .. }
            | LinkError::NotLocal { .. }
            | LinkError::Sysctl { .. } => {
                (Code::ATTACH_FAILED, "the container's interface cannot be set up")
            }
        };
        Self::new(code, msg).with_details(error.to_string())
    }
}

fn sysctl_advice(cause: &io::Error) -> &'static str {
    if cause.kind() == io::ErrorKind::ReadOnlyFilesystem {
        ". /proc/sys is mounted read-only, as container runtimes do; run privileged, or mount it \
         writable"
    } else if cause.kind() == io::ErrorKind::NotFound {
        ". Is IPv6 switched off in this kernel?"
    } else {
        ""
    }
}

/// Treats a rejection with `errno` as success.
pub(super) fn unless(done: Result<(), LinkError>, errno: i32) -> Result<(), LinkError> {
    match done {
        Err(error) if error.refusal() == Some(errno) => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_includes_cause_once() {
        let cause = || io::Error::from_raw_os_error(libc::ENOSPC);
        let errors = [
            LinkError::Open(cause()),
            LinkError::Refused { what: "x".into(), cause: cause(), detail: String::new() },
            LinkError::Sysctl { path: "/x".into(), value: "1".into(), cause: cause() },
            LinkError::Netns(NetnsError::Io { action: "open", path: "/x".into(), cause: cause() }),
        ];
        for error in errors {
            assert_eq!(error.to_string().matches("No space left").count(), 1, "{error}");
            assert!(std::error::Error::source(&error).is_none(), "{error}");
        }
    }

    #[test]
    fn missing_netns_maps_to_unknown_container() {
        let gone = LinkError::Netns(NetnsError::Missing { path: "/run/netns/x".into() });
        let error = CniError::from(gone);
        assert_eq!(error.code, Code(3));
        assert!(error.details.contains("/run/netns/x"), "{error}");
        let other = LinkError::NoSuchLink { name: "eth0".into() };
        assert_eq!(CniError::from(other).code, Code(102));
    }
}
