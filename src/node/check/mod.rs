//! `weft check`: tests with two temporary pods on each node. The nodes form a ring, and take four steps together:
//!
//! 1. **Attach** a client and a server.
//! 2. **Serve** a NodePort Service whose endpoint is the next node's server, and a policy that closes one port.
//! 3. **Probe** the following nodes.
//! 4. **Finish**, and report the node's problems.
//!
//! Their network namespaces and the objects exist only in the daemon's memory, so they end with it.

mod messages;
mod objects;
mod pod;
mod probes;
mod run;

pub(crate) use self::messages::{BUSY, Endpoint, Served, Step};
pub(crate) use self::objects::{NAMESPACE, Service, pod_object, policy_object};
pub(crate) use self::pod::TestPod;
pub(crate) use self::probes::{Lookup, Prober};
pub(crate) use self::run::Run;
