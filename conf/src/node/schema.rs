//! Schema of `weft.toml`: the description and accepted values of every field.
//!
//! Validation, `docs/configuration.md` and `conf/examples/full.toml` are all driven by this table.
//! Default values are defined only in [`crate::NodeConfig`] and are read from there.

mod check;
mod data_path;
mod peers;

use std::net::IpAddr;

use overlay::underlay::UnderlaySelector;

use self::check::{
    check_path, check_pool, check_prefix, check_range, check_reserved, check_service_range, parses,
};
use crate::node::dns::{DomainName, StaticRecord, Stub, Upstream};
use crate::node::{self, ApiServer, MetricsListen, NodeName, PortRange, Seed};

/// The minimal configuration, suggested when the file or a required field is missing.
pub const TWO_LINES: &str =
    "two lines are enough: network = \"prod\" and seeds = [\"192.168.10.11\"]";

/// A section of the configuration file.
#[derive(Debug)]
pub struct Section {
    /// The TOML table name, or empty for the top level.
    pub name: &'static str,
    /// Description for the reference page.
    pub doc: &'static str,
    /// The fields, in documentation order.
    pub fields: &'static [Field],
}

/// A field of a section.
#[derive(Debug)]
pub struct Field {
    /// The TOML key.
    pub name: &'static str,
    /// The accepted values.
    pub kind: Kind,
    /// The value used when the key is omitted.
    pub default: Default,
    /// Description for the reference page, including the behaviour at the limits.
    pub doc: &'static str,
}

/// The type and constraints of a field.
#[derive(Debug)]
pub enum Kind {
    /// A string that passes `check`.
    Text {
        /// Description of the accepted format.
        form: &'static str,
        /// Validates the value.
        check: Check,
    },
    /// An integer.
    Whole {
        /// Smallest value.
        min: u64,
        /// Largest value.
        max: u64,
        /// The unit; empty for a plain number.
        unit: &'static str,
    },
    /// `true` or `false`.
    Switch,
    /// One of a fixed set of strings.
    Choice(&'static [&'static str]),
    /// A list of strings that pass the check.
    List {
        /// Description of the accepted entries.
        form: &'static str,
        /// Validates one entry.
        check: Check,
        /// Minimum number of entries.
        count_min: usize,
        /// Maximum number of entries.
        count_max: usize,
    },
}

/// A validator that returns the reason a value is invalid.
pub type Check = fn(&str) -> Result<(), String>;

