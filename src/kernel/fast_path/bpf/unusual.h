// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// UDP fragments, ICMP errors and protocols without ports. Fragments take the way of their flow's other
// datagrams, which keeps the order. The rest is the switch's job, but has to work without a daemon too.

enum { OFFSET_BITS = 0x1fff, OFFSET_BITS_IPV6 = 0xfff8, SCTP = 132 };
// The IPv6 extension headers that the switch looks behind.
enum { HOP_BY_HOP = 0, ROUTING_HEADER = 43, FRAGMENT_HEADER = 44, AUTHENTICATION = 51, DESTINATION_OPTIONS = 60 };
enum { ICMP_HEADER_LEN = 8, ICMP_CHECKSUM_AT = 2 };
enum { PACKET_TOO_BIG = 2, UNREACHABLE = 3, FRAGMENTATION_NEEDED = 4 };
// Destination unreachable, packet too big, time exceeded and parameter problem, as sets of bits.
enum { ERROR_TYPES = 1 << 3 | 1 << 11 | 1 << 12, ERROR_TYPES_IPV6 = 0x1e };

// The ports of each fragmented datagram. The interface keeps a pod from replacing another's entry.
struct datagram { struct address source, destination; __u32 id, ifindex; };
MAP(fragments_1, LRU_HASH, struct datagram, __u32, 4096, 0);

// Lets the later fragments follow a first one that is being forwarded. If the switch gets that, it gets all.
OUTLINE void note_first_fragment(const skb_t *skb, const struct packet *p) {
    struct datagram key = { p->tuple.source, p->tuple.destination, p->fragment_id, skb->ifindex };
    bpf_map_update_elem(&fragments_1, &key, p->tuple.ports, BPF_ANY);
}

// Whether the switch would decide on such a packet by its addresses alone, as for ESP, GRE and IPIP.
INLINE int is_opaque(const struct packet *p, __u32 protocol) {
    int is_extension = protocol == HOP_BY_HOP || protocol == ROUTING_HEADER || protocol == FRAGMENT_HEADER ||
                       protocol == AUTHENTICATION || protocol == DESTINATION_OPTIONS;
    int has_ports = protocol == TCP || protocol == UDP || protocol == SCTP;
    return !has_ports && protocol != ICMP && protocol != ICMPV6 && !(p->is_ipv6 && is_extension);
}

// Gives a UDP fragment the ports of its datagram. The switch gets a fragment that has overtaken the first one,
// and therefore all others too. Such a datagram has no ports in the map.
OUTLINE int read_fragment(skb_t *skb, __u32 at, struct packet *p, int replaces_switch) {
    struct datagram key = { p->tuple.source, p->tuple.destination, p->v4.id, skb->ifindex };
    __u32 protocol = p->tuple.protocol, is_later = p->v4.frag_off & be16(OFFSET_BITS);
    if (p->is_ipv6) {
        struct { __u8 protocol, reserved; __be16 offset; __be32 id; } header;
        if (bpf_skb_load_bytes(skb, at + ETH_HLEN + 40, &header, sizeof header)) return 0;
        protocol = header.protocol;
        is_later = header.offset & be16(OFFSET_BITS_IPV6);
        key.id = header.id;
    }
    if (protocol != UDP) {
        if (!replaces_switch || !is_opaque(p, protocol)) return 0;
        p->tuple.protocol = protocol;
        p->shape = is_later ? LATER_FRAGMENT : WHOLE;
        return 1;
    }
    p->shape = is_later ? LATER_FRAGMENT : FIRST_FRAGMENT;
    const __u32 *ports = bpf_map_lookup_elem(&fragments_1, &key);
    if (is_later) {
        __u32 none = 0;
        // Without the switch, it passes like a packet without ports, which suits all but a translated flow.
        if (!ports && replaces_switch) {
            p->tuple.protocol = UDP;
            return 1;
        }
        if (!ports) bpf_map_update_elem(&fragments_1, &key, &none, BPF_NOEXIST);
        if (!ports || !*ports) return 0;
        copy(p->tuple.ports, ports, 4);
    } else {
        int is_overtaken = ports && !*ports;
        // An earlier datagram may have had this ID.
        bpf_map_delete_elem(&fragments_1, &key);
        if (is_overtaken) return 0;
        struct udphdr udp __attribute__((aligned(4)));
        if (bpf_skb_load_bytes(skb, at + transport_offset(p), &udp, sizeof udp) || be16(udp.len) < sizeof udp) return 0;
        copy(p->tuple.ports, &udp, 4);
        p->payload_len = be16(udp.len) - sizeof udp;
        p->fragment_id = key.id;
    }
    p->tuple.protocol = UDP;
    return p->has_ports = 1;
}

// The tuple of the packets that travel in the same direction as an ICMP error.
INLINE struct tuple *related(const struct packet *p) { return &new_connection(p)->original; }

