//! What Weft configures in the kernel.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`host`] | `weft0`, routes, sysctls, nftables and iptables |
//! | `fast_path` | the eBPF programs that forward in the kernel, and their maps |
//! | [`sockets`] | the socket tables of a network namespace |

pub mod fast_path;
pub mod host;
pub mod sockets;