/// The source of a field's value when the key is omitted.
#[derive(Debug, PartialEq, Eq)]
pub enum Default {
    /// The key is required. Holds an example value in TOML syntax.
    Required(&'static str),
    /// The value in [`crate::NodeConfig::new`].
    Fixed,
    /// Determined at startup. Holds a description of the value.
    Found(&'static str),
}

/// All sections.
pub static SECTIONS: &[Section] = &[
    TOP,
    UNDERLAY,
    ADVERTISE,
    OVERLAY,
    LEASE,
    RECLAIM,
    IPAM,
    SWITCH,
    data_path::FAST_PATH,
    data_path::ROUTING,
    data_path::SEGMENTS,
    data_path::ENCRYPTION,
    peers::BGP,
    peers::PEERS,
    HOST,
    FIREWALL,
    LINK_LOCAL,
    OBJECTS,
    SERVICES,
    POLICY,
    DNS,
    DNS_RECURSION,
    NODE_PORTS,
    PATHS,
    METRICS,
    LOG,
];

const TOP: Section = Section {
    name: "",
    doc: "These fields go at the top of the file, before the first section.",
    fields: &[
        Field {
            name: "network",
            kind: Kind::Text {
                form: "1 to 63 lower-case letters, digits and -",
                check: node::check_network,
            },
            default: Default::Required("\"prod\""),
            doc: "Name of the network, which must be the same on all of its nodes. Gossip with a \
                  different name is dropped and counted, so two networks can share an underlay.",
        },
        Field {
            name: "seeds",
            kind: Kind::List {
                form: "host, host:port or [IPv6]:port",
                check: parses::<Seed>,
                count_min: 0,
                count_max: 64,
            },
            default: Default::Required("[\"192.168.10.11\"]"),
            doc: "Nodes to contact when joining the cluster. Two or three are enough. A node may \
                  list itself, so all nodes can share one list. The list may be empty only on the \
                  first node. The port defaults to `gossip_port`, and hostnames are resolved on \
                  every attempt. While no seed responds, the daemon keeps retrying and serves its \
                  local pods.",
        },
        Field {
            name: "name",
            kind: Kind::Text {
                form: "1 to 253 letters, digits, - _ and ., with a letter or digit at both ends",
                check: parses::<NodeName>,
            },
            default: Default::Found("the hostname"),
            doc: "Name of the node in command output, logs and metrics. It is separate from the \
                  node ID, which is generated once and stored in `paths.state`.",
        },
        Field {
            name: "secondary",
            kind: Kind::Switch,
            default: Default::Fixed,
            doc: "Run this network as a secondary, pod-only network; see [several \
                  networks](cni.md#several-networks). A secondary network has its own daemon, \
                  configuration file and `vni`. It has no host interface, so `[host]`, \
                  `[firewall]`, `[link_local]`, `[dns]`, `[dns_recursion]`, `[node_ports]`, `[bgp]` and `load_balancer_pool` \
                  are rejected. For a network named \
                  NAME, the defaults change: `state` is `/var/lib/weft-NAME`, `run` is \
                  `/run/weft-NAME`, `dir` is `/etc/weft/manifests-NAME`, `vxlan_port` is 20000 + 2 \
                  × (`vni` mod 5000), `gossip_port` is the next port, and `listen` is that port on \
                  127.0.0.1. Must be the same on all nodes.",
        },
    ],
};

const UNDERLAY: Section = Section {
    name: "underlay",
    doc: "The network that carries the tunnel between nodes.",
    fields: &[
        Field {
            name: "address",
            kind: Kind::Text {
                form: "\"auto\", an IP address, an interface name, or a range like 10.0.0.0/8",
                check: parses::<UnderlaySelector>,
            },
            default: Default::Fixed,
            doc: "Host address that other nodes send to. `auto` selects the source address of the \
                  host's route to the seeds. An interface or a range selects its first global \
                  address. After the node has joined a cluster, `auto` stays on the same \
                  interface, even across restarts; to move it, name the new interface here. If two \
                  nodes use the same address, both report an error.",
        },
        Field {
            name: "mtu",
            kind: Kind::Whole { min: 626, max: 65_535, unit: "bytes" },
            default: Default::Found("the MTU of the interface that holds the underlay address"),
            doc: "MTU of the underlay. The pod MTU is smaller by the VXLAN overhead: 50 bytes over \
                  IPv4, 70 bytes over IPv6, and 32 more with encryption. Set it if a link on the path has a smaller MTU than \
                  the node's interface. The minimum of 626 leaves pods the 576 bytes that IPv4 \
                  requires. With an IPv6 range, pods need 1280.",
        },
    ],
};

const ADVERTISE: Section = Section {
    name: "advertise",
    doc: "The address that other nodes use for this node.",
    fields: &[Field {
        name: "address",
        kind: Kind::Text {
            form: "an IP address",
            check: |text| crate::cluster::names::reachable_address(text).map(|_| ()),
        },
        default: Default::Found("the underlay address"),
        doc: "The public address of a node behind 1:1 NAT, like flannel's `public-ip`. Weft binds \
              to the underlay address and advertises this one, which must be of the same IP \
              family. The NAT must forward the gossip and VXLAN ports unchanged, and every other \
              node must see this address as the source of the node's packets.",
    }],
};

const OVERLAY: Section = Section {
    name: "overlay",
    doc: "Communication between nodes. Each node advertises its own ports, so they may differ \
          between nodes.",
    fields: &[
        Field {
            name: "vxlan_port",
            kind: Kind::Whole { min: 1, max: 65_535, unit: "" },
            default: Default::Fixed,
            doc: "UDP port of the VXLAN tunnel (RFC 7348). Linux vxlan devices default to 8472. If \
                  the port is in use, the daemon fails to start and suggests what to check. Pods \
                  cannot send to this port.",
        },
        Field {
            name: "vni",
            kind: Kind::Whole { min: 0, max: 16_777_215, unit: "" },
            default: Default::Fixed,
            doc: "24-bit VXLAN network identifier (RFC 7348 §5). Must be the same on all nodes. \
                  Packets with a different VNI are dropped and counted.",
        },
        Field {
            name: "gossip_port",
            kind: Kind::Whole { min: 1, max: 65_535, unit: "" },
            default: Default::Fixed,
            doc: "UDP port for gossip, which carries membership and the subnet map. Pods cannot \
                  send to this port.",
        },
        Field {
            name: "nodes_max",
            kind: Kind::Whole { min: 2, max: 65_000, unit: "nodes" },
            default: Default::Fixed,
            doc: "Maximum number of nodes to track, including dead ones. Each uses about 300 \
                  bytes. At the limit, additional nodes are rejected and counted.",
        },
        Field {
            name: "key_file",
            kind: PATH,
            default: Default::Fixed,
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
            default: Default::Fixed,
            doc: "Send gossip in plaintext, without a key. Anyone who can reach the gossip port \
                  can then join the cluster, advertise false subnets and read all gossip. The \
                  daemon warns about this in its log, `weft status` and metrics. Secure and \
                  insecure nodes cannot communicate.",
        },
        Field {
            name: "pods_max",
            kind: Kind::Whole { min: 1000, max: 10_000_000, unit: "pods" },
            default: Default::Fixed,
            doc: "Maximum number of pods to track across all nodes. Each uses about 1800 bytes. At \
                  the limit, the pods of additional nodes are rejected and counted.",
        },
        Field {
            name: "preset",
            kind: Kind::Choice(&["auto", "small", "medium", "large"]),
            default: Default::Fixed,
            doc: "Gossip timing for the cluster size: `small` for up to 256 nodes, `medium` for up \
                  to 1500, and `large` above that. `auto` selects by the number of live nodes. \
                  Larger presets probe more often and batch updates for longer. With `large`, a \
                  suspected node has 5 s instead of 3 s to refute the suspicion. May differ \
                  between nodes.",
        },
        Field {
            name: "idle_probes_per_s",
            kind: Kind::Whole { min: 1, max: 4000, unit: "probes per second" },
            default: Default::Fixed,
            doc: "Maximum rate of tunnel probes to nodes that no local pod is sending to. Each \
                  probe is MTU-sized. If the rate is at least the number of other nodes, a broken \
                  path or reduced path MTU is detected within 3 s. At lower rates, idle paths are \
                  probed in turn, and immediately when a pod starts sending.",
        },
    ],
};

const LEASE: Section = Section {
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
            default: Default::Fixed,
            doc: "Ranges for pod addresses, of which at most one may be IPv6. A node leases one \
                  subnet per family. It also routes to other nodes' subnets in ranges that only \
                  those nodes have configured. The ranges must not overlap the underlay or any \
                  other network that pods need to reach. When all subnets are leased, a new node \
                  reports that it has none, and adding a pod on it fails.",
        },
        Field {
            name: "prefix_len_v4",
            kind: Kind::Whole { min: 8, max: 30, unit: "bits" },
            default: Default::Fixed,
            doc: "Prefix length of this node's IPv4 subnet. May differ between nodes. A change \
                  applies to the next claim. A /24 holds 253 pods, because the network and \
                  broadcast addresses are unused and the first address belongs to the node. When \
                  the subnet is full, adding a pod fails.",
        },
        Field {
            name: "prefix_len_v6",
            kind: Kind::Whole { min: 8, max: 126, unit: "bits" },
            default: Default::Fixed,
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
            default: Default::Fixed,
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
            default: Default::Fixed,
            doc: "Subnets that nodes never claim automatically, for use with `fixed` or for other \
                  purposes. A reservation applies to the whole cluster as long as one live node \
                  configures it. Existing leases are kept.",
        },
        Field {
            name: "hold_s",
            kind: Kind::Whole { min: 0, max: 31_536_000, unit: "seconds" },
            default: Default::Fixed,
            doc: "How long the subnet of a dead or departed node stays reserved for it. If no \
                  other subnet is free, the one that has been vacant longest is reassigned after \
                  `reclaim.after_s`.",
        },
        Field {
            name: "claim_wait_ms",
            kind: Kind::Whole { min: 100, max: 600_000, unit: "milliseconds" },
            default: Default::Fixed,
            doc: "How long a node without a subnet tries to reach a seed before it claims a subnet \
                  alone. The wait is a quarter as long if all responding nodes have also just \
                  started. A lower value starts isolated nodes sooner. A higher value reduces the \
                  risk that two nodes claim the same subnet before they can reach each other.",
        },
        Field {
            name: "claim_confirm_ms",
            kind: Kind::Whole { min: 100, max: 60_000, unit: "milliseconds" },
            default: Default::Fixed,
            doc: "How long a claim must be uncontested before the subnet is used. Set it higher \
                  than the time gossip takes to reach every node.",
        },
    ],
};

