//! What a node knows.

pub mod applied;
pub mod flannel;
pub mod membership;
pub mod peer_capabilities;
pub mod sites;
