// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// The decision on an ordinary packet with a valid source. It has the result that the switch's
// pipeline would have, or leaves the packet to the switch.

// One miss in this many is reported to the daemon.
enum { MISSES_PER_REQUEST = 4 };
// A source port that is in use is replaced by one below Linux's ephemeral range.
enum { PORTS_TRIED = 6, PORT_MIN = 1024, PORT_COUNT = 32768 - PORT_MIN, PORT_STRIDE = 7919 };
// A privileged one is replaced by another.
enum { PRIVILEGED_MIN = 600, PRIVILEGED_COUNT = PORT_MIN - PRIVILEGED_MIN };
// Most resolvers wait at least a second before they repeat a query.
enum { DNS_PATIENCE_TICKS = TICKS_PER_S * 4 / 5 };
#define DNS_REPLY_NS (30 * NS_PER_S)

enum ingress { FROM_POD, FROM_HOST, FROM_TUNNEL };
enum outcome {
    TO_SWITCH,
    UNCACHED,  // The same, but the switch may have a flow that is worth caching.
    NEW,       // The packet needs a new connection.
    UNTRACKED,
    TRACKED,
};

struct decision {
    struct shared *shared;
    const struct host *host;
    const struct route *from, *to;
    const struct flow *flow;  // Set if the packet is tracked.
    enum ingress ingress;
};

INLINE int is_request(const struct packet *p) { return (p->tcp_flags & (SYN | ACK | RST)) == SYN; }

INLINE int is_query(const struct packet *p, const struct route *to) {
    return traits(to) & IS_DNS && p->tuple.ports[1] == be16(DNS_PORT);
}

// Whether the programs forward from and to such an address.
OUTLINE int is_carried(const struct decision *d, const struct route *route) {
    if (route->kind == PEER) return 1;
    if (route->kind == POD) return !is_observed(route) || !is_daemon_alive(d->shared);
    if (is_observed(&d->host->route) && is_daemon_alive(d->shared)) return 0;
    return traits(route) & KNOWN && d->host->route.veth && d->shared->frontends.applied;
}

// Lets a link-local address that the host does not have count as external, if it is a client's.
// Follows `is_link_local_request` of the switch.
INLINE const struct route *of_client(const struct decision *d, const struct route *route, const struct address *address) {
    int is_link_local = is_mapped(address) && (address->word[3] & be32(0xffff0000)) == be32(0xa9fe0000);
    return route && route->kind == RESERVED && is_link_local ? &d->host->route : route;
}

// Whether a pod addresses the tunnel or gossip port of what may be a node.
INLINE int is_guarded(const struct decision *d, const struct tuple *t) {
    const __be16 port = t->ports[1], *guarded = d->host->guarded_ports;
    return d->ingress == FROM_POD && t->protocol == UDP && !is_pod(d->to) &&
           (port == guarded[0] || port == guarded[1] || port == guarded[2]);
}

// Whether the switch routes between the two addresses without a flow.
INLINE int is_routed(const struct packet *p, const struct decision *d) {
    const struct route *from = d->from, *to = d->to;
    // The DNS server also answers the pods of a node without a daemon.
    if (d->ingress == FROM_TUNNEL) return to->kind == POD || to->kind == HOST || (from->kind == PEER && is_query(p, to));
    if (d->ingress == FROM_HOST) {
        if (from->kind == HOST && is_query(p, to)) return 1;
        int is_response = traits(from) & IS_DNS && p->tuple.ports[0] == be16(DNS_PORT);
        return to->kind == POD ? from->kind != NODE : to->kind == PEER && (from->kind == HOST || is_response);
    }
    return 1;
}

// Follows `is_handed_on` of the switch.
INLINE int is_from_routed_client(const struct packet *p, const struct decision *d) {
    int is_foreign = is_external(d->from) || d->from->kind == NODE;
    return d->ingress == FROM_HOST && p->has_ports && is_foreign && d->to->kind == PEER;
}

// Follows `is_via_host` of the switch.
INLINE int is_forwarded_by_host(const struct packet *p, const struct decision *d) {
    int is_direct = d->to->kind == POD ? d->from->kind == POD || is_remote(d->from) : d->from->kind == POD && is_remote(d->to);
    return d->ingress == FROM_HOST && p->has_ports && is_direct;
}

