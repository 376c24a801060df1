//! The check that the cluster's ranges hide nothing that the host needs.
//!
//! The daemon routes both ranges to `weft0`, in preference to the default route.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use conf::{NodeConfig, Seed};
use dns::upstream::ResolvConf;
use ipnetwork::IpNetwork;
use rustix::net::netdevice::name_to_index;

/// The host's resolvers, and those behind systemd-resolved's stub.
const RESOLV_CONFS: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// An address that the host has to keep reaching.
#[derive(Debug, Clone, Copy)]
struct Needed {
    address: IpAddr,
    /// What it is to the host.
    role: &'static str,
}

/// Fails if a range of `config` would cut the host off. `saved` is its configuration so far.
pub(super) fn check(config: &NodeConfig, saved: Option<&NodeConfig>) -> Result<()> {
    let mut needed = resolvers(config)?;
    let peers = kernel::sockets::peers().context("cannot list this host's connections")?;
    let role = "the other end of an open connection";
    needed.extend(peers.into_iter().map(|address| Needed { address, role }));

    // A host that is already a node talks to pods, and may use the cluster's DNS.
    if let Some(saved) = saved
        && name_to_index(UnixDatagram::unbound()?, &saved.host.interface).is_ok()
    {
        needed.retain(|needed| hiding_range(saved, needed.address).is_none());
    }

    let seeds = config.seeds.iter().filter_map(Seed::ip);
    let seeds = seeds.map(|address| Needed { address, role: "a node's address" });
    for Needed { address, role } in seeds.chain(needed) {
        if let Some((flag, range)) = hiding_range(config, address) {
            bail!(
                "{range} contains {address}, {role}, which this host would no longer reach; \
                 choose another {flag} for all hosts"
            );
        }
    }
    Ok(())
}

/// Returns the range that contains `address`, with the flag that sets it.
fn hiding_range(config: &NodeConfig, address: IpAddr) -> Option<(&'static str, IpNetwork)> {
    let pods = config.lease.ranges.iter().map(|range| ("--pod-range", *range));
    let services = config.services.ranges.iter().map(|range| ("--service-range", *range));
    pods.chain(services).find(|(_, range)| range.contains(address))
}

fn resolvers(config: &NodeConfig) -> Result<Vec<Needed>> {
    let mut servers = Vec::new();
    for path in RESOLV_CONFS.map(Path::new).into_iter().chain([config.dns.resolv_conf.as_path()]) {
        match fs::read(path) {
            Ok(bytes) => {
                servers.extend(ResolvConf::parse(&String::from_utf8_lossy(&bytes)).servers);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", path.display()));
            }
        }
    }

    let role = "a DNS resolver";
    Ok(servers.iter().map(|server| Needed { address: server.ip(), role }).collect())
}
