// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// The tc programs of the kernel fast path. They forward what the switch has decided and pass
// everything else to it unchanged. After an edit, run ./build.

#include "helpers.h"
#include "maps.h"
#include "packet.h"
#include "lookups.h"
#include "connections.h"
#include "unusual.h"
#include "answers.h"
#include "openers.h"
#include "decide.h"
#include "meter.h"

enum { OVERHEAD = 50, OVERHEAD_IPV6 = 70, VXLAN_FLAGS = 1 << 27, ECN = 3, PROBE_PORT = 7, REPLY_PORT = 9 };
// No route has a lower MTU than this (`min_pmtu`).
enum { PATH_MTU_MIN = 552 };
enum { HOST_PORT = 0 };
// The priority that Weft's nftables table gives the packets whose source it has validated.
enum { VALIDATED = 0x7765 << 16 };
#define ROUTER_MAC { 2, 'W', 'E', 'F', 'T', 1 }

// The headers between the outer and the inner Ethernet header.
struct outer { struct iphdr ip; struct udphdr udp; __be32 flags, vni; };

// Applies NAT and the hop to the frame at `at`, and counts it. `p->eth` has the new addresses.
OUTLINE void forward(skb_t *skb, __u32 at, struct packet *p, const struct decision *d) {
    __u32 bytes = ETH_HLEN + p->ip_len;
    count(FORWARDED, p->packets, bytes);
    struct port_traffic *port;
    if (d->ingress != FROM_TUNNEL && (port = element(&ports_1, d->ingress == FROM_POD ? d->from->index : HOST_PORT))) {
        add(&port->received, p->packets, bytes);
    }
    if (is_remote(d->to)) {
        __u64 *is_active = element(&activity_1, d->to->index);
        if (is_active && !*is_active) *is_active = 1;
    } else if ((port = element(&ports_1, d->to->index))) {
        add(&port->delivered, p->packets, bytes);
    }
    struct positions *positions = element(&meter_1, RECORDS + INDEX_ROWS);
    if (positions && p->shape <= FIRST_FRAGMENT) meter(positions, p, d);
    if (p->shape == FIRST_FRAGMENT) note_first_fragment(skb, p);
    struct usage *usage;
    if (d->flow && (usage = element(&usage_1, d->flow->slot))) {
        __sync_fetch_and_add(&usage->packets, p->packets);
        __sync_fetch_and_add(&usage->bytes, bytes);
    }
    if (d->flow) {
        if (p->shape == ICMP_ERROR) translate_error(skb, at, p, &d->flow->to);
        translate(skb, at, p, &d->flow->to);
    }
    // The switch and the host count as one router.
    store_headers(skb, at, p, d->ingress != FROM_HOST && !is_via_host(d->to));
    // Firewall marks do not pass the switch either.
    skb->mark = 0;
}

// Delivers a packet to a pod or to the host.
INLINE int to_port(skb_t *skb, struct packet *p, const struct decision *d) {
    const __u8 router[6] __attribute__((aligned(2))) = ROUTER_MAC;
    set_macs(p, d->to->mac, router);
    forward(skb, 0, p, d);
    // The type was set by the MAC address of the device that received the frame.
    bpf_skb_change_type(skb, TYPE_HOST);
    if (d->to->kind != POD) return bpf_redirect(d->host->route.veth, BPF_F_INGRESS);
    // The shortcut into the pod's namespace exists only at ingress.
    if (d->ingress != FROM_HOST) return bpf_redirect_peer(d->to->veth, 0);
    if (p->longest <= d->to->mtu) return bpf_redirect(d->to->veth, 0);
    // The veth would drop such a packet, but the shortcut from the pod's TAP does not.
    const __u32 *tap = element(&partners_1, d->to->veth);
    return tap ? bpf_redirect(*tap, BPF_F_INGRESS) : drop(skb, PORT_GONE);
}

// Passes a frame of another node to the switch. The destination MAC address names the sender.
INLINE int to_switch(skb_t *skb, const struct config *c, const struct route *sender) {
    bpf_skb_store_bytes(skb, 0, sender->mac, 6, 0);
    return bpf_redirect(c->tap_index, 0);
}

