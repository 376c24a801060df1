//! The CNI front end: the protocol, the plugin and pod interface setup.
//!
//! The path of a call:
//!
//! 1. the runtime executes `weft-cni`; [`plugin`] reads [`args`] from the environment and [`config`]
//!    from standard input
//! 2. [`handler::interpret`] parses and validates the request
//! 3. [`rpc`] sends it to the daemon, which validates it again and executes it with [`netns`] and
//!    [`link`] (if the daemon is down, a DEL is recorded in the [`journal`])
//! 4. [`handler::add_result`] builds the [`result`] in the version that the runtime requested;
//!    failures are returned as an [`error::CniError`]

pub mod args;
pub mod config;
mod delegate;
pub mod error;
pub mod handler;
pub mod journal;
pub mod link;
pub mod netns;
pub mod plugin;
pub mod result;
pub mod rpc;
pub mod runtime_config;