const IPAM: Section = Section {
    name: "ipam",
    doc: "Allocation of pod IPs from the node's subnet. `weft ipam` shows allocations and \
          addresses waiting for reuse.",
    fields: &[
        Field {
            name: "reuse_delay_s",
            kind: Kind::Whole { min: 0, max: 86_400, unit: "seconds" },
            default: Default::Fixed,
            doc: "Delay before a released address is allocated to another pod, so that stale \
                  caches and connections can expire. The delay persists across restarts. If no \
                  other address is free, the one released longest ago is reused early and \
                  `weft_ipam_reuse_delay_shortened_total` is incremented. 0 disables the delay.",
        },
        Field {
            name: "exclude",
            kind: Kind::List {
                form: "ranges like 10.244.7.0/28, or 10.244.7.9/32 for one address",
                check: check_reserved,
                count_min: 0,
                count_max: 64,
            },
            default: Default::Fixed,
            doc: "Ranges that are never allocated, even if a pod requests an address in them. They \
                  may be outside the node's subnet, so all nodes can share one list. Existing \
                  allocations are kept.",
        },
        Field {
            name: "sticky",
            kind: Kind::Switch,
            default: Default::Fixed,
            doc: "Give a pod the addresses of the last pod on this node with the same namespace, \
                  name and interface, which suits StatefulSets. Other pods get these addresses \
                  only when no others are free, least recently used first. At most 4096 are \
                  remembered.",
        },
    ],
};

