//! The `[lease]` section.

use crate::node::check::{check_range, check_reserved};
use crate::node::field::{Default as Omitted, Field, Kind, Section};

pub(crate) const SCHEMA: Section = Section {
    name: "lease",
    doc: "The cluster's pod address ranges. Each node leases one subnet per IP family. This \
          section is reloaded while the daemon runs; see \
          [Change](operations.md#change-restart-remove).",
    fields: &[
        Field {
            name: "ranges",
            kind: Kind::List {
                form: "ranges like 10.244.0.0/16 or fd00:10:244::/56",
                check: check_range,
                count_min: 1,
                count_max: 16,
            },
            default: Omitted::Fixed,
            doc: "Ranges for pod addresses, of which at most one may be IPv6. A node leases one \
                  subnet per family. It also routes to other nodes' subnets in ranges that only \
                  those nodes have configured. The ranges must not overlap the underlay or any \
                  other network that pods need to reach. When all subnets are leased, a new node \
                  reports that it has none, and adding a pod on it fails.",
        },
        Field {
            name: "prefix_len_v4",
            kind: Kind::Whole { min: 8, max: 30, unit: "bits" },
            default: Omitted::Fixed,
            doc: "Prefix length of this node's IPv4 subnet. May differ between nodes. A change \
                  applies to the next claim. A /24 holds 253 pods, because the network and \
                  broadcast addresses are unused and the first address belongs to the node. When \
                  the subnet is full, adding a pod fails.",
        },
        Field {
            name: "prefix_len_v6",
            kind: Kind::Whole { min: 8, max: 126, unit: "bits" },
            default: Omitted::Fixed,
            doc: "Prefix length of this node's IPv6 subnet. May differ between nodes. Requires an \
                  IPv6 range.",
        },
        Field {
            name: "fixed",
            kind: Kind::List {
                form: "subnets like 10.244.7.0/24",
                check: check_range,
                count_min: 0,
                count_max: 2,
            },
            default: Omitted::Fixed,
            doc: "Static subnets for this node, at most one per family. Each must be inside \
                  `ranges` and may have any valid lease length. A node that dynamically claimed an \
                  overlapping subnet moves to another one; its existing pods keep their addresses. \
                  If two nodes have the same fixed subnet, the second gets none and reports the \
                  conflict.",
        },
        Field {
            name: "reserved",
            kind: Kind::List {
                form: "subnets like 10.244.0.0/24",
                check: check_reserved,
                count_min: 0,
                count_max: 16,
            },
            default: Omitted::Fixed,
            doc: "Subnets that nodes never claim automatically, for use with `fixed` or for other \
                  purposes. A reservation applies to the whole cluster as long as one live node \
                  configures it. Existing leases are kept.",
        },
        Field {
            name: "hold_s",
            kind: Kind::Whole { min: 0, max: 31_536_000, unit: "seconds" },
            default: Omitted::Fixed,
            doc: "How long the subnet of a dead or departed node stays reserved for it. If no \
                  other subnet is free, the one that has been vacant longest is reassigned after \
                  `reclaim.after_s`.",
        },
        Field {
            name: "claim_wait_ms",
            kind: Kind::Whole { min: 100, max: 600_000, unit: "milliseconds" },
            default: Omitted::Fixed,
            doc: "How long a node without a subnet tries to reach a seed before it claims a subnet \
                  alone. The wait is a quarter as long if all responding nodes have also just \
                  started. A lower value starts isolated nodes sooner. A higher value reduces the \
                  risk that two nodes claim the same subnet before they can reach each other.",
        },
        Field {
            name: "claim_confirm_ms",
            kind: Kind::Whole { min: 100, max: 60_000, unit: "milliseconds" },
            default: Omitted::Fixed,
            doc: "How long a claim must be uncontested before the subnet is used. Set it higher \
                  than the time gossip takes to reach every node.",
        },
    ],
};
