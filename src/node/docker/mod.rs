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
//!
//! # Limits
//!
//! - Docker may give a Weft network's `subnet` to a new bridge while no member runs. `weft status` reports the
//!   overlap.
//! - For a network without a `subnet`, `docker network inspect` shows the pod range. Docker before 27 rejects a
//!   range that the host routes, so it shows the dummy `192.0.0.8/32`, or `0.0.0.0/0` if a route covers that too,
//!   as OpenVPN's does.
//! - Docker 20.10 reports an invalid gateway for `enable_ipv6` without an IPv6 `subnet`, so `docker compose down`
//!   fails. Declare one, as a bridge requires there.
//! - With Docker before version 28, a container's first query can miss Weft's names on an overloaded host, and the
//!   process can start before it has its default route among several networks, the block on IPv6, or an
//!   `/etc/hosts` without its IPv6 address.
//! - Those versions, and all versions after a boot, can start the process before its interface has its address in a
//!   `subnet`. A fixed address is on `lo` meanwhile, so servers can bind it. `hostname -i` then gives the pod
//!   address, as it does if Docker's `data-root` is in a home directory.
//! - While the daemon is down, Weft's names come from other nodes. If no node answers, if the container is less
//!   than a second old, or if a bridge or `links` may have the same names, the container resolves nothing for 10 s,
//!   so that a restart gives no wrong answer. It then resolves only Docker's names and external ones. A container
//!   whose policies restrict its names resolves only those that another node answers.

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
