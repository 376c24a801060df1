// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// Parsing and rewriting of frames. Headers are copied out and written back.

enum { FIN = 1, SYN = 2, RST = 4, ACK = 16 };
enum { FRAME_MIN = 60, DONT_FRAGMENT = 0x4000, FRAGMENT_BITS = 0x3fff };

enum shape { WHOLE, FIRST_FRAGMENT, LATER_FRAGMENT, ICMP_ERROR };

struct __attribute__((aligned(8))) packet {
    __u16 pad;  // Aligns the IP header.
    struct ethhdr eth;
    union { struct iphdr v4; struct ipv6hdr v6; };
    struct tuple tuple;
    __u32 ip_len;
    __u32 longest;  // The IP length of the longest segment.
    __u32 packets;
    __u8 is_ipv6, traffic_class, has_ports, tcp_flags, is_bare_ack, shape;
    __u16 payload_len;     // After the transport header. A first fragment stands for its datagram.
    union {
        __be16 echo_ports[2];  // The identifier of an echo, as the port of its requester.
        __u32 fragment_id;
        __u32 is_too_big;  // An ICMP error reports an MTU.
    };
};

// The result of a route lookup, which holds while the route map has that version.
struct recent_route { __u64 version; struct prefix key; struct route route; };
enum { RECENT_BITS = 6 };
// A packet needs the routes of both ends at once, so each end has its own entries.
enum end { SOURCE, DESTINATION };

// The stack has no room for a packet beside a new connection, so each CPU has buffers. It needs more
// than one only on real-time kernels, where programs preempt each other.
#define BUFFERS 4
struct buffer {
    struct packet packet;
    struct connection new;
    __u64 is_taken;
    __u64 routes_version;  // Never zero, which is the version of an unused entry.
    struct recent_route routes[2][1 << RECENT_BITS];
};
MAP(buffers_1, PERCPU_ARRAY, __u32, struct buffer, BUFFERS, 0);

INLINE struct buffer *take_buffer(void) {
    __u32 index = 0;
    const struct host *host = bpf_map_lookup_elem(&host_1, &index);
    for (__u32 i = 0; host && i < BUFFERS; i++) {
        index = i;
        struct buffer *buffer = bpf_map_lookup_elem(&buffers_1, &index);
        if (!buffer) return 0;
        // The exchange also orders this read before those of the routes.
        __u64 version = host->routes_version + 1ULL;
        if (__sync_lock_test_and_set(&buffer->is_taken, 1)) continue;
        buffer->routes_version = version;
        return buffer;
    }
    return 0;
}

// Returns the room for the connection that a packet in a buffer opens.
INLINE struct connection *new_connection(const struct packet *p) { return (void *)(p + 1); }
_Static_assert(sizeof(struct packet) % 8 == 0, "a buffer has no padding");

// Defines a program whose body has an empty packet `p`. Without a buffer, it returns `fallback`.
#define PROGRAM(name, fallback)                           \
    INLINE int name##_body(skb_t *skb, struct packet *p); \
    SECTION("classifier") int name(skb_t *skb) {          \
        struct buffer *buffer = take_buffer();            \
        if (!buffer) return fallback;                     \
        buffer->packet = (struct packet){};               \
        int action = name##_body(skb, &buffer->packet);   \
        buffer->is_taken = 0;                             \
        return action;                                    \
    }                                                     \
    INLINE int name##_body(skb_t *skb, struct packet *p)

INLINE int is_same_mac(const void *one, const void *other) {
    const __u16 *a = one, *b = other;
    return !((a[0] ^ b[0]) | (a[1] ^ b[1]) | (a[2] ^ b[2]));
}

INLINE int is_same_address(const struct address *a, const struct address *b) {
    return !((a->word[0] ^ b->word[0]) | (a->word[1] ^ b->word[1]) | (a->word[2] ^ b->word[2]) |
             (a->word[3] ^ b->word[3]));
}

INLINE struct address mapped(__be32 v4) { return (struct address){ { 0, 0, be32(0xffff), v4 } }; }

INLINE int is_mapped(const struct address *address) {
    return !(address->word[0] | address->word[1] | (address->word[2] ^ be32(0xffff)));
}