const SWITCH: Section = Section {
    name: "switch",
    doc: "Limits of the switch. The defaults suit a node of up to a thousand pods.",
    fields: &[
        Field {
            name: "workers",
            kind: Kind::Whole { min: 1, max: 64, unit: "threads" },
            default: Default::Found(
                "half of the CPUs that the cgroup's quota allows, from 2 to 8; 1 on a single CPU",
            ),
            doc: "Number of forwarding threads. Half of them, rounded down, share the tunnel's eight \
                  sockets, and the others share the pod ports. A single thread does both. More \
                  workers than CPUs reduces performance.",
        },
        Field {
            name: "ports_max",
            kind: Kind::Whole { min: 2, max: 65_535, unit: "ports" },
            default: Default::Fixed,
            doc: "Maximum number of local ports, including the host port. Each port uses a few \
                  hundred bytes of counters per worker. At the limit, adding a pod fails.",
        },
        Field {
            name: "buffers",
            kind: Kind::Whole { min: 128, max: 65_535, unit: "buffers" },
            default: Default::Fixed,
            doc: "Maximum number of 66 kB packet buffers per worker, used on demand. When all are \
                  in use, the worker stops reading and packets queue in the kernel.",
        },
        Field {
            name: "icmp_errors_per_s",
            kind: Kind::Whole { min: 1, max: 1_000_000, unit: "packets per second" },
            default: Default::Fixed,
            doc: "Rate limit for ICMP and ICMPv6 errors, per worker (RFC 1812 §4.3.2.8, RFC 4443 \
                  §2.4 f). Errors above the limit are not sent, but the drops are still counted.",
        },
        Field {
            name: "flows_max",
            kind: Kind::Whole { min: 1024, max: 4_194_304, unit: "flows" },
            default: Default::Fixed,
            doc: "Maximum number of tracked connections (conntrack entries). Connections to \
                  Services and those of pods with policies are tracked. Each uses up to 330 bytes, \
                  committed on demand. At the limit, the client with the most flows loses one first; see \
                  [limits](limits.md#shared-resources). A rejected flow is counted as `flows_full`.",
        },
    ],
};

