// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// Access to the maps that all parts use.

INLINE void *element(void *array, __u32 index) { return bpf_map_lookup_elem(array, &index); }

INLINE struct route *find_route(const struct address *address) {
    struct prefix key = { 128, *address };
    return bpf_map_lookup_elem(&routes_1, &key);
}

// Like `find_route` for a packet in a buffer, but without walking the trie for a recent address. The
// result is valid until the next call for the same `end`.
INLINE const struct route *route_of(const struct packet *p, enum end end, const struct address *address) {
    struct buffer *buffer = (void *)p;
    __u32 hash = be32(address->word[1] ^ address->word[3]) * 0x9e3779b1;
    __u64 index = hash >> (32 - RECENT_BITS);
    OPAQUE(index);
    struct recent_route *recent = &buffer->routes[end][index % (1 << RECENT_BITS)];
    if (recent->version != buffer->routes_version || !is_same_address(&recent->key.address, address)) {
        recent->version = 0;
        recent->key.bits = 128;
        recent->key.address = *address;
        const struct route *route = bpf_map_lookup_elem(&routes_1, &recent->key);
        if (!route) return 0;
        recent->route = *route;
        recent->version = buffer->routes_version;
    }
    return &recent->route;
}

INLINE void add(struct traffic *traffic, __u32 packets, __u32 bytes) {
    traffic->packets += packets;
    traffic->bytes += bytes;
}

INLINE void count(enum statistic statistic, __u32 packets, __u32 bytes) {
    struct traffic *traffic = element(&statistics_1, statistic);
    if (traffic) add(traffic, packets, bytes);
}

INLINE int drop(skb_t *skb, enum statistic reason) {
    count(reason, skb->gso_segs ?: 1, skb->len);
    return TC_ACT_SHOT;
}

INLINE void notify(void *set, const struct address *address, __u32 what) {
    struct notice notice = { *address, what };
    __u8 present = 1;
    if (!bpf_map_lookup_elem(set, &notice)) bpf_map_update_elem(set, &notice, &present, BPF_ANY);
}

// Must equal `hash` in ../marks.rs.
INLINE __u64 hash_end(const struct address *a, __be16 port) {
    __u64 folded = be32(a->word[0] ^ a->word[1] ^ a->word[2] ^ a->word[3]);
    __u64 hash = (folded << 16 | be16(port)) * 0x9e3779b97f4a7c15;
    return hash ^ hash >> 29;
}

// The same for both directions of a connection.
INLINE __u32 hash_tuple(const struct tuple *t) {
    __u64 ends = hash_end(&t->source, t->ports[0]) + hash_end(&t->destination, t->ports[1]);
    return (ends + t->protocol) * 0x9e3779b97f4a7c15 >> 42;
}

INLINE int is_marked(__u32 hash) {
    __u64 *word = element(&marks_2, hash >> 5);
    return word && *word & 0x100000001ULL << (hash & 31);
}

INLINE int is_daemon_alive(const struct shared *s) { return bpf_ktime_get_coarse_ns() < s->alive_until; }

// Whether the daemon is running, and neither stopping nor starting.
INLINE int is_switch_ready(const struct shared *s) {
    __u64 now = bpf_ktime_get_coarse_ns();
    return s->handover_until <= now && now < s->alive_until;
}

INLINE int is_pod(const struct route *route) { return route->kind == POD || route->kind == PEER; }

INLINE int is_remote(const struct route *route) { return route->kind == PEER || route->kind == NODE; }

INLINE int is_via_host(const struct route *route) { return route->kind == HOST || route->kind == OUTSIDE; }

// The DNS address is reached through the host too, but other nodes may answer from it.
INLINE int is_external(const struct route *route) { return route->kind == OUTSIDE && !(traits(route) & IS_DNS); }

// Whether the address is in a pod subnet of this node.
INLINE int is_in_subnet(const struct route *route) {
    return route && (route->kind == POD || route->kind == LOCAL || (route->kind == HOST && !(traits(route) & IS_NODE)));
}
