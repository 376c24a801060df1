// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// The maps and their layouts, which ../abi.rs mirrors. A daemon copies maps from its predecessor by
// name, so change the version suffix in the names whenever a layout or a meaning changes.

// An IPv6 address, or an IPv4 address in mapped form (::ffff:a.b.c.d).
struct address { __be32 word[4]; };

struct config {
    struct address underlay;
    __u32 underlay_index, vxlan_index, tap_index, vni;
    __u8 vtep[6];
    __be16 port;
    __u8 is_ipv6;
    __u8 may_bypass;  // Packets may skip the host's IP stack on the underlay interface.
    __u8 is_direct;   // Unencapsulated packets are accepted.
    __u8 is_routed;   // They may pass routers, which have the pod subnets from BGP.
};

// What the host's configuration allows.
struct limits {
    __u64 bypass_until;  // When sending returns to the host's IP stack, unless the daemon renews it.
    __u64 accept_until;  // The same for unencapsulated packets of peers, which need time to notice.
    __u32 bound_index;   // The VPN device that tunnel packets must leave through, or zero.
    __u32 pad;
};

enum kind {
    LOCAL = 1,  // An address of this node that only the switch can deliver to.
    POD,        // A local pod with a veth pair.
    PEER,       // A subnet of another node.
    NODE,       // The underlay address of another node.
};
enum flag {
    GATED = 1,        // Only cached flows may pass.
    VIA_DEVICE = 2,   // The vxlan device can send to the peer.
    OWN_HEADER = 4,   // The peer accepts a header written here, which has no UDP checksum.
    DIRECT = 8,       // The peer answers unencapsulated probes.
    OUTLIVES = 16,    // The peer forwards without its daemon. Only the daemon reads this flag.
};
// More flags. Release 0.1.1 ignores them when it copies the routes.
enum later_flag {
    VIA_BOUND = 32,   // Like VIA_DEVICE, while the host routes to the peer through the VPN device.
    DISTRUSTED = 64,  // The peer's unencapsulated probes get no answer.
    ANY_VTEP = 128,   // The peer does not run Weft, and may use this node's former MAC address.
};
struct prefix { __u32 bits; struct address address; };
struct route {
    struct address underlay;
    __u32 veth;
    __u8 mac[6];
    __u16 mtu;
    __u16 index;  // The switch's port or node index.
    __be16 port;
    __u8 kind, flags, pad[2];
};

struct tuple { struct address source, destination; __be16 ports[2]; __u32 protocol; };
struct flow { struct tuple to; __u32 slot; };
// `is_open` is cleared by a segment that opens or closes a connection, and by the daemon.
struct usage { __u64 packets, bytes, is_open, pad; };
struct traffic { __u64 packets, bytes; };
struct port_traffic { struct traffic received, delivered; };
struct notice { struct address address; __u32 statistic; };

enum statistic {
    FORWARDED, SENT_DIRECT,
    // Drops.
    NOT_MEMBER, WRONG_VNI, WRONG_VTEP, NOT_FOR_US, PORT_GONE, UNSENT,
    STATISTICS,
};

// What a notice in `answered_1` says about its address.
enum finding {
    DIRECT_UDP, DIRECT_TCP, TUNNEL,  // It has answered a probe of this form.
    UNSENDABLE,                      // The host has no suitable route for a probe to it.
    REJECTED,                        // An unencapsulated packet of this node's pods was dropped.
    DEVICE,                          // It has answered a probe through the vxlan device.
    DIRECT_STRAY,                    // It has answered a TCP segment that belongs to no connection.
};

#define MARK_WORDS (1 << 17)
#define MISS_COUNTS 4096
#define PEERS_MAX 8192
#define FLOWS_MAX 65536
struct misses { __u8 count[MISS_COUNTS]; };

struct map { __u32 type, key_size, value_size, max_entries, flags; };
#define MAP(name, type, key, value, entries, flags) \
    struct map name SECTION("maps") = { BPF_MAP_TYPE_##type, sizeof(key), sizeof(value), entries, flags }

MAP(config_1, ARRAY, __u32, struct config, 1, 0);
MAP(limits_1, ARRAY, __u32, struct limits, 1, 0);
MAP(routes_1, LPM_TRIE, struct prefix, struct route, 262144, BPF_F_NO_PREALLOC);
// The interface index of a pod's TAP by that of its veth, and the reverse.
MAP(partners_1, HASH, __u32, __u32, 2048, BPF_F_NO_PREALLOC);
MAP(flows_1, HASH, struct tuple, struct flow, FLOWS_MAX, BPF_F_NO_PREALLOC);
MAP(usage_1, ARRAY, __u32, struct usage, FLOWS_MAX, BPF_F_MMAPABLE);
// A filter of the connections that the switch translates: see ../marks.rs.
MAP(marks_1, ARRAY, __u32, __u64, MARK_WORDS, BPF_F_MMAPABLE);
// Nonzero for each peer that was sent a packet.
MAP(activity_1, ARRAY, __u32, __u64, PEERS_MAX, BPF_F_MMAPABLE);
MAP(misses_1, PERCPU_ARRAY, __u32, struct misses, 1, 0);
MAP(ports_1, PERCPU_ARRAY, __u32, struct port_traffic, 1024, 0);
MAP(statistics_1, PERCPU_ARRAY, __u32, struct traffic, STATISTICS, 0);
// Sets that the daemon empties: senders of rejected packets, and the results of probes.
MAP(rejected_1, HASH, struct notice, __u8, 64, 0);
MAP(answered_1, HASH, struct notice, __u8, 1024, 0);
// Tuples that are worth caching.
struct map requests_1 SECTION("maps") = { BPF_MAP_TYPE_RINGBUF, 0, 0, 1 << 18, 0 };