// Returns the first state of a connection that the host has forwarded from a pod or from another node.
INLINE __u64 state_beside_tunnel(const struct decision *d) {
    // Only the switch knows which hosts should have encrypted.
    int needs_switch = is_pod(d->from) || d->host->requires_encryption;
    return needs_switch && is_switch_ready(d->shared) ? BESIDE_TUNNEL | PAUSED : BESIDE_TUNNEL;
}

// Follows `must_masquerade` of the switch.
INLINE int needs_snat(const struct decision *d) {
    const struct route *from = d->from, *to = d->to;
    if (d->ingress == FROM_POD) return to->kind == POD && to->index == from->index;
    if (to->kind == POD) return 0;
    return is_remote(from) || !is_remote(to) || traits(from) & NEEDS_SNAT || traits(from) & traits(to) & IS_NODE;
}

// Whether a packet has arrived another way than those of its direction of the connection.
INLINE int is_off_path(const struct decision *d, __u64 state, __u32 is_reply) {
    int is_beside_tunnel = d->ingress == FROM_HOST && (d->from->kind == NODE || is_pod(d->from));
    int is_from_holder = d->ingress == FROM_TUNNEL && is_external(d->from);
    return (is_beside_tunnel != (!is_reply && state & BESIDE_TUNNEL)) | (is_from_holder != (is_reply && state & VIA_HOLDER));
}

// Sends a packet along the path of its connection.
INLINE enum outcome take_path(const struct packet *p, struct decision *d, const struct flow *flow, __u64 state, __u32 is_reply) {
    d->flow = flow;
    d->to = is_reply && state & BESIDE_TUNNEL ? &d->host->route : route_of(p, DESTINATION, &flow->to.destination);
    if (is_reply) d->to = of_client(d, d->to, &flow->to.destination);
    if (!is_reply && state & VIA_HOLDER) {
        d->to = route_of(p, DESTINATION, &d->from->underlay);
        if (!d->to || d->to->kind != NODE) return TO_SWITCH;
    }
    return TRACKED;
}

// Does the switch's work for a connection that did not fit the table. Returns UNTRACKED for any other.
OUTLINE enum outcome follow_overflow(const struct packet *p, struct decision *d) {
    if (p->tuple.protocol != TCP || p->tcp_flags & SYN || is_daemon_alive(d->shared)) return UNTRACKED;
    struct overflow_key key = { 8 * sizeof key.tuple, p->tuple };
    const struct flow *flow = bpf_map_lookup_elem(&overflow_1, &key);
    if (!flow) return UNTRACKED;
    __u32 state = flow->slot, is_reply = state % 2;
    return is_off_path(d, state, is_reply) ? TO_SWITCH : take_path(p, d, flow, state, is_reply);
}

// Applies a packet to its connection. Returns UNTRACKED if it has none.
OUTLINE enum outcome follow(const struct packet *p, struct decision *d) {
    const struct flow *flow = bpf_map_lookup_elem(&flows_1, &p->tuple);
    struct connection *c = connection_of(flow);
    if (!c || !flow) return UNTRACKED;
    struct shared *s = d->shared;
    __u64 state = c->state;
    __u32 slot = flow->slot / 2, is_reply = flow->slot % 2;
    int is_unusual = is_off_path(d, state, is_reply);
    if (is_request(p)) {
        int is_closing = state & (CLIENT_FINISHED | SERVER_FINISHED) && !is_reply && c->service != PLAIN;
        if (is_over(state) || is_closing) goto ended;
        if (is_reply) return TO_SWITCH;
        // Whether the endpoint is retired may be outdated, like the frontends.
        if (c->service != PLAIN && s->frontends.applied != s->frontends.wanted && is_switch_ready(s)) {
            is_unusual = 1;
        } else if (state & RETIRED) {
            goto ended;
        }
    }
    if (is_unusual) {
        __sync_fetch_and_or(&c->state, PAUSED);
        return TO_SWITCH;
    }
    if (is_daemon_alive(s)) {
        if (state & PAUSED) return TO_SWITCH;
    } else if (is_expired(c)) {
        goto ended;
    }
    if (is_reply && (state & (REQUESTED | REPLIED)) == REQUESTED && !(p->tcp_flags & (SYN | RST))) {
        // The endpoint has an older connection on these ports. A client that gets its acknowledgment
        // repeats the request at once, which then takes another port.
        note_closed(&p->tuple);
        if (!p->is_bare_ack) goto ended;
        end_connection(s, c, slot);
    } else {
        advance(s, c, flow->slot, p->tcp_flags);
    }
    if (p->tcp_flags & FIN && c->service == PLAIN) note_closed(&p->tuple);
    return take_path(p, d, flow, state, is_reply);
ended:
    end_connection(s, c, slot);
    return UNTRACKED;
}

