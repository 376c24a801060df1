//! A deterministic, in-process cluster simulation for packet-level tests.
//!
//! ```text
//!        node 0                                                       node 1
//!  ┌──────────────────────────┐                             ┌──────────────────────────┐
//!  │ pod   pod   machine      │  hosts: smoltcp's TCP/IP    │ pod   pod   machine      │
//!  │  │     │      │ weft0    │                             │  │     │      │ weft0    │
//!  │ ┌▼─────▼──────▼────────┐ │                             │ ┌▼─────▼──────▼────────┐ │
//!  │ │ Switch with Tables   │ │  the daemon's own code:     │ │ Switch with Tables   │ │
//!  │ └┬──────────────────▲──┘ │  switch, compile,           │ └┬──────────────────▲──┘ │
//!  │ Encapsulator  Decapsulator  tunnel, gossip, ipam       │ Encapsulator  Decapsulator
//!  │  │  Gossip ─► map   │    │                             │  │  Gossip ─► map   │    │
//!  └──┼────▲─────────────┼────┘                             └──┼────▲─────────────┼────┘
//!     ▼    ▼ 7946        │ 4789                                ▼    ▼             │
//!  ═══ underlay: one wire for VXLAN and gossip. Loss, delay, reorder, duplication, ═══
//!  ═══ partition per pair of nodes, all by one seed; MTU; capture as pcap          ═══
//! ```
//!
//! Only the daemon's environment is simulated: time, the underlay and the pods' kernels. The
//! simulation never sleeps and needs no privileges. The same seed and calls produce a
//! byte-identical run (compare [`Cluster::trace`]), so every failure is reproducible.
//!
//! ```
//! use std::time::Duration;
//! # mod weft { pub use ::sim; }
//! use weft::sim::{Cluster, Faults, Family};
//!
//! // Two converged nodes, each with a subnet and one pod.
//! let mut cluster = Cluster::builder().nodes(2).pods_per_node(1).seed(42).build();
//! let [client, server] = [cluster.pods()[0], cluster.pods()[1]];
//! let address = cluster.address(server, Family::V4).ok_or("the server has no IPv4 address")?;
//!
//! // A transfer completes despite loss and delay.
//! cluster.set_faults(Faults { loss: 0.02, delay: Duration::from_millis(5), ..Faults::NONE });
//! let data = vec![7; 100_000];
//! let transfer = cluster.tcp(client, server, Family::V4, &data, Duration::from_secs(60));
//! assert!(transfer.received == data);
//!
//! // Within 15 seconds of a partition, the peer is declared dead and its grace period is over.
//! let nodes = cluster.nodes();
//! cluster.partition(&nodes[..1], &nodes[1..]);
//! cluster.run_for(Duration::from_secs(15));
//! assert_eq!(cluster.ping(client, address, Duration::from_secs(3)), None);
//! assert!(!cluster.host(client).take_icmp_errors().is_empty());
//!
//! // Every packet is accounted for; `Drop` would check it, too.
//! cluster.check();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | Task | API |
//! |---|---|
//! | add, crash, restart or remove nodes | [`Cluster::add_node`], [`Cluster::kill`], [`Cluster::start`], [`Cluster::leave`] |
//! | manage pods | [`Cluster::add_pod`], [`Cluster::remove_pod`]; [`Cluster::host`] is a pod's network stack |
//! | send traffic | [`Cluster::ping`], [`Cluster::udp`], [`Cluster::tcp`], or directly through [`Cluster::host`] |
//! | test Services, policies and DNS | [`Cluster::set_manifests`], [`Cluster::add_named_pod`], [`Cluster::resolve`], [`Cluster::connect`] |
//! | inject network faults | [`Cluster::set_faults`], [`Cluster::set_link`], [`Cluster::set_link_mtu`], [`Cluster::partition`] |
//! | inject arbitrary frames and datagrams | [`Cluster::inject_frame`], [`Cluster::inject_datagram`] |
//! | capture underlay traffic | [`Cluster::start_capture`], [`Cluster::take_capture`], [`pcap::write`] |
//! | observe frames delivered to a pod | [`vswitch::sim::Host::watch_arrivals`] |
//! | inspect node state and counters | [`Cluster::map`], [`Cluster::totals`], [`Cluster::take_offences`] |
//! | list events in order | [`Cluster::trace`] |
//!
//! Differences from a real node:
//!
//! - Nodes have the default settings for Services, policies and DNS. DNS has no upstream servers.
//! - Pods use smoltcp, which fragments only IPv4 and treats the node's whole subnet as on-link.
//! - Each node has one worker.
//! - Packets that pods send while their daemon is down are lost.

mod builder;
mod check;
mod cluster;
mod machine;
mod manifests;
mod objects;
pub mod pcap;
mod place;
mod trace;
mod traffic;
mod underlay;

pub use overlay::decap::RejectedDatagram;
pub use vswitch::sim::{Arrival, Faults, Host, IcmpError, TcpHandle, UdpHandle};

pub use self::builder::{ClusterBuilder, NodeOptions};
pub use self::cluster::Cluster;
pub use self::machine::PodError;
pub use self::manifests::ManifestError;
pub use self::place::{Family, Node, Place, Pod};
pub use self::trace::{Trace, TraceEvent};
pub use self::traffic::{Heard, Transfer};
pub use self::underlay::{Captured, UnderlayTotals};
