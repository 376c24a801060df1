//! Cluster keys and authenticated encryption of gossip.
//!
//! [`key`] defines the keys and a node's key ring, and [`file`](mod@file) reads and edits the key file.
//! [`cipher`] encrypts and decrypts datagrams. [`window`] and [`cookie`] provide replay protection. The
//! session handshake is in `gossip/session.rs`.

pub(crate) mod cipher;
pub(crate) mod cookie;
pub mod file;
pub mod key;
pub(crate) mod window;

pub use self::cookie::Secrets;
pub use self::file::{FileError, KeyFile, KeyLine};
pub use self::key::{ClusterKey, KEYS_MAX, KeyId, KeyRing};
