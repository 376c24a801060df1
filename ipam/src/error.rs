//! Address allocation errors.

use std::net::IpAddr;
use std::path::PathBuf;

use ipnetwork::IpNetwork;

use crate::pool::PrefixTooSmall;
use crate::record::{Attachment, Mac};
use crate::store::StoreError;
use crate::{ALLOCATIONS_MAX, document};

/// An IPAM error. The state is unchanged, except as documented for [`Store`](crate::store::Store).
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The prefix has no free address.
    #[error("no free address in {prefix}: {used} in use")]
    Exhausted {
        /// The prefix without a free address.
        prefix: IpNetwork,
        /// The number of addresses in use.
        used: usize,
    },
    /// The node has no lease yet.
    #[error("this node has no subnet yet, so it cannot allocate an address; try again later")]
    NoLease,
    /// The requested address is outside this node's subnet.
    #[error(
        "requested address {address} is not in this node's subnet ({leases}): request one in the \
         subnet, or run the pod on the node that owns the address"
    )]
    NotInLease {
        /// The address.
        address: IpAddr,
        /// The node's subnets.
        leases: String,
    },
    /// The requested address is in an excluded range.
    #[error("requested address {address} is in {excluded}, which is excluded under [ipam]")]
    Excluded {
        /// The address.
        address: IpAddr,
        /// The excluded range.
        excluded: IpNetwork,
    },
    /// The requested address is in use.
    #[error(
        "requested address {address} is held by {holder}: request another one, or release it first"
    )]
    Taken {
        /// The address.
        address: IpAddr,
        /// The current holder.
        holder: String,
    },
    /// The requested address is in its reuse delay.
    #[error(
        "requested address {address} was recently released by {holder}: it is free in {ready_in_s} s"
    )]
    Rests {
        /// The address.
        address: IpAddr,
        /// The previous holder.
        holder: Attachment,
        /// The remaining delay in seconds.
        ready_in_s: u64,
    },
    /// More than one address of a family was requested.
    #[error("cannot assign both {0} and {1}: an interface has one address of each family")]
    TwoOfAFamily(IpAddr, IpAddr),
    /// The attachment already has addresses that differ from the request.
    #[error("{attachment} holds {held} but now requests {wanted}: remove it first (DEL)")]
    Holds {
        /// The attachment.
        attachment: Attachment,
        /// The allocated addresses.
        held: String,
        /// The requested addresses.
        wanted: String,
    },
    /// The requested MAC address is in use.
    #[error("requested MAC address {mac} is held by {holder}: request another one")]
    MacTaken {
        /// The Ethernet address.
        mac: Mac,
        /// The current holder.
        holder: Attachment,
    },
    /// The limit on the number of allocations is reached.
    #[error("this node has reached the limit of {ALLOCATIONS_MAX} allocations")]
    TooMany,
    /// The lease cannot be used.
    #[error(transparent)]
    Lease(#[from] PrefixTooSmall),
    /// The file was written by another release.
    #[error(
        "{} has format {found}, and this release reads format {}: use the release that wrote it",
        path.display(), document::FORMAT
    )]
    Format {
        /// The file.
        path: PathBuf,
        /// The format found.
        found: u32,
    },
    /// The file cannot be read or written, or is inconsistent.
    #[error(transparent)]
    Store(#[from] StoreError),
}