// Whether a pod's packet must not leave through the host. Without the daemon, an external address
// may have become a node's, and must then be encrypted.
INLINE int is_withheld(const struct decision *d) {
    return d->host->requires_encryption && d->to->kind == OUTSIDE && client_class(d->to) == EXTERNAL_CLIENT &&
           !is_daemon_alive(d->shared);
}

// Whether the sender of an ICMP error may report on the packet that it quotes.
INLINE int may_report(const struct packet *p, const struct decision *d) {
    // Pods are no routers, so they report only on the packets for themselves.
    if (d->ingress == FROM_HOST || is_same_address(&related(p)->source, &p->tuple.source)) return 1;
    // Another node's switch reports the MTU of its pods from an address in their subnet.
    const struct route *pod = d->from->kind == PEER && p->is_too_big ? find_route(&related(p)->source) : 0;
    return pod && pod->kind == PEER && pod->index == d->from->index;
}

// Sends an ICMP error the way of the packets that it relates to.
OUTLINE enum outcome follow_error(const struct packet *p, struct decision *d) {
    if (!may_report(p, d)) return TO_SWITCH;
    const struct flow *flow = bpf_map_lookup_elem(&flows_1, related(p));
    const struct connection *c = connection_of(flow);
    if (c && flow) {
        if (c->state & (VIA_HOLDER | ON_HOLDER)) return TO_SWITCH;
        d->flow = flow;
        d->to = flow->slot % 2 && c->state & BESIDE_TUNNEL ? &d->host->route : find_route(&flow->to.destination);
        return TRACKED;
    }
    d->to = find_route(&p->tuple.destination);
    if (!d->to || (d->from->flags | d->to->flags) & GATED || is_marked(hash_tuple(related(p)))) return TO_SWITCH;
    return is_routed(p, d) && !is_withheld(d) ? UNTRACKED : TO_SWITCH;
}

// Returns the entry that the replies to `t` would match.
INLINE const struct flow *find_replies(const struct tuple *t) {
    struct tuple reply = inverse(t);
    return bpf_map_lookup_elem(&flows_1, &reply);
}

OUTLINE int is_port_free(const struct tuple *t, int avoids_closed) {
    __u32 hash = hash_tuple(t);
    const __u64 *until = closed_until(hash);
    if (!until || (avoids_closed && t->protocol == TCP && bpf_ktime_get_coarse_ns() < *until)) return 0;
    return !is_marked(hash) && !connection_of(find_replies(t));
}

// Gives `t` a source port whose replies belong to no other connection.
OUTLINE int choose_port(const struct shared *s, struct tuple *t, int is_masqueraded) {
    __u32 first = hash_tuple(t);
    // A mark may be a collision, and the switch knows whether the client can keep its port.
    if (is_marked(first) && is_switch_ready(s)) return 0;
    __u32 own = be16(t->ports[0]);
    __u32 lowest = own < PORT_MIN ? PRIVILEGED_MIN : PORT_MIN;
    __u32 ports = own < PORT_MIN ? PRIVILEGED_COUNT : PORT_COUNT;
    if (is_masqueraded && own < PRIVILEGED_MIN) t->ports[0] = be16(lowest + first % ports);
    for (int i = 1; i <= PORTS_TRIED; i++) {
        // The filter of closed connections may be saturated, so it is ignored for the later ports.
        if (is_port_free(t, i <= PORTS_TRIED / 2)) return 1;
        t->ports[0] = be16(lowest + (first + i * PORT_STRIDE) % ports);
    }
    return 0;
}