const HOST: Section = Section {
    name: "host",
    doc: "The host's connection to the pod network.",
    fields: &[
        Field {
            name: "interface",
            kind: Kind::Text {
                form: "an interface name of 1 to 15 bytes, such as weft0",
                check: node::check_interface,
            },
            default: Default::Fixed,
            doc: "Name of the interface that connects the host to the switch. It is created at \
                  startup, has the first address of the node's subnet, and is removed by `weft \
                  uninstall`.",
        },
        Field {
            name: "masquerade",
            kind: Kind::Switch,
            default: Default::Fixed,
            doc: "Masquerade (SNAT) pod traffic that leaves the cluster to the node's address, \
                  using a dedicated nftables table. Requires `nft`; if it is missing, the daemon \
                  reports the problem and runs without masquerading. With `false`, the external \
                  network needs routes back to the pods.",
        },
    ],
};

const FIREWALL: Section = Section {
    name: "firewall",
    doc: "Interaction with the host's firewall.",
    fields: &[Field {
        name: "accept_rules",
        kind: Kind::Switch,
        default: Default::Fixed,
        doc: "Add accept rules for pod egress, NodePorts and cluster DNS to the iptables `FORWARD` and `INPUT` \
              chains when those drop by default, as with Docker and ufw. The rules carry a comment that starts with `weft:` and \
              are removed by `weft uninstall`. With `false`, Weft removes its rules, and `weft status` reports \
              the chains that block traffic.",
    }],
};

const LINK_LOCAL: Section = Section {
    name: "link_local",
    doc: "Traffic between pods and 169.254.0.0/16. Subject to network policies, pods can always \
          reach the link-local addresses of their own node and reply to its connections.",
    fields: &[Field {
        name: "forward",
        kind: Kind::Switch,
        default: Default::Fixed,
        doc: "Also forward this traffic beyond the node. On a cloud instance, this gives pods \
              access to the metadata service and the node's credentials, unless a network policy \
              denies it.",
    }],
};

const OBJECTS: Section = Section {
    name: "objects",
    doc: "The source of Services and related cluster objects. All nodes must see the same objects. \
          See [services.md](services.md) for the supported kinds.",
    fields: &[
        Field {
            name: "source",
            kind: Kind::Choice(&["manifests", "kubernetes"]),
            default: Default::Fixed,
            doc: "Read objects from the manifest files in `dir`, or from a Kubernetes API server \
                  (see [kubernetes.md](kubernetes.md)). With `kubernetes`, the control plane \
                  allocates Service addresses and ports, and endpoints come only from \
                  EndpointSlices. Must be the same on all nodes.",
        },
        Field {
            name: "dir",
            kind: PATH,
            default: Default::Fixed,
            doc: "Directory that is searched recursively for `.yaml`, `.yml` and `.json` \
                  manifests. Changes are applied within a second. An invalid or unsupported object \
                  is rejected and listed by `weft objects`, while the rest of its file is loaded. \
                  A rejected update leaves the previous version active. A missing directory is \
                  treated as empty. Ignored with `source = \"kubernetes\"`.",
        },
        Field {
            name: "kubeconfig",
            kind: PATH,
            default: Default::Found("the service account of the daemon's pod"),
            doc: "Kubeconfig with the API server address and this node's credentials, for `source \
                  = \"kubernetes\"`. The current context is used. The file is reloaded when the \
                  server rejects the credentials, so certificates can be renewed without a \
                  restart.",
        },
        Field {
            name: "api_servers",
            kind: Kind::List {
                form: "URLs like https://192.168.10.11:6443",
                check: parses::<ApiServer>,
                count_min: 0,
                count_max: 16,
            },
            default: Default::Fixed,
            doc: "API servers to use, in failover order. If empty, Weft uses the server from the \
                  kubeconfig or `KUBERNETES_SERVICE_HOST`. The latter is a ClusterIP, which is \
                  unreachable before the daemon has synced unless the node runs another Service \
                  proxy. Without such a proxy, list the real addresses here or set \
                  `kubelet_kubeconfig`.",
        },
        Field {
            name: "kubelet_kubeconfig",
            kind: PATH,
            default: Default::Found("not set"),
            doc: "The kubelet's kubeconfig. When `api_servers` is empty, Weft reads the API server \
                  address, and nothing else, from this file. Ignored while the file does not \
                  exist.",
        },
        Field {
            name: "pod_cidrs",
            kind: Kind::Choice(&["auto", "node", "claim"]),
            default: Default::Fixed,
            doc: "How node subnets are assigned with `source = \"kubernetes\"`. `node` treats the \
                  Node's `spec.podCIDRs` like `lease.fixed`; the node has no subnet until the \
                  controller manager sets that field. `claim` lets nodes claim subnets through \
                  gossip. `auto` selects `node` if any Node has a pod CIDR, and `claim` otherwise. \
                  A subnet that is in use is never changed.",
        },
    ],
};