// Adds 16-bit words to `sum` in ones' complement.
INLINE __u16 add_words(__u32 sum, const void *words, int count) {
    typedef __u16 __attribute__((may_alias)) word;
    for (int i = 0; i < count; i++) sum += ((const word *)words)[i];
    sum = (sum & 0xffff) + (sum >> 16);
    return sum + (sum >> 16);
}

INLINE __u16 header_checksum(const struct iphdr *ip) { return ~add_words(0, ip, 10); }

// Reads the Ethernet and IP headers at `at`. Returns whether the frame has an IP header.
INLINE int read_addresses(skb_t *skb, __u32 at, struct packet *p) {
    if (skb->vlan_present || bpf_skb_load_bytes(skb, at, &p->eth, ETH_HLEN + 20)) return 0;
    if (p->eth.h_proto == be16(ETH_P_IP)) {
        p->tuple.source = mapped(p->v4.saddr);
        p->tuple.destination = mapped(p->v4.daddr);
        p->tuple.protocol = p->v4.protocol;
        p->ip_len = be16(p->v4.tot_len);
        p->traffic_class = p->v4.tos;
        return 1;
    }
    if (p->eth.h_proto != be16(ETH_P_IPV6) || bpf_skb_load_bytes(skb, at + ETH_HLEN, &p->v6, 40)) return 0;
    copy(&p->tuple.source, &p->v6.saddr, 32);
    p->tuple.protocol = p->v6.nexthdr;
    p->ip_len = 40 + be16(p->v6.payload_len);
    p->traffic_class = p->v6.priority << 4 | p->v6.flow_lbl[0] >> 4;
    p->is_ipv6 = 1;
    // A mapped address would match the routes of IPv4.
    return !is_mapped(&p->tuple.source) && !is_mapped(&p->tuple.destination);
}

// Whether the IP header is valid, has no options and allows another hop.
INLINE int may_take_hop(const struct packet *p) {
    if (p->is_ipv6) return p->v6.version == 6 && p->v6.hop_limit > 1;
    return *(__u8 *)&p->v4 == 0x45 && p->v4.ttl > 1 && !header_checksum(&p->v4);
}

// The distance from the Ethernet header to the transport header.
INLINE __u32 transport_offset(const struct packet *p) {
    return ETH_HLEN + (!p->is_ipv6 ? 20 : p->shape == FIRST_FRAGMENT ? 48 : 40);
}

// Reads the rest after `read_addresses`. Returns whether the packet is ordinary: a whole TCP, UDP or
// echo packet without options that can take another hop. A batch of several VXLAN datagrams fails
// the length check.
INLINE int read_transport(skb_t *skb, __u32 at, struct packet *p, int may_be_padded) {
    __u32 ip_header = p->is_ipv6 ? 40 : 20, header = 8;
    if (!may_take_hop(p) || (!p->is_ipv6 && p->v4.frag_off & be16(FRAGMENT_BITS))) return 0;
    __u32 end = at + ETH_HLEN + p->ip_len, transport = at + ETH_HLEN + ip_header;
    if (end != skb->len && !(may_be_padded && skb->len == FRAME_MIN && end < FRAME_MIN)) return 0;

    struct { __be16 ports[2], udp_len, unused[3]; __u8 offset, flags; } __attribute__((aligned(4))) l4;
    if (p->tuple.protocol == TCP) {
        if (bpf_skb_load_bytes(skb, transport, &l4, 14)) return 0;
        header = (l4.offset >> 4) * 4;
        if (header < 20) return 0;
        p->tcp_flags = l4.flags;
        p->is_bare_ack = l4.flags == ACK && ip_header + header == p->ip_len;
    } else if (bpf_skb_load_bytes(skb, transport, &l4, 8)) {
        return 0;
    } else if (p->tuple.protocol == UDP) {
        if (ip_header + be16(l4.udp_len) != p->ip_len) return 0;
    } else {
        __u8 type = *(__u8 *)&l4;
        int is_echo = p->is_ipv6 ? p->tuple.protocol == ICMPV6 && (type == 128 || type == 129)
                                 : p->tuple.protocol == ICMP && (type == 0 || type == 8);
        if (!is_echo) return 0;
        int is_reply = type == 0 || type == 129;
        p->echo_ports[0] = is_reply ? 0 : l4.udp_len;
        p->echo_ports[1] = is_reply ? l4.udp_len : 0;
    }
    __u32 headers = ip_header + header, segment = skb->gso_size;
    if (headers > p->ip_len) return 0;
    p->has_ports = p->tuple.protocol == TCP || p->tuple.protocol == UDP;
    if (p->has_ports) copy(p->tuple.ports, l4.ports, 4);
    p->payload_len = p->ip_len - headers;
    p->longest = p->ip_len;
    p->packets = 1;
    if (segment && headers + segment < p->ip_len) {
        p->longest = headers + segment;
        p->packets = (p->ip_len - headers + segment - 1) / segment;
    }
    return 1;
}