// Looks up the host's route for a tunnel packet to the peer.
INLINE long look_up(skb_t *skb, const struct config *c, const struct route *peer, struct bpf_fib_lookup *hop) {
    // Routing rules see the loopback device as the ingress of the host's own packets.
    hop->ifindex = LOOPBACK_INDEX;
    hop->l4_protocol = UDP;
    hop->dport = peer->port;
    if (c->is_ipv6) {
        hop->family = FAMILY_IPV6;
        copy(hop->ipv6_src, &c->underlay, 16);
        copy(hop->ipv6_dst, &peer->underlay, 16);
    } else {
        hop->family = FAMILY_IPV4;
        hop->ipv4_src = c->underlay.word[3];
        hop->ipv4_dst = peer->underlay.word[3];
    }
    return bpf_fib_lookup(skb, hop, sizeof *hop, 0);
}

// Returns whether the host routes to the peer through the underlay interface and knows the next
// hop's MAC address.
INLINE int find_next_hop(skb_t *skb, const struct config *c, const struct route *peer, struct bpf_fib_lookup *hop) {
    return !look_up(skb, c, peer, hop) && hop->ifindex == c->underlay_index;
}

// Whether packets may be sent without the host's IP stack.
INLINE int may_skip_host(const struct config *c) {
    const struct limits *limits = element(&limits_1, 0);
    return c->may_bypass && limits && bpf_ktime_get_coarse_ns() < limits->bypass_until;
}

// Whether `hop` delivers packets for the peer's pods: it is the peer, or a router that has their routes.
INLINE int reaches_pods(const struct config *c, const struct route *peer, const struct bpf_fib_lookup *hop) {
    if (c->is_routed) return 1;
    return c->is_ipv6 ? is_same_address((const void *)hop->ipv6_dst, &peer->underlay)
                      : hop->ipv4_dst == peer->underlay.word[3];
}

// Whether pod traffic to the peer may take the vxlan device.
INLINE int takes_device(const struct route *peer) { return peer->flags & (VIA_DEVICE | VIA_BOUND); }

// Prepares a packet for the vxlan device. Returns 0 if that would send it outside the VPN, or drop
// it for its length. `hop` is scratch space.
INLINE int set_tunnel_key(skb_t *skb, const struct config *c, const struct route *peer, const struct packet *p,
                          struct bpf_fib_lookup *hop) {
    const struct limits *limits = element(&limits_1, 0);
    const struct shared *s = element(&shared_1, 0);
    if (!limits || !s) return 0;
    __u64 flags = c->is_ipv6 ? BPF_F_TUNINFO_IPV6 : BPF_F_DONT_FRAGMENT;
    __u32 bound = limits->bound_index, len = p->longest + (c->is_ipv6 ? OVERHEAD_IPV6 : OVERHEAD);
    if (bound || len > PATH_MTU_MIN) {
        __builtin_memset(hop, 0, sizeof *hop);
        hop->tot_len = len;
        long found = look_up(skb, c, peer, hop);
        int has_route = found == BPF_FIB_LKUP_RET_SUCCESS || found == BPF_FIB_LKUP_RET_NO_NEIGH;
        if (bound && !(has_route && hop->ifindex == bound)) return 0;
        if (found == BPF_FIB_LKUP_RET_FRAG_NEEDED) {
            if (c->is_ipv6 || is_daemon_alive(s)) return 0;
            // Nothing tells the sender of the new MTU, so the host has to fragment the outer packet.
            flags = 0;
        }
    }
    struct bpf_tunnel_key key = { .tunnel_id = c->vni, .tunnel_tos = p->traffic_class, .tunnel_ttl = 64 };
    if (c->is_ipv6) {
        copy(key.remote_ipv6, &peer->underlay, 16);
        copy(key.local_ipv6, &c->underlay, 16);
    } else {
        key.remote_ipv4 = be32(peer->underlay.word[3]);
        key.local_ipv4 = be32(c->underlay.word[3]);
    }
    return !bpf_skb_set_tunnel_key(skb, &key, sizeof key, flags);
}