const SERVICES: Section = Section {
    name: "services",
    doc: "Service address allocation and load balancing. These settings must be the same on all \
          nodes, because each node computes the allocations independently.",
    fields: &[
        Field {
            name: "ranges",
            kind: Kind::List {
                form: "ranges like 10.96.0.0/12 or fd00:10:96::/112",
                check: check_service_range,
                count_min: 1,
                count_max: 2,
            },
            default: Default::Fixed,
            doc: "ClusterIP ranges, at most one per IP family. The first range sets the default \
                  family for Services. The ranges must not overlap any network that pods need to \
                  reach. If the Kubernetes API server has ServiceCIDR objects, those take \
                  precedence.",
        },
        Field {
            name: "node_ports",
            kind: Kind::Text {
                form: "a range of ports like 30000-32767",
                check: parses::<PortRange>,
            },
            default: Default::Fixed,
            doc: "Port range for NodePort and LoadBalancer Services. Avoid the ephemeral port \
                  range (`net.ipv4.ip_local_port_range`) and ports that other programs on the \
                  nodes use.",
        },
        Field {
            name: "load_balancer_pool",
            kind: Kind::List {
                form: "ranges like 192.168.10.240/28",
                check: check_pool,
                count_min: 0,
                count_max: 16,
            },
            default: Default::Fixed,
            doc: "Ranges for LoadBalancer IPs. Every address in a range can be allocated and must \
                  be unused on the node network. Each IP is announced by one node on its underlay \
                  interface, and by all eligible nodes over BGP. Without a pool, a LoadBalancer Service has only the IPs listed in its \
                  status.",
        },
        Field {
            name: "balancing",
            kind: Kind::Choice(&["maglev", "random", "least-connections"]),
            default: Default::Fixed,
            doc: "Algorithm that selects the endpoint for a new connection. `maglev` uses \
                  consistent hashing: all nodes make the same choice, and endpoint changes remap \
                  few connections. `random` picks a random endpoint. `least-connections` picks two \
                  at random and uses the one with fewer connections through this node.",
        },
    ],
};

const POLICY: Section = Section {
    name: "policy",
    doc: "Network policy enforcement on this node. See [policy.md](policy.md).",
    fields: &[
        Field {
            name: "established",
            kind: Kind::Choice(&["recheck", "keep"]),
            default: Default::Fixed,
            doc: "How established connections are handled when policies change. `recheck` \
                  re-evaluates each connection on its next packet in either direction and blocks \
                  it if it is no longer allowed. `keep` lets an allowed connection continue until \
                  it ends.",
        },
        Field {
            name: "audit",
            kind: Kind::Switch,
            default: Default::Fixed,
            doc: "Audit mode: traffic that policies would deny is allowed, counted and reported as \
                  an event.",
        },
        Field {
            name: "audit_namespaces",
            kind: Kind::List {
                form: "namespace names",
                check: node::check_network,
                count_min: 0,
                count_max: 1000,
            },
            default: Default::Fixed,
            doc: "Enable audit mode only for the ingress and egress of pods in these namespaces.",
        },
    ],
};