// Sets the Service and the endpoint of `new`, if the packet is for a frontend.
INLINE int balance(const struct packet *p, struct decision *d, struct connection *new) {
    if (is_pod(d->to) || !p->has_ports) return 1;
    const struct frontend *frontend = find_frontend(&p->tuple.destination, p->tuple.ports[1], p, d->to);
    if (!frontend) return 1;
    __u64 client = d->ingress == FROM_POD ? POD_CLIENT : d->ingress == FROM_TUNNEL ? PEER_CLIENT : client_class(d->from);
    OPAQUE(client);
    enum answer answer = client < CLIENTS ? frontend->answers[client] : ASK_SWITCH;
    if (answer == NO_SERVICE) {
        // The other node selects the endpoint, and keeps doing so if the traffic policy changes.
        if (d->ingress == FROM_POD && d->to->kind == NODE && is_request(p)) new->service = APART;
        return 1;
    }
    if (frontend->has_ranges && !is_in_source_ranges(&p->tuple)) return 0;
    const struct versions *versions = &d->shared->frontends;
    int is_exact = frontend->selection == BY_CONNECTION && versions->applied == versions->wanted;
    if (answer == ASK_SWITCH || !versions->applied) return 0;
    if (d->from->kind == NODE) {
        if (d->ingress == FROM_TUNNEL) return 0;
        new->state = BESIDE_TUNNEL;
    }
    if (!is_exact && is_switch_ready(d->shared)) new->state |= PAUSED;
    int has_session = frontend->selection == BY_CLIENT && resume_session(frontend, answer, &new->translated);
    if (!has_session && !select_endpoint(frontend, &frontend->pools[answer % 2], &new->translated)) return 0;
    new->service = frontend->service;
    d->to = route_of(p, DESTINATION, &new->translated.destination);
    // The switch has no route to an absent node, which may be forwarding without its daemon.
    if (d->to && d->to->kind == PEER && traits(d->to) & ABSENT) new->state &= ~PAUSED;
    return 1;
}

// Decides whether the first packet of a direct connection needs a flow to tell its replies apart.
OUTLINE enum outcome check_replies(const struct packet *p, const struct decision *d) {
    const struct tuple *t = &p->tuple;
    // Follows `is_from_frontend` of the switch.
    if (is_request(p) && !is_pod(d->from) && find_frontend(&t->source, t->ports[0], p, d->from)) return UNCACHED;
    const struct flow *flow = find_replies(t);
    if (!connection_of(flow) || !flow) return UNTRACKED;
    return flow->slot % 2 ? TRACKED : TO_SWITCH;
}

