//! The `[switch]` section.

use crate::node::field::{Default as Omitted, Field, Kind, Section};

pub(crate) const SCHEMA: Section = Section {
    name: "switch",
    doc: "Limits of the switch. The defaults suit a node of up to a thousand pods.",
    fields: &[
        Field {
            name: "workers",
            kind: Kind::Whole { min: 1, max: 64, unit: "threads" },
            default: Omitted::Found(
                "half of the CPUs that the cgroup's quota allows, from 2 to 8; 1 on a single CPU",
            ),
            doc: "Number of forwarding threads. Half of them, rounded down, share the tunnel's eight \
                  sockets, and the others share the pod ports. A single thread does both. More \
                  workers than CPUs reduces performance.",
        },
        Field {
            name: "ports_max",
            kind: Kind::Whole { min: 2, max: 65_535, unit: "ports" },
            default: Omitted::Fixed,
            doc: "Maximum number of local ports, including the host port. Each port uses a few \
                  hundred bytes of counters per worker. At the limit, adding a pod fails.",
        },
        Field {
            name: "buffers",
            kind: Kind::Whole { min: 128, max: 65_535, unit: "buffers" },
            default: Omitted::Fixed,
            doc: "Maximum number of 66 kB packet buffers per worker, used on demand. When all are \
                  in use, the worker stops reading and packets queue in the kernel.",
        },
        Field {
            name: "icmp_errors_per_s",
            kind: Kind::Whole { min: 1, max: 1_000_000, unit: "packets per second" },
            default: Omitted::Fixed,
            doc: "Rate limit for ICMP and ICMPv6 errors, per worker (RFC 1812 §4.3.2.8, RFC 4443 \
                  §2.4 f). Errors above the limit are not sent, but the drops are still counted.",
        },
        Field {
            name: "flows_max",
            kind: Kind::Whole { min: 1024, max: 4_194_304, unit: "flows" },
            default: Omitted::Fixed,
            doc: "Maximum number of tracked connections (conntrack entries). Connections to \
                  Services and those of pods with policies or an egress address are tracked. Each \
                  uses up to 330 bytes, committed on demand. At the limit, the client with the most flows loses one first; see \
                  [limits](limits.md#shared-resources). A rejected flow is counted as `flows_full`.",
        },
    ],
};
