//! The network and IPAM driver for Docker.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`driver`] | the plugin protocol, on the admin socket |
//! | [`relay`] | a process that answers for the driver while the daemon is down |
//! | [`loopback`] | its proxy for published ports on `::1` |
//! | [`engine`] | queries to the Docker Engine |
//! | [`pools`] | the subnet that Docker shows for a network without one |
//! | [`sync`] | the names, aliases and health of running containers |
//! | [`restart`] | the containers that Docker could not restart after a boot |
//! | [`reuse`] | the confirmation that other nodes have forgotten an address's previous holder |
//! | [`sandbox`] | a container's network namespace, from when Docker has created it |
//! | [`fixed_addresses`] | the addresses that its servers can bind from the start |
//! | [`dns`] | the DNS server in that namespace |
//! | [`bridge_names`] | the names that it leaves to Docker |
//! | [`stand_in`] | the relay's DNS server, while the daemon is down |
//! | [`exchange`] | the sockets of both servers |

mod bridge_names;
mod dns;
pub(crate) mod driver;
mod engine;
mod exchange;
mod fixed_addresses;
mod loopback;
pub mod options;
mod pools;
pub mod relay;
pub(crate) mod restart;
mod reuse;
pub(crate) mod sandbox;
mod stand_in;
pub(crate) mod sync;
