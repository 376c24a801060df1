//! The sections that select how packets are forwarded.

use super::check::check_prefix;
use super::{Default, Field, Kind, Section};

pub(super) const FAST_PATH: Section = Section {
    name: "fast_path",
    doc: "The [kernel fast path](fast-path.md): eBPF programs that forward what the switch has decided.",
    fields: &[
        Field {
            name: "mode",
            kind: Kind::Choice(&["off", "auto", "required", "require"]),
            default: Default::Fixed,
            doc: "With `auto`, the switch forwards every packet where eBPF is unavailable, and `weft \
              status` gives the reason. With `required` or `require`, the daemon does not start there. The flag \
              `weftd --fast-path` overrides this field, and `weftd --default-fast-path` replaces its \
              default.",
        },
        Field {
            name: "bypass",
            kind: Kind::Choice(&["auto", "always", "never"]),
            default: Default::Fixed,
            doc: "Whether packets between nodes [skip the host's stack](fast-path.md#the-hosts-rules). With \
              `auto`, they do while no firewall rule, routing rule or tc filter could apply to them. With \
              `always`, such rules have no effect on them.",
        },
    ],
};

pub(super) const ROUTING: Section = Section {
    name: "routing",
    doc: "How pod traffic travels between nodes.",
    fields: &[
        Field {
            name: "direct",
            kind: Kind::Switch,
            default: Default::Fixed,
            doc: "Send pod traffic [without encapsulation](fast-path.md#direct-routing) to nodes on the \
              same subnet, or [on any subnet](bgp.md#pod-traffic-without-encapsulation) with BGP. Both \
              nodes need this setting and the fast path. VXLAN is used wherever probes of the direct \
              path fail.",
        },
        Field {
            name: "no_masquerade",
            kind: Kind::List {
                form: "ranges like 10.0.0.0/8",
                check: check_prefix,
                count_min: 0,
                count_max: 64,
            },
            default: Default::Fixed,
            doc: "External ranges that pods reach without SNAT. They need routes back to the pods, for \
              example from [BGP](bgp.md).",
        },
    ],
};

pub(super) const SEGMENTS: Section = Section {
    name: "segments",
    doc: "[L2 segments](vms.md#l2-segments): Ethernet broadcast domains across nodes.",
    fields: &[Field {
        name: "port",
        kind: Kind::Whole { min: 1, max: 65_535, unit: "" },
        default: Default::Fixed,
        doc: "UDP port of the segments' VXLAN traffic. It is open only while this node has a member \
              of a segment. Use the same port on all nodes.",
    }],
};

pub(super) const ENCRYPTION: Section = Section {
    name: "encryption",
    doc: "[Encryption](encryption.md) of the traffic between nodes with the WireGuard protocol.",
    fields: &[
        Field {
            name: "mode",
            kind: Kind::Choice(&["off", "prefer", "require", "required"]),
            default: Default::Fixed,
            doc: "`prefer` encrypts traffic to the nodes that support it and also accepts plaintext. \
              `require` or `required` neither sends nor accepts plaintext. Both lower the pod MTU by 32 bytes and \
              disable the fast path. In a running cluster, set `prefer` on all nodes before \
              `require` on any.",
        },
        Field {
            name: "external",
            kind: Kind::List {
                form: "ranges like 10.0.0.0/8",
                check: check_prefix,
                count_min: 0,
                count_max: 64,
            },
            default: Default::Fixed,
            doc: "Ranges that this node's pods reach as external hosts, without encryption, even if another \
              node has a [further address](encryption.md#the-addresses-of-nodes) in them.",
        },
    ],
};
