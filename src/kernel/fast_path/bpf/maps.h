// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// The maps and their layouts, which ../abi.rs and plan's route.rs mirror. A daemon takes maps from its predecessor by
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
    OUTLIVES = 16,    // The peer forwards without its daemon.
};
// More flags.
enum later_flag {
    VIA_BOUND = 32,   // Like VIA_DEVICE, while the host routes to the peer through the VPN device.
    DISTRUSTED = 64,  // The peer's unencapsulated probes get no answer.
    ANY_VTEP = 128,   // The peer does not run Weft, and may use this node's former MAC address.
};
// The flag of a local pod whose policies depend on its lookups, which only this node's DNS server records.
enum { OWN_DNS_ONLY = DISTRUSTED };
struct prefix { __u32 bits; struct address address; };
struct route {
    struct address underlay;  // For a local pod, that of the node that holds its egress address.
    __u32 veth;
    __u8 mac[6];
    __u16 mtu;
    __u16 index;  // The switch's port or node index.
    __be16 port;
    __u8 kind, flags, pad[2];
};

struct tuple { struct address source, destination; __be16 ports[2]; __u32 protocol; };
struct flow { struct tuple to; __u32 slot; };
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
MAP(marks_2, ARRAY, __u32, __u64, MARK_WORDS, BPF_F_MMAPABLE);
// Nonzero for each peer that was sent a packet.
MAP(activity_1, ARRAY, __u32, __u64, PEERS_MAX, BPF_F_MMAPABLE);
MAP(misses_1, PERCPU_ARRAY, __u32, struct misses, 1, 0);
MAP(ports_1, PERCPU_ARRAY, __u32, struct port_traffic, 1024, 0);
MAP(statistics_1, PERCPU_ARRAY, __u32, struct traffic, STATISTICS, 0);
// Sets that the daemon empties: senders of rejected packets, and the results of probes.
MAP(rejected_1, HASH, struct notice, __u8, 64, 0);
MAP(answered_1, HASH, struct notice, __u8, 1024, 0);
// Tuples that are worth caching, questions without a verdict, and wake-ups. Their lengths differ.
struct map requests_1 SECTION("maps") = { BPF_MAP_TYPE_RINGBUF, 0, 0, 1 << 18, 0 };

// More kinds of routes.
enum later_kind {
    HOST = 5,  // An address of this host that other nodes reach through the tunnel.
    OUTSIDE,   // Any other address that is reached through this host.
    RESERVED,  // An address that only the switch handles, apart from the frontends at it.
};
// The two padding bytes of a route.
#define traits(route) ((route)->pad[0])
#define client_class(route) ((route)->pad[1])
// Only the routes of other nodes have a port. In the others, it says that a capture is running.
#define is_observed(route) ((route)->port)
enum trait {
    KNOWN = 1,              // The published answers cover this address.
    OWN_NODE = 2,           // Policies always allow its connections to the local pods.
    IS_NODE = 4,            // It is a node's address outside the pod subnets.
    NEEDS_SNAT = 8,         // Other nodes do not accept it as a source.
    ABSENT = 16,            // Its node has no daemon.
    IS_DNS = 32,            // It is the cluster DNS address.
    OWN_NODE_PORTS = 64,    // It has this node's NodePorts.
    PEER_NODE_PORTS = 128,  // It has another node's NodePorts.
};

enum { DNS_PORT = 53 };
#define DNS_PEERS_MAX 8
struct host {
    struct route route;                       // `veth` is the host's interface, or zero if it is not used.
    struct address snat[2];                   // For IPv4 and IPv6.
    struct address dns_peers[DNS_PEERS_MAX];  // The nodes that answer while this one cannot.
    __be16 guarded_ports[3];                  // The UDP ports of nodes that pods must not reach.
    __be16 dns_port;                          // The port that the DNS server uses instead of 53.
    __u16 requires_encryption;
    __u16 is_encrypted;                       // Only the next daemon reads this.
    __u32 routes_version;                     // Advances after each update of the route map.
};

// Connection `n` has the usage slots 2n and 2n + 1, for the client's packets and the replies.
#define CONNECTIONS_MAX (FLOWS_MAX / 2)
enum state {
    LIVE = 1,
    BUSY = 2,  // A program is writing the slot.
    // These equal the switch's flags.
    REPLIED = 4, CONFIRMED = 8, CLIENT_FINISHED = 16, SERVER_FINISHED = 32, RESET = 64, REQUESTED = 256,
    PAUSED = 512,          // The switch decides whether the connection continues.
    BESIDE_TUNNEL = 1024,  // The client is another node's host, and is reached through this one.
    VIA_HOLDER = 2048,     // The client is a local pod whose egress address another node holds.
    ON_HOLDER = 4096,      // This node holds the client's egress address.
    RETIRED = 8192,        // The switch would not give a connection request this endpoint. Release 0.1.3 ignores it.
};
// The Service IDs of a connection without NAT, and of a direct one with another source port.
enum pseudo_service { PLAIN = 0, APART = 2 };
struct connection {
    __u64 state;  // The upper half counts the uses of the slot.
    struct tuple original, translated;
    __u64 service;
    __u32 last_packet;  // In ticks.
    __u32 owner;
};

