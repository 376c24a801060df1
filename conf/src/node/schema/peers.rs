//! The sections that name BGP routers and plain VXLAN endpoints.

use super::check::parses;
use super::{Default, Field, Kind, PATH, Section};
use crate::node::peers::{BgpRouter, Community, StaticPeer};

pub(super) const BGP: Section = Section {
    name: "bgp",
    doc: "[BGP announcements](bgp.md) of the node's pod subnets and LoadBalancer IPs.",
    fields: &[
        Field {
            name: "asn",
            kind: Kind::Whole { min: 1, max: 4_294_967_294, unit: "" },
            default: Default::Found("none"),
            doc: "This node's AS number. Required with `routers`.",
        },
        Field {
            name: "routers",
            kind: Kind::List {
                form: "routers like \"10.0.1.1 as 65001\" or \"10.0.1.1 as 65001 for 10.0.1.0/24\"",
                check: parses::<BgpRouter>,
                count_min: 0,
                count_max: 256,
            },
            default: Default::Fixed,
            doc: "The routers to connect to, on port 179 unless the address has one. `for RANGE`, \
                  `for node NAME` or `for LABEL=VALUE` [selects the nodes](bgp.md#choose-routers-and-addresses) \
                  that connect, so all racks can share one file. A final `from RANGE` selects the source \
                  address.",
        },
        Field {
            name: "password_file",
            kind: PATH,
            default: Default::Found("none"),
            doc: "File with the TCP MD5 password (RFC 2385) of all sessions, at most 80 bytes. It is \
                  read for each connection. No session starts while it is unreadable.",
        },
        Field {
            name: "ttl_security",
            kind: Kind::Switch,
            default: Default::Fixed,
            doc: "Accept only packets with a TTL of 255 (RFC 5082), which the routers must then send. \
                  Weft's own packets always have it.",
        },
        Field {
            name: "communities",
            kind: Kind::List {
                form: "communities like 65000:100, 65000:1:2, no-export or no-advertise",
                check: parses::<Community>,
                count_min: 0,
                count_max: 16,
            },
            default: Default::Fixed,
            doc: "Standard and large communities of every route.",
        },
        Field {
            name: "announce_pods",
            kind: Kind::Switch,
            default: Default::Fixed,
            doc: "Announce the node's pod subnets. With `false`, only LoadBalancer IPs are announced.",
        },
        Field {
            name: "hold_time_s",
            kind: Kind::Whole { min: 3, max: 65_535, unit: "seconds" },
            default: Default::Fixed,
            doc: "Routers withdraw the routes of a node that is silent for this long. A session \
                  uses the lower value of its two sides.",
        },
        Field {
            name: "restart_time_s",
            kind: Kind::Whole { min: 0, max: 4095, unit: "seconds" },
            default: Default::Fixed,
            doc: "How long routers keep the routes after weftd exits (graceful restart, RFC 4724). \
                  With 0, each restart withdraws them.",
        },
        Field {
            name: "kernel_table",
            kind: Kind::Whole { min: 1, max: 252, unit: "" },
            default: Default::Found("none"),
            doc: "Keep the same prefixes in this kernel routing table, for BIRD or FRR on the host \
                  to announce.",
        },
    ],
};

pub(super) const PEERS: Section = Section {
    name: "peers",
    doc: "[Static peers](static-peers.md): VXLAN endpoints that do not run Weft.",
    fields: &[Field {
        name: "vxlan",
        kind: Kind::List {
            form: "peers like \"10.244.9.0/24 via 192.168.10.9 mac 02:00:00:00:00:09\"",
            check: parses::<StaticPeer>,
            count_min: 0,
            count_max: 1024,
        },
        default: Default::Fixed,
        doc: "Each entry has a subnet, the endpoint's underlay address with an optional port, and \
              the MAC address of its vxlan device. Repeat an endpoint for more subnets. The subnets \
              must be inside `lease.ranges` and `lease.reserved`.",
    }],
};