// Inserts the outer headers. The inner Ethernet header is left to `rewrite`. This fails, without a
// change, for the packets of a pod's own tunnel.
INLINE int encapsulate(skb_t *skb, const struct config *c, const struct route *peer, const struct packet *p,
                       const struct bpf_fib_lookup *hop) {
    __u32 len = skb->len + sizeof(struct outer);
    __u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 | BPF_F_ADJ_ROOM_ENCAP_L4_UDP |
                  BPF_F_ADJ_ROOM_ENCAP_L2_ETH | BPF_F_ADJ_ROOM_ENCAP_L2(ETH_HLEN);
    if (len > 0xffff || bpf_skb_adjust_room(skb, OVERHEAD, BPF_ADJ_ROOM_MAC, flags)) return 0;
    struct { __u16 pad; struct ethhdr eth; struct outer o; } head = {
        .eth.h_proto = be16(ETH_P_IP),
        .o.ip = { .version = 4, .ihl = 5, .tos = p->traffic_class, .tot_len = be16(len),
                  .frag_off = be16(DONT_FRAGMENT), .ttl = 64, .protocol = UDP },
        .o.udp = { be16(hash_tuple(&p->tuple) | 0xc000), peer->port, be16(len - 20), 0 },
        .o.flags = be32(VXLAN_FLAGS),
        .o.vni = be32(c->vni << 8),
    };
    copy(head.eth.h_dest, hop->dmac, 6);
    copy(head.eth.h_source, hop->smac, 6);
    head.o.ip.saddr = c->underlay.word[3];
    head.o.ip.daddr = peer->underlay.word[3];
    head.o.ip.check = header_checksum(&head.o.ip);
    bpf_skb_store_bytes(skb, 0, &head.eth, OVERHEAD, 0);
    return 1;
}

// Whether the peer accepts the packet without encapsulation. Only TCP and UDP are probed, and
// networks may drop other protocols.
INLINE int may_be_direct(const struct packet *p, const struct decision *d) {
    return d->to->flags & DIRECT && p->has_ports && p->shape == WHOLE &&
           is_in_subnet(d->flow ? find_route(&d->flow->to.source) : d->from);
}

// Chooses the form of a packet for another node, and adds any outer headers. Returns the device, or 0
// if the switch has to send it.
OUTLINE __u32 prepare_for_peer(skb_t *skb, const struct config *c, struct packet *p, const struct decision *d) {
    const struct route *peer = d->to;
    struct bpf_fib_lookup hop = {};
    int fits = p->longest <= peer->mtu;
    int has_hop = fits && peer->flags & (OWN_HEADER | DIRECT) && may_skip_host(c) && find_next_hop(skb, c, peer, &hop);
    set_macs(p, peer->mac, c->vtep);
    if (has_hop && may_be_direct(p, d) && reaches_pods(c, peer, &hop)) {
        set_macs(p, hop.dmac, hop.smac);
        count(SENT_DIRECT, p->packets, skb->len);
        return c->underlay_index;
    }
    if (has_hop && peer->flags & OWN_HEADER) return encapsulate(skb, c, peer, p, &hop) ? c->underlay_index : 0;
    // Over a link with offloads, the socket of a peer without the fast path would receive a UDP GSO frame
    // as one datagram.
    int needs_segments = skb->gso_size && p->tuple.protocol == UDP && !(peer->flags & OUTLIVES);
    return !needs_segments && takes_device(peer) && set_tunnel_key(skb, c, peer, p, &hop) ? c->vxlan_index : 0;
}

// Sends a packet of a pod or of the host. Returns TC_ACT_UNSPEC if the switch has to.
INLINE int send(skb_t *skb, struct packet *p, const struct decision *d) {
    if (!is_remote(d->to)) return to_port(skb, p, d);
    const struct config *c = element(&config_1, 0);
    __u32 device = c && c->vxlan_index ? prepare_for_peer(skb, c, p, d) : 0;
    if (!device) return TC_ACT_UNSPEC;
    forward(skb, skb->len - ETH_HLEN - p->ip_len, p, d);
    return bpf_redirect(device, 0);
}