// The programs use a kind of answer only while the daemon has applied its latest version.
struct versions { __u64 wanted, applied; };
#define OWNERS 4096
struct shared {
    __u64 alive_until;  // The daemon renews this every second.
    struct versions frontends, verdicts;
    __u64 dns_until;       // Until when other nodes may answer DNS queries.
    __u64 handover_until;  // Until when the daemon may be stopping, or may not know its peers.
    __u32 dns_peer;        // The index of the node that gets the queries.
    __u32 dns_asked;       // The tick of the first query since its last response, or zero.
    __u64 opened;                           // Counts the searches for a slot.
    __u64 changes;                          // Counts the updates of `changed`.
    __u64 changed[CONNECTIONS_MAX / 64];    // One bit per connection whose state the switch lacks.
    __u64 owned[OWNERS];                    // The number of slots by a hash of their client.
};

enum client { POD_CLIENT, NODE_CLIENT, OWN_ADDRESS_CLIENT, EXTERNAL_CLIENT, PEER_CLIENT, CLIENTS };
enum answer { ASK_SWITCH, NO_SERVICE, CLUSTER_POOL, LOCAL_POOL };
enum selection {
    BY_CONNECTION,
    // The switch decides by its own state, so these apply only while it is not ready.
    BY_CLIENT, APPROXIMATE,
};
// A NodePort has the unspecified address of its family, and one of the traits in `node_ports`.
struct frontend_key { struct address address; __be16 port; __u8 protocol, node_ports; };
// `id` is a hash of the endpoints, so a pool never changes. `places` is the length of its Maglev table.
struct pool { __u64 id; __u32 members, places; };
struct frontend { __u64 service; struct pool pools[2]; __u8 answers[CLIENTS], selection; __u16 has_ranges; };
struct source_key { __u32 bits; struct frontend_key frontend; struct address client; };
struct pool_key { __u64 id, index; };
struct endpoint { struct address address; __be16 port, pad; };
struct session_key { __u64 service, answer; struct address client; };
// A Maglev table is stored in chunks of its low bytes and, above 256 members, of its high bytes.
#define CHUNK_LEN 432
#define HIGH_BYTES 1024
struct chunk { __u8 bytes[CHUNK_LEN]; };

enum form {
    FROM_OUTSIDE = 1,
    TO_OUTSIDE = 2,  // `subject` is the client. Otherwise it is the endpoint.
    MASQUERADED = 4,
    TRANSLATED_FOR_PEER = 8,
    UNGUARDED = 16,  // `subject` is a pod of another node that accepts every client on every port.
};
// More forms.
enum later_form {
    FREE_CLIENT = 32,  // `subject` is a local pod that may connect to anything.
    FREE_SERVER = 64,  // `subject` is a local pod that anything may connect to.
};
// A connection as policies see it. An entry may cover a whole prefix of `peer`.
struct question { struct address subject; __be16 port; __u8 protocol, form; struct address peer; };
struct verdict_key { __u32 bits; struct question question; };

#define CLOSED_WORDS (1 << 16)

MAP(host_1, ARRAY, __u32, struct host, 1, 0);
MAP(shared_1, ARRAY, __u32, struct shared, 1, BPF_F_MMAPABLE);
MAP(connections_1, ARRAY, __u32, struct connection, CONNECTIONS_MAX, BPF_F_MMAPABLE);
// By a hash of its tuple, the time until which a direct connection may be in TIME-WAIT.
MAP(closed_1, ARRAY, __u32, __u64, CLOSED_WORDS, BPF_F_MMAPABLE);
MAP(frontends_1, HASH, struct frontend_key, struct frontend, 65536, BPF_F_NO_PREALLOC);
MAP(endpoints_1, HASH, struct pool_key, struct endpoint, 131072, BPF_F_NO_PREALLOC);
MAP(maglev_1, HASH, struct pool_key, struct chunk, 65536, BPF_F_NO_PREALLOC);
MAP(sources_1, LPM_TRIE, struct source_key, __u8, 65536, BPF_F_NO_PREALLOC);
// The switch's session affinity.
MAP(sessions_1, HASH, struct session_key, struct endpoint, 32768, BPF_F_NO_PREALLOC);
// The connections that policies allow.
MAP(verdicts_1, LPM_TRIE, struct verdict_key, __u8, 262144, BPF_F_NO_PREALLOC);
