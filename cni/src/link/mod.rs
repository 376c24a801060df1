//! Interfaces, addresses and routes in the kernel.
//!
//! [`Netlink`] wraps one netlink socket. It stays bound to the namespace it was opened in and can
//! be used from any thread. The kernel handles requests synchronously, so calls block for only
//! microseconds. [`configure_pod`] and [`configure_host`] build on it to apply the desired
//! configuration of Weft's interfaces.

mod addresses;
mod aliases;
mod default_route;
mod error;
mod filters;
mod gateway_routes;
mod host;
mod links;
mod neighbors;
mod netlink;
mod pair;
mod pod;
mod range_rules;
mod reattach;
mod redirect;
mod route_lists;
mod routes;
mod rules;
mod source_rules;
mod sysctl;
mod vpn;

pub use addresses::Address;
pub use aliases::ADDED_MAX;
pub use error::LinkError;
pub use host::{
    HostInterface, Precedence, SingleRoutes, check_host, configure_host, set_single_routes,
    set_single_routes_as, unconfigure_host,
};
pub use links::Link;
pub use netlink::Netlink;
pub use pair::Pair;
pub use pod::{
    Difference, PodInterface, addresses_beside, check_pod, configure_pod, configure_pod_with,
};
pub use reattach::ExistingInterface;
pub use route_lists::RouteChange;
pub use routes::{Route, RouteScope};
pub use source_rules::LinkTraffic;
pub use sysctl::{
    Sysctl, effective_sysctl, enable_mtu_probing, is_host_off, keep_host_off, set_ipv6, set_sysctl,
};
pub use vpn::bypass_vpn;
