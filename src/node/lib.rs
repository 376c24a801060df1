//! The node daemon, `weftd`.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`daemon`] | startup, supervision and shutdown |
//! | [`control`] | the control plane: attaches pods, gathers the plan's inputs and applies it |
//! | [`admin`] | the admin socket and metrics servers |
//! | [`kubernetes`] | node placement, object snapshots |
//! | [`networks`] | conflict checks between several networks on one node |
//! | [`reload`], [`uninstall`] | configuration reload; removal from a node |

pub mod admin;
pub mod calls;
mod check;
pub mod control;
pub mod daemon;
pub mod docker;
pub mod kubernetes;
pub mod networks;
mod peers;
pub mod reload;
mod renaming;
pub mod route_expiry;
mod sites;
pub mod uninstall;