// Returns the route of the source of an ordinary packet for the switch.
INLINE const struct route *read_from_port(skb_t *skb, struct packet *p) {
    const __u8 router[6] __attribute__((aligned(2))) = ROUTER_MAC;
    if (!read_addresses(skb, 0, p) || !is_same_mac(p->eth.h_dest, router)) return 0;
    return read_transport(skb, 0, p, 0) || read_unusual(skb, 0, p) ? route_of(p, SOURCE, &p->tuple.source) : 0;
}

// Ingress of the host end of a pod's veth pair.
PROGRAM(weft_pod, drop(skb, UNSENT)) {
    const struct route *from = read_from_port(skb, p);
    struct decision d = { .from = from, .ingress = FROM_POD };
    if (from && from->kind == POD && from->veth == skb->ifindex && is_same_mac(p->eth.h_source, from->mac) && decide(p, &d)) {
        int action = !is_query(p, d.to) || divert_query(skb, p, &d) ? send(skb, p, &d) : TC_ACT_UNSPEC;
        if (action != TC_ACT_UNSPEC) return action;
    }
    __u32 *tap = element(&partners_1, skb->ifindex);
    return tap ? bpf_redirect(*tap, 0) : drop(skb, PORT_GONE);
}

// Egress of the host's interface. TC_ACT_UNSPEC lets a packet continue to the switch.
PROGRAM(weft_host, TC_ACT_UNSPEC) {
    if (skb->priority != VALIDATED) return TC_ACT_UNSPEC;
    skb->priority = 0;
    const struct route *from = read_from_port(skb, p);
    struct decision d = { .from = from, .ingress = FROM_HOST };
    if (!from || !decide(p, &d)) return TC_ACT_UNSPEC;
    // The host sends its queries here once the DNS address has gone with the daemon.
    if (is_query(p, d.to) && !(divert_query(skb, p, &d) && is_remote(d.to))) return TC_ACT_UNSPEC;
    return send(skb, p, &d);
}

// Inserts the connection that follows an Ethernet header. The daemon runs this for the switch's flows.
SECTION("classifier") int weft_install(skb_t *skb) {
    struct shared *s = element(&shared_1, 0);
    struct connection new;
    if (!s || bpf_skb_load_bytes(skb, ETH_HLEN, &new, sizeof new)) return 0;
    const struct route *client = find_route(&new.original.source);
    return client && !connection_of(bpf_map_lookup_elem(&flows_1, &new.original)) && open_connection(s, &new, client);
}

// Ingress of a pod's TAP: the frames that the switch delivers.
SECTION("classifier") int weft_deliver(skb_t *skb) {
    __u32 *veth = element(&partners_1, skb->ifindex);
    if (!veth) return TC_ACT_SHOT;  // The pod is being removed, and the switch has counted the frame.
    bpf_skb_change_type(skb, TYPE_HOST);
    return bpf_redirect_peer(*veth, 0);
}

// Reads the tunnelled frame at `at`, and returns the route of its source if that is valid. One lookup
// shows both that `sender` is a member and that it owns the inner source.
INLINE const struct route *read_from_tunnel(skb_t *skb, __u32 at, const struct config *c, const struct address *sender,
                                            struct packet *p) {
    if (!read_addresses(skb, at, p) || !is_same_mac(p->eth.h_dest, c->vtep)) return 0;
    if (!read_transport(skb, at, p, 0) && !read_unusual(skb, at, p)) return 0;
    const struct route *from = route_of(p, SOURCE, &p->tuple.source);
    if (!from) return 0;
    if (is_external(from)) {
        // The holder of an egress address returns replies. Its pods are gated, so those need a connection.
        const struct route *pod = route_of(p, DESTINATION, &p->tuple.destination);
        return pod && pod->kind == POD && pod->flags & GATED && is_same_address(&pod->underlay, sender) ? from : 0;
    }
    int is_valid = is_remote(from) ? is_same_address(&from->underlay, sender)
                                   : traits(from) & IS_DNS && is_diverted_response(p, sender);
    return is_valid ? from : 0;
}