// Reads an ICMP error that is addressed to the sender of the TCP or UDP packet that it quotes.
OUTLINE int read_error(skb_t *skb, struct packet *p) {
    struct tuple *t = related(p);
    union { struct iphdr v4; struct ipv6hdr v6; } quoted;
    __u32 at = transport_offset(p), types = p->is_ipv6 ? ERROR_TYPES_IPV6 : ERROR_TYPES;
    struct { __u8 type, code; } icmp;
    if (p->tuple.protocol != (p->is_ipv6 ? ICMPV6 : ICMP) || bpf_skb_load_bytes(skb, at, &icmp, sizeof icmp)) return 0;
    if (icmp.type >= 32 || !(types >> icmp.type & 1)) return 0;
    p->is_too_big = p->is_ipv6 ? icmp.type == PACKET_TOO_BIG : icmp.type == UNREACHABLE && icmp.code == FRAGMENTATION_NEEDED;
    at += ICMP_HEADER_LEN;
    if (p->is_ipv6) {
        if (bpf_skb_load_bytes(skb, at, &quoted, 40)) return 0;
        copy(&t->source, &quoted.v6.daddr, 16);
        copy(&t->destination, &quoted.v6.saddr, 16);
        t->protocol = quoted.v6.nexthdr;
        at += 40;
    } else {
        if (bpf_skb_load_bytes(skb, at, &quoted, 20) || *(__u8 *)&quoted != 0x45) return 0;
        t->source = mapped(quoted.v4.daddr);
        t->destination = mapped(quoted.v4.saddr);
        t->protocol = quoted.v4.protocol;
        at += 20;
    }
    __be16 ports[2];
    if ((t->protocol != TCP && t->protocol != UDP) || bpf_skb_load_bytes(skb, at, ports, 4)) return 0;
    t->ports[0] = ports[1];
    t->ports[1] = ports[0];
    p->shape = ICMP_ERROR;
    return is_same_address(&t->destination, &p->tuple.destination);
}

// Reads a packet that `read_transport` has refused, unless it is one for the switch.
INLINE int read_unusual(skb_t *skb, __u32 at, struct packet *p) {
    const struct shared *s = element(&shared_1, 0);
    if (!s || at + ETH_HLEN + p->ip_len != skb->len || !may_take_hop(p)) return 0;
    // Such packets take the vxlan device.
    int replaces_switch = !at && !is_switch_ready(s);
    __u32 segment = skb->gso_size;
    // The length of a tunnel's inner headers is unknown, but its sender has made them fit.
    p->longest = segment ?: p->ip_len;
    p->packets = skb->gso_segs ?: 1;
    p->payload_len = p->ip_len - (p->is_ipv6 ? 40 : 20);
    int is_fragment = p->is_ipv6 ? p->tuple.protocol == FRAGMENT_HEADER : p->v4.frag_off & be16(FRAGMENT_BITS);
    if (is_fragment) return !segment && read_fragment(skb, at, p, replaces_switch);
    return replaces_switch && (is_opaque(p, p->tuple.protocol) || (!segment && read_error(skb, p)));
}

// Makes the ICMP error at `at` quote the inverse of `to`. Its checksum then expects the addresses of
// `to`. Receivers ignore the quoted transport checksum.
OUTLINE void translate_error(skb_t *skb, __u32 at, const struct packet *p, const struct tuple *to) {
    __u32 icmp = at + transport_offset(p), checksum = icmp + ICMP_CHECKSUM_AT, quoted = icmp + ICMP_HEADER_LEN;
    struct tuple sent = inverse(to);
    bpf_l4_csum_replace(skb, checksum, add_words(0, related(p)->ports, 2), add_words(0, to->ports, 2), 2);
    if (p->is_ipv6) {
        __u16 addresses = add_words(0, to, 16);
        bpf_l4_csum_replace(skb, checksum, add_words(0, related(p), 16), addresses, 2);
        bpf_l4_csum_replace(skb, checksum, add_words(0, &p->tuple, 16), addresses, 2 | BPF_F_PSEUDO_HDR);
        // The ports follow the addresses, as they do in a tuple.
        bpf_skb_store_bytes(skb, quoted + __builtin_offsetof(struct ipv6hdr, saddr), &sent, 36, 0);
        return;
    }
    // All valid IPv4 headers have the same sum.
    struct iphdr ip;
    if (bpf_skb_load_bytes(skb, quoted, &ip, sizeof ip)) return;
    ip.saddr = sent.source.word[3];
    ip.daddr = sent.destination.word[3];
    ip.check = 0;
    ip.check = header_checksum(&ip);
    bpf_skb_store_bytes(skb, quoted, &ip, sizeof ip, 0);
    bpf_skb_store_bytes(skb, quoted + sizeof ip, sent.ports, 4, 0);
}