// Translates a UDP header whose checksum is final, and returns whether it is. The kernel's helper
// assumes that a checksum offload is for this header, but in a pod's own tunnel it is for an inner one.
INLINE int translate_final_udp(skb_t *skb, __u32 transport, const struct tuple *from, const struct tuple *to) {
    struct udphdr udp __attribute__((aligned(4)));
    if (skb->gso_size || bpf_skb_load_bytes(skb, transport, &udp, sizeof udp) || !udp.check) return 0;
    __u16 addresses = add_words(0, from, 16);
    // An offloaded checksum holds the sum of the pseudo-header.
    if (udp.check == add_words(addresses + be16(UDP), &udp.len, 1)) return 0;
    __u16 rest = ~add_words(addresses + udp.check, from->ports, 2);
    udp.check = (__u16)~add_words(rest, to, 18) ?: 0xffff;
    copy(&udp, to->ports, 4);
    return !bpf_skb_store_bytes(skb, transport, &udp, sizeof udp, BPF_F_RECOMPUTE_CSUM);
}

// Gives the frame at `at` the addresses and ports of `to`. `rewrite` stores the addresses.
INLINE void translate(skb_t *skb, __u32 at, struct packet *p, const struct tuple *to) {
    int is_udp = p->tuple.protocol == UDP;
    __u32 transport = at + transport_offset(p), checksum = transport + (is_udp ? 6 : 16);
    __u64 flags = (is_udp ? BPF_F_MARK_MANGLED_0 : 0) | 4;
    const __u32 *old = (const void *)&p->tuple, *new = (const void *)to;
    int has_header = p->shape <= FIRST_FRAGMENT;
    if (has_header && (!is_udp || !translate_final_udp(skb, transport, &p->tuple, to))) {
        for (int i = 0; i < 8; i++) {
            if (old[i] != new[i]) bpf_l4_csum_replace(skb, checksum, old[i], new[i], flags | BPF_F_PSEUDO_HDR);
        }
        if (old[8] != new[8]) {
            bpf_l4_csum_replace(skb, checksum, old[8], new[8], flags);
            bpf_skb_store_bytes(skb, transport, to->ports, 4, 0);
        }
    }
    if (p->is_ipv6) {
        copy(&p->v6.saddr, &to->source, 32);
    } else {
        p->v4.saddr = to->source.word[3];
        p->v4.daddr = to->destination.word[3];
    }
}

INLINE void set_macs(struct packet *p, const void *destination, const void *source) {
    copy(p->eth.h_dest, (const __u16 *)destination, 6);
    copy(p->eth.h_source, (const __u16 *)source, 6);
}

// Reduces the TTL by `hops`, and stores the Ethernet and IP headers at `at`.
INLINE void store_headers(skb_t *skb, __u32 at, struct packet *p, int hops) {
    if (p->is_ipv6) {
        p->v6.hop_limit -= hops;
        bpf_skb_store_bytes(skb, at, &p->eth, ETH_HLEN, 0);
        // A checksum of the whole packet, as some NICs provide, covers this header.
        bpf_skb_store_bytes(skb, at + ETH_HLEN, &p->v6, 40, BPF_F_RECOMPUTE_CSUM);
    } else {
        p->v4.ttl -= hops;
        p->v4.check = 0;
        p->v4.check = header_checksum(&p->v4);
        bpf_skb_store_bytes(skb, at, &p->eth, ETH_HLEN + 20, 0);
    }
}

INLINE void rewrite(skb_t *skb, __u32 at, struct packet *p, const void *destination, const void *source) {
    set_macs(p, destination, source);
    store_headers(skb, at, p, 1);
}