INLINE int reject(skb_t *skb, const struct address *sender, enum statistic reason) {
    notify(&rejected_1, sender, reason);
    return drop(skb, reason);
}

// Whether a packet that `read_transport` has accepted is a probe or its reply. They travel between
// the nodes' SNAT addresses, whose routes have no MAC address.
INLINE int is_probe(const struct packet *p, const struct route *own) {
    __be16 from = p->tuple.ports[0], to = p->tuple.ports[1];
    int has_ports = (from == be16(REPLY_PORT) && to == be16(PROBE_PORT)) ||
                    (from == be16(PROBE_PORT) && to == be16(REPLY_PORT));
    return has_ports && own && own->kind == LOCAL && !*(const __u32 *)own->mac;
}

// Records the reply to a probe, and returns whether the packet is one.
INLINE int take_reply(const struct packet *p, enum finding form) {
    if (p->tuple.ports[1] != be16(REPLY_PORT)) return 0;
    notify(&answered_1, &p->tuple.source, form);
    return 1;
}

// Turns a probe into its reply. Swapping fields leaves the checksums valid.
INLINE void reflect(skb_t *skb, struct packet *p, const void *destination, const void *source) {
    struct tuple reply = inverse(&p->tuple);
    translate(skb, 0, p, &reply);
    rewrite(skb, 0, p, destination, source);
}

OUTLINE int answer_tunnel_probe(skb_t *skb, const struct config *c, const struct route *node, struct packet *p) {
    struct bpf_fib_lookup hop;
    enum finding form = p->tuple.protocol == UDP ? TUNNEL : DEVICE;
    if (take_reply(p, form) || !set_tunnel_key(skb, c, node, p, &hop)) return TC_ACT_SHOT;
    reflect(skb, p, node->mac, c->vtep);
    return bpf_redirect(c->vxlan_index, 0);
}

// Ingress of the vxlan device, which has removed the outer headers.
PROGRAM(weft_vxlan, drop(skb, UNSENT)) {
    const struct config *c = element(&config_1, 0);
    struct bpf_tunnel_key key = {};
    struct address sender, receiver;
    if (!c || bpf_skb_get_tunnel_key(skb, &key, sizeof key, c->is_ipv6 ? BPF_F_TUNINFO_IPV6 : 0)) {
        return drop(skb, NOT_FOR_US);
    }
    if (c->is_ipv6) {
        copy(&sender, key.remote_ipv6, 16);
        copy(&receiver, key.local_ipv6, 16);
    } else {
        sender = mapped(be32(key.remote_ipv4));
        receiver = mapped(be32(key.local_ipv4));
    }
    // The device listens on every address of the node.
    if (!is_same_address(&receiver, &c->underlay)) return drop(skb, NOT_FOR_US);

    struct decision d = { .ingress = FROM_TUNNEL };
    d.from = key.tunnel_id == c->vni ? read_from_tunnel(skb, 0, c, &sender, p) : 0;
    if (d.from && decide(p, &d) && !is_remote(d.to)) return to_port(skb, p, &d);

    // A node that gossip has lost may have no other route than the one for its probes.
    if (d.from && d.from->kind == PEER && p->has_ports && is_probe(p, find_route(&p->tuple.destination))) {
        return answer_tunnel_probe(skb, c, d.from, p);
    }

    const struct route *node = find_route(&sender);
    if (!node || node->kind != NODE || !is_same_address(&node->underlay, &sender)) return reject(skb, &sender, NOT_MEMBER);
    if (key.tunnel_id != c->vni) return reject(skb, &sender, WRONG_VNI);
    if (bpf_skb_load_bytes(skb, 0, &p->eth, ETH_HLEN) || !(node->flags & ANY_VTEP || is_same_mac(p->eth.h_dest, c->vtep))) {
        return reject(skb, &sender, WRONG_VTEP);
    }
    return to_switch(skb, c, node);
}