const DNS: Section = Section {
    name: "dns",
    doc: "The node-local DNS server for pods. It answers cluster names from the cluster state and \
          forwards other queries to upstream resolvers. See [dns.md](dns.md).",
    fields: &[
        Field {
            name: "enabled",
            kind: Kind::Switch,
            default: Default::Fixed,
            doc: "Run the DNS server. Set to `false` if another server, such as CoreDNS behind \
                  kube-proxy, serves `addresses`.",
        },
        Field {
            name: "domain",
            kind: Kind::Text { form: "a domain like cluster.local", check: parses::<DomainName> },
            default: Default::Fixed,
            doc: "The cluster domain. Must be the same on all nodes and match the search path of \
                  pods.",
        },
        Field {
            name: "addresses",
            kind: Kind::List {
                form: "IP addresses",
                check: parses::<IpAddr>,
                count_min: 1,
                count_max: 2,
            },
            default: Default::Fixed,
            doc: "Addresses that pods send queries to, at most one per IP family. Each node \
                  answers on them locally. They must be outside the pod ranges. If the Service \
                  `kube-system/kube-dns` exists, the server uses its ClusterIPs.",
        },
        Field {
            name: "ttl_s",
            kind: Kind::Whole { min: 0, max: 3600, unit: "seconds" },
            default: Default::Fixed,
            doc: "TTL of cluster records and of negative responses for cluster names. The server \
                  does not cache these, so its responses always reflect the current state.",
        },
        Field {
            name: "pods",
            kind: Kind::Choice(&["disabled", "insecure", "verified"]),
            default: Default::Fixed,
            doc: "Which names of the form `10-244-1-7.NAMESPACE.pod.DOMAIN` resolve: none \
                  (`disabled`), any address in an existing namespace (`insecure`), or only \
                  addresses of existing pods (`verified`).",
        },
        Field {
            name: "autopath",
            kind: Kind::Switch,
            default: Default::Fixed,
            doc: "Prefetch the external names in the querying pod's search path concurrently. \
                  Responses are never altered.",
        },
        Field {
            name: "upstreams",
            kind: Kind::List {
                form: "addresses, with or without a port",
                check: parses::<Upstream>,
                count_min: 0,
                count_max: 15,
            },
            default: Default::Fixed,
            doc: "Upstream resolvers for all other names. Healthy resolvers are tried in this \
                  order. If empty, the resolvers in `resolv_conf` are used.",
        },
        Field {
            name: "resolv_conf",
            kind: PATH,
            default: Default::Fixed,
            doc: "File with the node's resolvers and search domains, reloaded when it changes. \
                  With systemd-resolved, `/run/systemd/resolve/resolv.conf` lists the real \
                  resolvers.",
        },
        Field {
            name: "stubs",
            kind: Kind::List {
                form: "ZONE=SERVER[,SERVER...]",
                check: parses::<Stub>,
                count_min: 0,
                count_max: 64,
            },
            default: Default::Fixed,
            doc: "Zones to forward to specific resolvers, such as `corp.example=10.0.0.53`. The \
                  longest matching zone is used.",
        },
        Field {
            name: "zones",
            kind: Kind::List {
                form: "domains",
                check: parses::<DomainName>,
                count_min: 0,
                count_max: 64,
            },
            default: Default::Fixed,
            doc: "Zones for which this server is authoritative. Names in them that are not in \
                  `records` get NXDOMAIN.",
        },
        Field {
            name: "records",
            kind: Kind::List {
                form: "NAME [TTL] TYPE DATA",
                check: parses::<StaticRecord>,
                count_min: 0,
                count_max: 10_000,
            },
            default: Default::Fixed,
            doc: "Static records in zone file syntax, such as `db.lab.example A 192.0.2.7`. The \
                  default TTL is 60 seconds. A first label of `*` is a wildcard for names that do \
                  not otherwise exist.",
        },
        Field {
            name: "cache_entries",
            kind: Kind::Whole { min: 0, max: 1_000_000, unit: "responses" },
            default: Default::Fixed,
            doc: "Maximum number of cached upstream responses. A response counts once for every \
                  started kilobyte, and uses at most 1.5 kB per count. The client with the most \
                  entries loses its least recently used one first. Cluster names are not cached.",
        },
        Field {
            name: "serve_stale_s",
            kind: Kind::Whole { min: 0, max: 86_400, unit: "seconds" },
            default: Default::Fixed,
            doc: "How long an expired response may be served while no upstream resolver responds \
                  (RFC 8767).",
        },
    ],
};

