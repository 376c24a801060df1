//! The packet pipeline and its stages. No I/O; the time is an argument.

pub mod autoconf;
pub mod cache;
pub mod connections;
pub mod dhcp;
pub mod domains;
pub mod explain;
pub mod fragment;
mod fragment_ipv6;
pub mod icmp_error;
pub mod metered;
mod metering;
pub mod nat;
pub mod neighbor;
mod policy;
mod reset;
mod service;
pub mod switch;