// Delivers a VXLAN packet without the host's IP stack. The vxlan device gets those with an outer
// checksum or a congestion mark, and UDP GSO frames, which would keep their tunnel GSO type. So it
// does the packets for the host, which may have to segment them, unless the kernel can reset that type.
INLINE int from_tunnel(skb_t *skb, const struct config *c, const struct outer *o, struct packet *p) {
    int is_plain = *(__u8 *)&o->ip == 0x45 && !(o->ip.frag_off & be16(FRAGMENT_BITS)) && !o->udp.check &&
                   o->flags == be32(VXLAN_FLAGS) && o->vni == be32(c->vni << 8) && !header_checksum(&o->ip);
    if (!is_plain) return TC_ACT_UNSPEC;
    struct address sender = mapped(o->ip.saddr);
    struct decision d = { .from = read_from_tunnel(skb, OVERHEAD, c, &sender, p), .ingress = FROM_TUNNEL };
    if (!d.from || (o->ip.tos ^ p->traffic_class) & ECN || (skb->gso_size && p->tuple.protocol != TCP)) return TC_ACT_UNSPEC;
    if (!decide(p, &d) || is_remote(d.to)) return TC_ACT_UNSPEC;
    __u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO | (p->is_ipv6 ? DECAP_L3_IPV6 : 0) | (d.to->kind == POD ? 0 : DECAP_L4_UDP);
    if (bpf_skb_adjust_room(skb, -OVERHEAD, BPF_ADJ_ROOM_MAC, flags)) return TC_ACT_UNSPEC;
    return to_port(skb, p, &d);
}

OUTLINE int answer_direct_probe(skb_t *skb, const struct config *c, const struct route *from, struct packet *p) {
    struct ethhdr eth __attribute__((aligned(2))) = p->eth;
    enum finding form = p->tuple.protocol == UDP ? DIRECT_UDP : (p->tcp_flags & (FIN | SYN | RST)) == FIN ? DIRECT_STRAY : DIRECT_TCP;
    if (take_reply(p, form) || !may_skip_host(c) || from->flags & DISTRUSTED) return TC_ACT_SHOT;
    reflect(skb, p, eth.h_source, eth.h_dest);
    return bpf_redirect(skb->ifindex, 0);
}

// Returns 1 if the frame comes from the next hop to `peer`, or -1 if that is not known.
OUTLINE int is_from_next_hop(skb_t *skb, const struct config *c, const struct route *peer, const struct packet *p) {
    struct bpf_fib_lookup hop = {};
    long found = look_up(skb, c, peer, &hop);
    if (found == BPF_FIB_LKUP_RET_NO_NEIGH) return -1;
    return !found && hop.ifindex == c->underlay_index && reaches_pods(c, peer, &hop) && is_same_mac(hop.dmac, p->eth.h_source);
}

// Accepts an unencapsulated packet whose source MAC address is that of the next hop to its source.
INLINE int from_link(skb_t *skb, const struct config *c, struct packet *p) {
    if (!read_addresses(skb, 0, p)) return TC_ACT_UNSPEC;
    const struct route *from = find_route(&p->tuple.source);
    if (!from || from->kind != PEER) return TC_ACT_UNSPEC;
    const struct route *own = find_route(&p->tuple.destination);
    if (!is_in_subnet(own)) return TC_ACT_UNSPEC;
    int is_ordinary = read_transport(skb, 0, p, 1), probes = is_ordinary && is_probe(p, own);
    int is_valid = is_from_next_hop(skb, c, from, p);
    // The neighbor cache was flushed, which says nothing about the sender.
    if (is_valid < 0) return drop(skb, NOT_MEMBER);
    if (!is_valid) {
        // Probes may pass where other packets do not, as through a bond or several routers.
        if (!probes) notify(&answered_1, &from->underlay, REJECTED);
        return reject(skb, &p->tuple.source, NOT_MEMBER);
    }
    if (probes) return answer_direct_probe(skb, c, from, p);
    struct decision d = { .from = from, .ingress = FROM_TUNNEL };
    if (is_ordinary && decide(p, &d) && !is_remote(d.to)) return to_port(skb, p, &d);
    return to_switch(skb, c, from);
}

