//! The packet pipeline and its stages. No I/O; the time is an argument.

pub mod autoconf;
pub mod cache;
pub mod connections;
#[doc(hidden)]
pub mod dhcp;
pub mod domains;
pub mod explain;
#[doc(hidden)]
pub mod fragment;
mod fragment_ipv6;
pub mod icmp_error;
pub mod metered;
mod metering;
pub mod nat;
#[doc(hidden)]
pub mod neighbor;
mod policy;
mod reset;
mod service;
pub mod switch;