// Decides on a packet without a connection. It needs one for NAT, or if a policy applies.
OUTLINE enum outcome begin(const struct packet *p, struct decision *d) {
    int may_open = (p->tuple.protocol == UDP && p->has_ports) || is_request(p);
    // The switch may have a flow with this tuple. Without it, the connection needs an entry, which
    // takes precedence over the mark.
    int needs_entry = p->has_ports && is_marked(hash_tuple(&p->tuple));
    if (needs_entry && (!may_open || is_daemon_alive(d->shared))) return UNCACHED;
    d->to = route_of(p, DESTINATION, &p->tuple.destination);
    if (!d->to) return TO_SWITCH;
    struct connection *new = new_connection(p);
    new->state = 0;
    new->service = PLAIN;
    new->original = new->translated = p->tuple;
    if (!balance(p, d, new)) return UNCACHED;
    const struct route *from = d->from, *to = d->to;
    if (!to || !is_carried(d, to) || is_withheld(d) || is_guarded(d, &new->translated)) return TO_SWITCH;
    int is_link_local = from == &d->host->route;
    if (is_link_local) {
        if (to->kind != POD || new->service != PLAIN) return TO_SWITCH;
        if (is_switch_ready(d->shared)) new->state |= PAUSED;
    }
    // Peers without Weft have their own rules for SNAT.
    if (to->flags & ANY_VTEP && d->ingress != FROM_POD) return UNCACHED;
    // The switch reaches absent nodes beside the tunnel. Without it, they may have returned.
    if (to->kind == NODE && traits(to) & ABSENT && may_open && is_daemon_alive(d->shared)) return UNCACHED;
    if (new->service == PLAIN && is_forwarded_by_host(p, d) && !is_same_address(&p->tuple.source, &p->tuple.destination)) {
        new->service = VIA_HOST;
        new->state = state_beside_tunnel(d);
    } else if (d->ingress == FROM_HOST && is_pod(from)) {
        // The host's DNAT has led to a Service, or back to the client.
        return UNCACHED;
    } else if (new->service == PLAIN && is_from_routed_client(p, d)) {
        new->service = HANDED_ON;
        if (from->kind == NODE) new->state = state_beside_tunnel(d);
    }
    if (new->service == PLAIN) {
        if (!is_routed(p, d)) return UNCACHED;
        enum outcome outcome = may_open ? check_replies(p, d) : UNTRACKED;
        // Without an entry, the replies to an absent node's datagram would look like requests.
        needs_entry = is_request(p) ? needs_entry : may_open && from->kind == NODE && traits(from) & ABSENT;
        if (outcome != TRACKED && outcome != UNTRACKED) return outcome;
        int is_gated = (from->flags | to->flags) & GATED;
        int passes = outcome == UNTRACKED && !is_gated && !needs_entry && !is_link_local;
        int is_reply = follow_opener(p, passes);
        if (passes) return UNTRACKED;
        // The flow is older than the policies, and the switch adopts it.
        if (is_reply && is_gated) return UNCACHED;
        if (outcome == TRACKED) new->service = APART;
    } else if (needs_snat(d)) {
        new->translated.source = d->host->snat[p->is_ipv6 % 2];
        if (!new->translated.source.word[0] && !new->translated.source.word[3]) return TO_SWITCH;
    }
    if (!may_open || !(traits(from) & traits(to) & KNOWN)) return UNCACHED;
    // A DNS response of another node cannot open a connection.
    if (d->ingress == FROM_TUNNEL && !is_remote(from)) return TO_SWITCH;
    return NEW;
}

// Opens the connection that `begin` has described, if policies allow it.
INLINE enum outcome admit(const struct packet *p, struct decision *d) {
    struct connection *new = new_connection(p);
    if (!d->to) return TO_SWITCH;
    // Even if the switch selects the endpoint now, the verdict is needed once it is away.
    if (!is_allowed(d->shared, new, d->from, d->to) || new->state & PAUSED) return UNCACHED;
    if (new->service != PLAIN) {
        int is_masqueraded = !is_same_address(&new->original.source, &new->translated.source);
        if (!choose_port(d->shared, &new->translated, is_masqueraded)) return TO_SWITCH;
        // No direct connection has the SNAT address.
        if (is_request(p) && !is_masqueraded && new->service != VIA_HOST) new->state |= REQUESTED;
    }
    if (!open_connection(d->shared, new, d->from)) return TO_SWITCH;
    const struct flow *flow = bpf_map_lookup_elem(&flows_1, &p->tuple);
    return flow ? take_path(p, d, flow, new->state, 0) : TO_SWITCH;
}

INLINE void request_flow(const struct packet *p) {
    struct misses *misses = element(&misses_1, 0);
    if (!misses || !p->has_ports || p->tcp_flags & (FIN | RST) || is_request(p)) return;
    // The handshake is reported, because an idle connection has to outlive the daemon too.
    if (p->tcp_flags & SYN || ++misses->count[hash_tuple(&p->tuple) % MISS_COUNTS] % MISSES_PER_REQUEST == 0) {
        bpf_ringbuf_output(&requests_1, (void *)&p->tuple, sizeof p->tuple, 0);
    }
}

