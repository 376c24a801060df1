//! The cluster model: Services, endpoints, pods and other objects from manifests or the Kubernetes
//! API.
//!
//! ```text
//!   manifests, API ── parse ──► Object ─┐
//!                                       ├─ Change ──► ClusterState::apply ──► Delta
//!   cluster map ── PodFact ─────────────┘                  │
//!                                                          ▼
//!                               ServiceView (addresses, ports, endpoints), PodView, indexes
//! ```
//!
//! This module performs no I/O and reads no clock. The same objects and [records](holding) produce
//! the same state in any order, so nodes agree on addresses.

mod address_pools;
mod address_range;
mod address_request;
mod balancer_ips;
mod egress;
mod endpoints;
mod fact;
pub mod gateway;
pub mod holding;
mod labels;
pub mod linked;
pub mod names;
mod namespaced;
mod object;
pub mod parse;
pub mod policy;
mod pool;
mod service_map;
mod state;

pub use self::address_pools::{Announce, PoolConfig, Pools};
pub use self::address_range::AddressRange;
pub use self::balancer_ips::{Grant, grant_load_balancers};
pub use self::egress::EgressAddress;
pub use self::endpoints::{Endpoint, EndpointPort, ServiceEndpoints};
pub use self::fact::{NodeFact, PodFact, PodView};
pub use self::labels::{LabelSelector, Labels, Operator, Requirement};
pub use self::linked::ServiceExport;
pub use self::object::*;
pub use self::service_map::{Authority, ServiceConfig, ServiceProblem, ServiceView, Used};
pub use self::state::{Change, ClusterState, DAEMON_STOPPED, Delta, KnownNode};

#[cfg(test)]
mod tests;