// Ingress of the underlay interface. TC_ACT_UNSPEC leaves a packet to other filters and the host.
PROGRAM(weft_underlay, TC_ACT_UNSPEC) {
    const struct config *c = element(&config_1, 0);
    struct outer o;
    if (!c || skb->pkt_type != TYPE_HOST || skb->vlan_present) return TC_ACT_UNSPEC;
    const struct limits *limits = element(&limits_1, 0);
    __u64 now = bpf_ktime_get_coarse_ns();
    if (!limits || now >= limits->accept_until) return TC_ACT_UNSPEC;
    if (!c->is_ipv6 && skb->protocol == be16(ETH_P_IP) && !bpf_skb_load_bytes(skb, ETH_HLEN, &o, sizeof o) &&
        o.ip.daddr == c->underlay.word[3]) {
        int is_tunnel = o.ip.protocol == UDP && o.udp.dest == c->port;
        return is_tunnel && c->may_bypass && now < limits->bypass_until ? from_tunnel(skb, c, &o, p) : TC_ACT_UNSPEC;
    }
    return c->is_direct ? from_link(skb, c, p) : TC_ACT_UNSPEC;
}

// Ingress of the tunnel's TAP: frames of the switch for directly reachable nodes, and probes. These
// have a group address as their destination MAC address, whose last byte is zero for the tunnel.
// There, UDP probes the header that is written here, and TCP the vxlan device.
SECTION("classifier") int weft_send(skb_t *skb) {
    const struct config *c = element(&config_1, 0);
    struct packet p = {};
    struct bpf_fib_lookup hop = {};
    const struct route *peer = read_addresses(skb, 0, &p) ? find_route(&p.tuple.destination) : 0;
    int probes = p.eth.h_dest[0] & 1;
    if (!c || !peer || peer->kind != PEER) return probes ? TC_ACT_SHOT : drop(skb, UNSENT);
    int probes_tunnel = probes && !p.eth.h_dest[5];
    if (probes_tunnel && p.tuple.protocol == TCP) {
        if (set_tunnel_key(skb, c, peer, &p, &hop)) {
            rewrite(skb, 0, &p, peer->mac, c->vtep);
            // Like a pod's packet, a clone belongs to no socket of the host, as owner rules see it.
            bpf_clone_redirect(skb, c->vxlan_index, 0);
        }
        return TC_ACT_SHOT;
    }
    int has_hop = (probes || peer->flags & DIRECT) && may_skip_host(c) && find_next_hop(skb, c, peer, &hop);
    if (probes_tunnel) {
        if (has_hop && encapsulate(skb, c, peer, &p, &hop)) {
            rewrite(skb, OVERHEAD, &p, peer->mac, c->vtep);
            return bpf_redirect(c->underlay_index, 0);
        }
    } else if (has_hop && reaches_pods(c, peer, &hop)) {
        bpf_skb_store_bytes(skb, 0, hop.dmac, 6, 0);
        bpf_skb_store_bytes(skb, 6, hop.smac, 6, 0);
        if (!probes) count(SENT_DIRECT, skb->gso_size ? skb->len / skb->gso_size : 1, skb->len);
        return bpf_redirect(c->underlay_index, 0);
    }
    if (probes) {
        // A neighbor on another interface counts as unanswered, so that it is reported.
        int is_elsewhere = !probes_tunnel && hop.ifindex != c->underlay_index && reaches_pods(c, peer, &hop);
        if (!is_elsewhere) notify(&answered_1, &p.tuple.destination, UNSENDABLE);
        return TC_ACT_SHOT;
    }
    if (!takes_device(peer) || !set_tunnel_key(skb, c, peer, &p, &hop)) return drop(skb, UNSENT);
    return bpf_redirect(c->vxlan_index, 0);
}

// bpf_fib_lookup is available only to programs with a GPL-compatible licence.
char _license[] SECTION("license") = "Dual BSD/GPL";
