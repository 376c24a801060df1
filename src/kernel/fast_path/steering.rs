//! Delivery of encrypted tunnels' datagrams to the daemon, while the vxlan device has the tunnel's port.
//!
//! A socket lookup program (`bpf/steering.c`) chooses the daemon's sockets for the listed peers. It runs
//! after the host's firewall, so all tunnels use the same port on the wire and in its rules. Unlike the
//! tc programs it ends with the daemon, and it is attached only while a tunnel is encrypted.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::BorrowedFd;

use anyhow::{Context as _, Result, ensure};
use aya::maps::{HashMap, MapData, SockMap};
use aya::programs::SkLookup;
use aya::programs::sk_lookup::SkLookupLinkId;
use aya::{Ebpf, EbpfLoader};

use super::abi;

const PROGRAM: &str = "weft_steer";

/// `SOCKETS` in the program.
const SOCKETS: usize = 8;

/// `struct tunnel` in the program.
type Key = [u8; 36];

pub(super) struct Steering {
    object: Ebpf,
    sockets: SockMap<MapData>,
    tunnels: HashMap<MapData, Key, u8>,
    /// The contents of `tunnels`.
    listed: BTreeSet<Key>,
    link: Option<SkLookupLinkId>,
}

impl fmt::Debug for Steering {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Steering").field("tunnels", &self.listed.len()).finish_non_exhaustive()
    }
}

impl Steering {
    /// Loads the program without attaching it.
    pub(super) fn load() -> Result<Self> {
        let mut object =
            EbpfLoader::new().btf(None).load(aya::include_bytes_aligned!("bpf/steering.o"))?;
        program(&mut object)?.load().context(PROGRAM)?;

        let mut take = |name: &'static str| object.take_map(name).context(name);
        let sockets = take("sockets")?.try_into()?;
        let tunnels = take("tunnels")?.try_into()?;
        Ok(Self { object, sockets, tunnels, listed: BTreeSet::new(), link: None })
    }

    /// Sets the sockets that receive the datagrams. The kernel forgets a socket when it is closed.
    pub(super) fn set_sockets(&mut self, sockets: &[BorrowedFd<'_>]) -> Result<()> {
        ensure!(sockets.len() == SOCKETS, "{PROGRAM} needs {SOCKETS} sockets");
        for (index, socket) in (0..).zip(sockets) {
            self.sockets.set(index, socket, 0).context("cannot register the tunnel's sockets")?;
        }
        Ok(())
    }

    /// Steers the datagrams that `peers` send to `local`, and no others. The next call retries a failure.
    pub(super) fn set_peers(
        &mut self,
        local: SocketAddr,
        peers: impl Iterator<Item = IpAddr>,
    ) -> Result<()> {
        let wanted = BTreeSet::from_iter(peers.map(|peer| key(peer, local)));
        for stale in &self.listed - &wanted {
            self.tunnels.remove(&stale)?;
            self.listed.remove(&stale);
        }
        for missing in &wanted - &self.listed {
            self.tunnels.insert(missing, 1, 0)?;
            self.listed.insert(missing);
        }

        if wanted.is_empty() {
            if let Some(link) = self.link.take() {
                program(&mut self.object)?.detach(link)?;
            }
        } else if self.link.is_none() {
            let namespace = File::open("/proc/thread-self/ns/net")?;
            self.link = Some(program(&mut self.object)?.attach(namespace)?);
        }
        Ok(())
    }
}

fn program(object: &mut Ebpf) -> Result<&mut SkLookup> {
    Ok(object.program_mut(PROGRAM).context(PROGRAM)?.try_into()?)
}

fn key(remote: IpAddr, local: SocketAddr) -> Key {
    let mut key = [0; 36];
    key[..16].copy_from_slice(&abi::address(remote));
    key[16..32].copy_from_slice(&abi::address(local.ip()));
    key[32..].copy_from_slice(&u32::from(local.port()).to_ne_bytes());
    key
}
