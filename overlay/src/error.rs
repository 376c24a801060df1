//! Overlay errors.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::seal::FileError;

/// An operation of this crate failed.
///
/// Messages include their cause, so `source` returns `None`.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kernel's random number generator failed.
    #[error("cannot read random numbers from the kernel: {cause}")]
    Random {
        /// The underlying I/O error.
        cause: io::Error,
    },

    /// A state file could not be read.
    #[error("cannot read {}: {cause}", path.display())]
    ReadState {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        cause: io::Error,
    },

    /// A state file could not be written.
    #[error("cannot write {}: {cause}", path.display())]
    WriteState {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        cause: io::Error,
    },

    /// The node id file is corrupt.
    #[error(
        "{} does not hold a node id (32 hexadecimal digits): restore it from a backup, or remove it, \
         and this node joins as a new one with a new lease",
        path.display()
    )]
    CorruptNodeId {
        /// The file.
        path: PathBuf,
    },

    /// The gossip state file is corrupt.
    #[error(
        "{} is damaged ({why}): restore it from a backup, or remove it, and this node recovers its state \
         from the cluster",
        path.display()
    )]
    CorruptState {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },

    /// The keys of the network could not be read.
    #[error(transparent)]
    Keys(Box<FileError>),

    /// The gossip socket could not be opened.
    #[error("cannot listen for gossip on {address}: {cause}{}", bind_hint(cause))]
    BindGossip {
        /// The address and port.
        address: SocketAddr,
        /// The underlying I/O error.
        cause: io::Error,
    },

    /// No underlay address could be chosen.
    #[error(
        "cannot choose the underlay address: {why}; tried {tried}; set it in the configuration"
    )]
    NoUnderlay {
        /// Why no address qualified.
        why: String,
        /// A human-readable list of the candidates.
        tried: String,
    },

    /// The interfaces of the machine could not be read.
    #[error("cannot read the network interfaces: {cause}")]
    ReadInterfaces {
        /// The underlying I/O error.
        cause: io::Error,
    },
}

fn bind_hint(cause: &io::Error) -> &'static str {
    if cause.kind() != io::ErrorKind::AddrInUse {
        return "";
    }
    ". Another program uses the port (see `ss -lpun`); MetalLB and Docker Swarm also default to \
     7946. Set another `gossip_port` under [overlay] on all nodes"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_includes_cause_once() {
        let cause = || io::Error::from(io::ErrorKind::StorageFull);
        let errors = [
            Error::Random { cause: cause() },
            Error::ReadState { path: "/x".into(), cause: cause() },
            Error::WriteState { path: "/x".into(), cause: cause() },
            Error::BindGossip { address: ([192, 0, 2, 1], 7946).into(), cause: cause() },
            Error::ReadInterfaces { cause: cause() },
        ];
        for error in errors {
            assert_eq!(error.to_string().matches(&cause().to_string()).count(), 1, "{error}");
            assert!(std::error::Error::source(&error).is_none(), "{error}");
        }
    }
}