// Sets where a packet from `d->from` goes. Returns 0 if the switch has to decide.
INLINE int decide(const struct packet *p, struct decision *d) {
    d->shared = element(&shared_1, 0);
    d->host = element(&host_1, 0);
    if (!d->shared || !d->host) return 0;
    if (d->ingress == FROM_HOST && p->has_ports) d->from = of_client(d, d->from, &p->tuple.source);
    if (!d->from || !is_carried(d, d->from)) return 0;
    enum outcome outcome = p->has_ports ? follow(p, d) : UNTRACKED;
    if (outcome == UNTRACKED && p->has_ports) outcome = follow_overflow(p, d);
    if (p->shape == ICMP_ERROR) {
        outcome = follow_error(p, d);
    } else if (outcome == UNTRACKED) {
        if (p->tcp_flags & FIN) note_closed(&p->tuple);
        outcome = begin(p, d);
        if (outcome == NEW) outcome = admit(p, d);
    }
    if (outcome == UNCACHED) request_flow(p);
    if (outcome < UNTRACKED || !d->to || !is_carried(d, d->to)) return 0;
    // Only the switch fragments, or tells the sender. An external client's packets may be longer than a pod's.
    return p->longest <= d->to->mtu || (d->ingress != FROM_POD && !is_switch_ready(d->shared));
}

INLINE int has_socket(skb_t *skb, const struct packet *p, __be16 port) {
    const struct tuple *t = &p->tuple;
    struct bpf_sock_tuple ends = { .ipv6 = { .sport = t->ports[0], .dport = port } };
    // The kernel looks mapped addresses up only among IPv6 sockets.
    __u32 len = p->is_ipv6 ? sizeof ends.ipv6 : sizeof ends.ipv4;
    if (p->is_ipv6) {
        copy(&ends, t, 32);
    } else {
        ends.ipv4 = (typeof(ends.ipv4)){ t->source.word[3], t->destination.word[3], t->ports[0], port };
    }
    // The server has both protocols, so its UDP socket stands for its TCP listener.
    struct bpf_sock *socket = bpf_sk_lookup_udp(skb, &ends, len, BPF_F_CURRENT_NETNS, 0);
    if (!socket) return 0;
    // Another program's server may be on the wildcard address.
    __u32 v4 = socket->src_ip4, v6 = socket->src_ip6[0];
    bpf_sk_release(socket);
    return p->is_ipv6 ? v6 : v4;
}

// One node gets all queries until it falls silent. The resolvers' retries then reach the next.
INLINE __u32 choose_dns_peer(struct shared *s, const struct packet *p) {
    __u32 now = ticks(), asked = s->dns_asked;
    int is_silent = asked && (__s32)(now - asked) > DNS_PATIENCE_TICKS;
    int expects_response = p->tuple.protocol == UDP || is_request(p);
    if (expects_response && (!asked || is_silent) && __sync_val_compare_and_swap(&s->dns_asked, asked, now) == asked) {
        s->dns_peer += is_silent;
    }
    return s->dns_peer;
}

// Sends a query to another node if this one has no DNS server. That node has the same address.
// Returns 0 if there is none: the host would refuse the query, and resolvers retry only after a timeout.
OUTLINE int divert_query(skb_t *skb, const struct packet *p, struct decision *d) {
    int has_server = has_socket(skb, p, d->host->dns_port) || has_socket(skb, p, be16(DNS_PORT));
    if (has_server && (p->tuple.protocol != UDP || is_switch_ready(d->shared))) return 1;
    if (d->from->flags & OWN_DNS_ONLY) return has_server;
    const struct route *peer = find_route(&d->host->dns_peers[choose_dns_peer(d->shared, p) % DNS_PEERS_MAX]);
    if (!peer || peer->kind != NODE) return has_server;
    d->shared->dns_until = bpf_ktime_get_coarse_ns() + DNS_REPLY_NS;
    d->to = peer;
    return 1;
}

// Whether a packet with the DNS address as its source may answer a diverted query.
INLINE int is_diverted_response(const struct packet *p, const struct address *sender) {
    struct shared *s = element(&shared_1, 0);
    const struct route *node = find_route(sender);
    if (!s || bpf_ktime_get_coarse_ns() >= s->dns_until || p->tuple.ports[0] != be16(DNS_PORT) || is_request(p)) return 0;
    if (!node || node->kind != NODE || !(traits(node) & KNOWN)) return 0;
    s->dns_asked = 0;
    return 1;
}