const RECLAIM: Section = Section {
    name: "reclaim",
    doc: "Reassignment of the subnets of absent nodes when no subnet is free.",
    fields: &[Field {
        name: "after_s",
        kind: Kind::Whole { min: 0, max: 31_536_000, unit: "seconds" },
        default: Default::Fixed,
        doc: "How long a node must have been absent before this node takes its subnet. The absent \
              node's pods lose their network if their addresses are allocated again, so choose \
              more than a reboot takes. `weft leases --reclaim NODE` skips the wait.",
    }],
};

const DNS_RECURSION: Section = Section {
    name: "dns_recursion",
    doc: "The clients that may resolve external names through the cluster DNS address. Pods and \
          nodes always may. Other clients get cluster names and static records, and REFUSED otherwise.",
    fields: &[Field {
        name: "clients",
        kind: Kind::List {
            form: "ranges like 192.168.10.0/24",
            check: check_prefix,
            count_min: 0,
            count_max: 64,
        },
        default: Default::Fixed,
        doc: "Further client ranges, such as a LAN or a container bridge on the node.",
    }],
};

const NODE_PORTS: Section = Section {
    name: "node_ports",
    doc: "The addresses on which the node serves NodePorts and host ports.",
    fields: &[Field {
        name: "addresses",
        kind: Kind::List {
            form: "ranges like 192.168.10.0/24",
            check: check_prefix,
            count_min: 0,
            count_max: 64,
        },
        default: Default::Fixed,
        doc: "Up to 256 of the host's addresses in these ranges serve them, besides its \
              [primary addresses](services.md#nodeports-and-host-routing). Use \
              `[\"0.0.0.0/0\", \"::/0\"]` for all.",
    }],
};

const PATHS: Section = Section {
    name: "paths",
    doc: "State and runtime directories. All paths must be absolute.",
    fields: &[
        Field {
            name: "state",
            kind: PATH,
            default: Default::Fixed,
            doc: "Directory for state that must survive a reboot: the node ID, subnet lease and \
                  pod IP allocations. It must be on the node's own disk. A copy on another machine \
                  [gets a new node ID](operations.md#cloned-machines).",
        },
        Field {
            name: "run",
            kind: PATH,
            default: Default::Fixed,
            doc: "Directory for the admin socket `weftd.sock` and the saved flow table, accessible \
                  only to root. A tmpfs is recommended.",
        },
    ],
};

const METRICS: Section = Section {
    name: "metrics",
    doc: "The metrics and health endpoints.",
    fields: &[Field {
        name: "listen",
        kind: Kind::Text { form: "address:port, or \"off\"", check: parses::<MetricsListen> },
        default: Default::Fixed,
        doc: "TCP address for `/metrics` (Prometheus), `/healthz` and `/readyz`. They are \
              read-only and unauthenticated.",
    }],
};

const LOG: Section = Section {
    name: "log",
    doc: "Logging. The daemon logs to standard error, which systemd sends to the journal.",
    fields: &[Field {
        name: "level",
        kind: Kind::Choice(&["error", "warn", "info", "debug", "trace"]),
        default: Default::Fixed,
        doc: "Minimum level to log. No level logs individual frames; use counters and packet \
              captures for those.",
    }],
};

const PATH: Kind = Kind::Text { form: "an absolute path", check: check_path };

impl Section {
    /// Looks up a section by name.
    pub fn find(name: &str) -> Option<&'static Self> {
        SECTIONS.iter().find(|section| section.name == name)
    }

    /// Looks up a field by name.
    pub fn field(&self, name: &str) -> Option<&'static Field> {
        self.fields.iter().find(|field| field.name == name)
    }

    /// Returns the dotted path of a field, as used in error messages and cross-field checks.
    pub fn path(&self, field: &str) -> String {
        if self.name.is_empty() { field.into() } else { format!("{}.{field}", self.name) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique() {
        let mut all: Vec<String> = SECTIONS
            .iter()
            .flat_map(|section| section.fields.iter().map(|field| section.path(field.name)))
            .chain(SECTIONS.iter().map(|section| section.name.into()))
            .collect();
        let count = all.len();
        all.sort();
        all.dedup();
        assert_eq!(all.len(), count);
    }
}
