//! Conflicts between CNI runtimes, and between their pods and the host's programs.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use ipam::{Allocation, HostPort, Ipam};

use super::published;

/// Maximum number of host ports that are checked.
const PORTS_MAX: usize = 512;

/// The length of a UUID as text.
const UUID_LEN: usize = 36;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Runtime {
    Containerd,
    CriO,
    Podman,
}

impl Runtime {
    fn name(self) -> &'static str {
        match self {
            Self::Containerd => "containerd",
            Self::CriO => "CRI-O",
            Self::Podman => "podman",
        }
    }

    /// CNI does not name the caller, but each runtime puts its own prefix before a namespace's UUID.
    fn of(netns: &Path) -> Option<Self> {
        let name = netns.file_name()?.to_str()?;
        let (prefix, uuid) = name.split_at_checked(name.len().checked_sub(UUID_LEN)?)?;
        match prefix {
            _ if uuid.matches('-').count() != 4 => None,
            "cni-" => Some(Self::Containerd),
            "" => Some(Self::CriO),
            "netns-" => Some(Self::Podman),
            _ => None,
        }
    }
}

/// A pod with the CNI network name that its runtime has used.
#[derive(Debug, Clone, Copy)]
struct Caller<'a> {
    network: &'a str,
    runtime: Runtime,
}

impl<'a> Caller<'a> {
    fn of(held: &'a Allocation) -> Option<Self> {
        let runtime = Runtime::of(&held.record.port.netns()?.path)?;
        Some(Self { network: &held.record.network, runtime })
    }
}

/// Describes the first conflict. Host ports without an address are checked at the `underlay` address.
pub(super) fn problem(ipam: &Ipam, underlay: Option<IpAddr>) -> Option<String> {
    // The other runtimes hold a pod's ports themselves, and fail if one is in use.
    let of_containerd = ipam.iter().filter(|held| {
        Caller::of(held).is_some_and(|caller| caller.runtime == Runtime::Containerd)
    });
    let ports = of_containerd.flat_map(|held| &held.record.extras.host_ports);

    shared_name(ipam.iter().filter_map(Caller::of)).or_else(|| hidden_program(ports, underlay?))
}

fn shared_name<'a>(mut callers: impl Iterator<Item = Caller<'a>>) -> Option<String> {
    let mut seen = BTreeMap::new();
    callers.find_map(|Caller { network, runtime }| {
        let first = *seen.entry(network).or_insert(runtime);
        (first != runtime).then(|| {
            format!(
                "{} and {} both use the CNI network name {network}, so GC by one would \
                 release the other's pods. Give one its own with `weft cni install --name`",
                first.name(),
                runtime.name()
            )
        })
    })
}

fn hidden_program<'a>(
    ports: impl Iterator<Item = &'a HostPort>,
    underlay: IpAddr,
) -> Option<String> {
    ports.take(PORTS_MAX).find_map(|port| {
        let host_ip = port.host_ip.filter(|ip| !ip.is_unspecified());
        let address = SocketAddr::new(host_ip.unwrap_or(underlay), port.host_port);
        let error = published::bind(port.protocol, address).err()?;
        (error.kind() == ErrorKind::AddrInUse).then(|| {
            format!("a pod's host port hides the program that listens on {address}. Change one of the two ports")
        })
    })
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[test]
    fn two_runtimes_with_one_network_name_are_reported() {
        let caller = |network, prefix: &str| {
            let path = format!("/run/netns/{prefix}5f0c1d1e-8a54-4c0b-9a0e-3f2f6f1b7c11");
            Caller { network, runtime: Runtime::of(path.as_ref()).unwrap() }
        };
        let apart = [caller("weft", "cni-"), caller("weft", "cni-"), caller("podman", "netns-")];
        assert_eq!(shared_name(apart.into_iter()), None);

        let shared = [caller("weft", "cni-"), caller("weft", "netns-")];
        assert!(shared_name(shared.into_iter()).unwrap().starts_with("containerd and podman"));
        assert_eq!(Runtime::of("/proc/1/ns/net".as_ref()), None);
    }

    #[test]
    fn a_host_port_over_a_listening_program_is_reported() {
        let program = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = program.local_addr().unwrap();
        let port =
            HostPort { protocol: 6, host_port: address.port(), container_port: 80, host_ip: None };

        assert!(hidden_program([port].iter(), address.ip()).is_some());
        assert_eq!(hidden_program([port].iter(), [127, 0, 0, 2].into()), None);
    }
}
