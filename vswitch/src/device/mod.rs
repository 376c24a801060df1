//! Port I/O: TAP devices, packet sockets and rate limits.

mod port_io;
pub mod shape;
pub mod tap;
pub mod veth;
