//! Interfaces, addresses and routes in the kernel.
//!
//! [`Netlink`] is one netlink socket. It belongs to the namespace in which it was opened and can then be
//! used from any thread; the kernel answers while the request is being sent, so its calls are plain
//! blocking ones, in the order of microseconds. [`configure_pod`] and [`configure_host`] say,
//! on top of it, what an interface of ours has to look like.

mod addresses;
mod error;
mod host;
mod links;
mod neighbors;
mod netlink;
mod pair;
mod pod;
mod reattach;
mod redirect;
mod routes;
mod rules;
mod sysctl;

pub use addresses::Address;
pub use error::LinkError;
pub use host::{
    HostInterface, SingleRoutes, check_host, configure_host, set_single_routes, unconfigure_host,
};
pub use links::Link;
pub use netlink::Netlink;
pub use pair::Pair;
pub use pod::{Difference, PodInterface, addresses_beside, check_pod, configure_pod};
pub use reattach::ExistingInterface;
pub use routes::{Route, RouteScope};
pub use sysctl::{Sysctl, is_host_off, keep_host_off, set_ipv6, set_sysctl};
