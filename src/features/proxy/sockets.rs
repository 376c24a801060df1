//! The listening sockets of Gateways, which come and go with the route table.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use crate::routing::port::Port;

/// Maximum number of open ports.
pub const PORTS_MAX: usize = 4096;

/// The non-blocking sockets of each open port.
pub(crate) type Sockets = BTreeMap<Port, Arc<[OwnedFd]>>;

/// A source of listening sockets. The proxy itself may lack the privilege to bind them.
pub trait Binder: Debug + Send {
    /// Returns the non-blocking sockets for a port.
    fn open(&mut self, port: Port) -> io::Result<Vec<OwnedFd>>;

    /// Gives up a port.
    fn close(&mut self, port: Port) -> io::Result<()>;
}

/// Makes `open` have the `wanted` ports. Returns those that cannot be opened, each with the cause.
pub(crate) fn update(
    open: &mut Sockets,
    wanted: &BTreeSet<Port>,
    binder: &mut dyn Binder,
) -> BTreeMap<Port, String> {
    for (port, _) in open.extract_if(.., |port, _| !wanted.contains(port)) {
        if let Err(error) = binder.close(port) {
            tracing::warn!("cannot close {port}: {error}");
        }
    }
    let mut ensure = |port: Port| {
        if open.contains_key(&port) {
            return Ok(());
        } else if open.len() == PORTS_MAX {
            return Err(format!("the limit of {PORTS_MAX} ports is reached"));
        }
        open.insert(port, binder.open(port).map_err(|error| error.to_string())?.into());
        Ok(())
    };
    wanted.iter().filter_map(|port| Some((*port, ensure(*port).err()?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct AnyPort;

    impl Binder for AnyPort {
        fn open(&mut self, _: Port) -> io::Result<Vec<OwnedFd>> {
            Ok(Vec::new())
        }

        fn close(&mut self, _: Port) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_port_beyond_the_limit_waits_until_another_closes() {
        let mut open = Sockets::new();
        for (wanted, refused) in [(2..=4097, None), (1..=4097, Some(1)), (1..=4096, None)] {
            let unavailable = update(&mut open, &wanted.map(Port::tcp).collect(), &mut AnyPort);
            assert!(unavailable.keys().map(|port| port.number).eq(refused));
            assert_eq!(open.len(), 4096);
        }
    }
}
