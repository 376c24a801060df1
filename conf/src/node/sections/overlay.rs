//! The `[overlay]` section.

use crate::node::field::{Default as Omitted, Field, Kind, PATH, Section};

pub(crate) const SCHEMA: Section = Section {
    name: "overlay",
    doc: "Communication between nodes. Each node advertises its own ports, so they may differ \
          between nodes.",
    fields: &[
        Field {
            name: "vxlan_port",
            kind: Kind::Whole { min: 1, max: 65_535, unit: "" },
            default: Omitted::Fixed,
            doc: "UDP port of the VXLAN tunnel (RFC 7348). Linux vxlan devices default to 8472. If \
                  the port is in use, the daemon fails to start and suggests what to check. Pods \
                  cannot send to this port.",
        },
        Field {
            name: "vni",
            kind: Kind::Whole { min: 0, max: 16_777_215, unit: "" },
            default: Omitted::Fixed,
            doc: "24-bit VXLAN network identifier (RFC 7348 §5). Must be the same on all nodes. \
                  Packets with a different VNI are dropped and counted.",
        },
        Field {
            name: "gossip_port",
            kind: Kind::Whole { min: 1, max: 65_535, unit: "" },
            default: Omitted::Fixed,
            doc: "UDP port for gossip, which carries membership and the subnet map. Pods cannot \
                  send to this port.",
        },
        Field {
            name: "nodes_max",
            kind: Kind::Whole { min: 2, max: 65_000, unit: "nodes" },
            default: Omitted::Fixed,
            doc: "Maximum number of nodes to track, including dead ones. Each uses about 300 \
                  bytes. At the limit, additional nodes are rejected and counted.",
        },
        Field {
            name: "key_file",
            kind: PATH,
            default: Omitted::Fixed,
            doc: "File with the keys that encrypt and authenticate gossip. All nodes need the same \
                  keys. Create and rotate them with `weft key`; the daemon reloads the file \
                  without a restart. The file must be readable only by its owner (mode 0600). The \
                  daemon does not start without it unless `insecure` is set. The path may also be \
                  a directory where a Kubernetes Secret is mounted. Weft then reads `keys` in that \
                  directory or, until that file exists, derives the key from the service account \
                  `token`.",
        },
        Field {
            name: "insecure",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Send gossip in plaintext, without a key. Anyone who can reach the gossip port \
                  can then join the cluster, advertise false subnets and read all gossip. The \
                  daemon warns about this in its log, `weft status` and metrics. Secure and \
                  insecure nodes cannot communicate.",
        },
        Field {
            name: "pods_max",
            kind: Kind::Whole { min: 1000, max: 10_000_000, unit: "pods" },
            default: Omitted::Fixed,
            doc: "Maximum number of pods to track across all nodes. Each uses about 1800 bytes. At \
                  the limit, the pods of additional nodes are rejected and counted.",
        },
        Field {
            name: "preset",
            kind: Kind::Choice(&["auto", "small", "medium", "large"]),
            default: Omitted::Fixed,
            doc: "Gossip timing for the cluster size: `small` for up to 256 nodes, `medium` for up \
                  to 1500, and `large` above that. `auto` selects by the number of live nodes. \
                  Larger presets probe more often and batch updates for longer. With `large`, a \
                  suspected node has 5 s instead of 3 s to refute the suspicion. May differ \
                  between nodes.",
        },
        Field {
            name: "idle_probes_per_s",
            kind: Kind::Whole { min: 1, max: 4000, unit: "probes per second" },
            default: Omitted::Fixed,
            doc: "Maximum rate of tunnel probes to nodes that no local pod is sending to. Each \
                  probe is MTU-sized. If the rate is at least the number of other nodes, a broken \
                  path or reduced path MTU is detected within 3 s. At lower rates, idle paths are \
                  probed in turn, and immediately when a pod starts sending.",
        },
    ],
};
