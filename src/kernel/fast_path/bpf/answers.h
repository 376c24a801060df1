// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// Lookups of the answers that the daemon publishes: endpoints and policy verdicts.

#define CONNECTION_SEED 0x636f6e6e65637400

// The Service ID of a routed client's connection to another node's pod, and the form of its question.
enum { HANDED_ON = 1, FOR_ROUTED_CLIENT = 128 };

// The Service ID of a connection that the host's own DNAT has led to a pod. It has the state BESIDE_TUNNEL.
enum { VIA_HOST = 3 };

// The value of a verdict.
enum grant { ORDINARY = 1, WITH_HOLDER, WITH_OWN_HOST };

INLINE const struct frontend *find_frontend(const struct address *address, __be16 port, const struct packet *p,
                                            const struct route *route) {
    struct frontend_key key = { *address, port, p->tuple.protocol };
    const struct frontend *found = bpf_map_lookup_elem(&frontends_1, &key);
    key.node_ports = traits(route) & (OWN_NODE_PORTS | PEER_NODE_PORTS);
    if (found || !key.node_ports) return found;
    key.address = (struct address){ { 0, 0, p->is_ipv6 ? 0 : be32(0xffff) } };
    return bpf_map_lookup_elem(&frontends_1, &key);
}

// Whether the source ranges of the frontend that `t` addresses include the client.
OUTLINE int is_in_source_ranges(const struct tuple *t) {
    struct source_key key = { 8 * (sizeof key - sizeof key.bits), { t->destination, t->ports[1], t->protocol }, t->source };
    return !!bpf_map_lookup_elem(&sources_1, &key);
}

// One step of `stable_hash` in the switch.
INLINE __u64 mix(__u64 value) {
    value += 0x9e3779b97f4a7c15;
    value = (value ^ value >> 30) * 0xbf58476d1ce4e5b9;
    value = (value ^ value >> 27) * 0x94d049bb133111eb;
    return value ^ value >> 31;
}

INLINE __u64 mix_address(__u64 hash, const struct address *a) {
    __u64 upper = (__u64)be32(a->word[0]) << 32 | be32(a->word[1]);
    __u64 lower = (is_mapped(a) ? 0 : (__u64)be32(a->word[2]) << 32) | be32(a->word[3]);
    return mix(mix(hash ^ upper) ^ lower);
}

INLINE int set_endpoint(struct tuple *t, const struct endpoint *endpoint) {
    if (!endpoint) return 0;
    t->destination = endpoint->address;
    t->ports[1] = endpoint->port;
    return 1;
}

// Sets the destination of `t` to the client's last endpoint, if it has one.
OUTLINE int resume_session(const struct frontend *frontend, enum answer answer, struct tuple *t) {
    struct session_key key = { frontend->service, answer, t->source };
    return set_endpoint(t, bpf_map_lookup_elem(&sessions_1, &key));
}

// Sets the destination of `t` to the endpoint that the switch would select.
OUTLINE int select_endpoint(const struct frontend *frontend, const struct pool *pool, struct tuple *t) {
    __u64 hash = mix_address(mix(CONNECTION_SEED), &t->source);
    hash = frontend->selection == BY_CLIENT
               ? mix(mix(mix(hash)))
               : mix(mix_address(hash, &t->destination) ^ ((__u64)be16(t->ports[0]) << 16 | be16(t->ports[1])));
    struct pool_key key = { pool->id, hash % pool->members };
    if (pool->places) {
        // The upper half of the 128-bit product.
        __u64 place = ((hash >> 32) * pool->places + ((hash & 0xffffffff) * pool->places >> 32)) >> 32;
        __u64 offset = place % CHUNK_LEN;
        key.index = place / CHUNK_LEN;
        const struct chunk *low = bpf_map_lookup_elem(&maglev_1, &key);
        key.index += HIGH_BYTES;
        const struct chunk *high = pool->members > 256 ? bpf_map_lookup_elem(&maglev_1, &key) : 0;
        OPAQUE(offset);
        if (!low || offset >= CHUNK_LEN) return 0;
        key.index = low->bytes[offset] | (high ? high->bytes[offset] << 8 : 0);
    }
    return set_endpoint(t, bpf_map_lookup_elem(&endpoints_1, &key));
}

// A daemon that dies during an update leaves verdicts that held before it or hold after it.
INLINE int do_verdicts_hold(const struct shared *s) {
    return s->verdicts.applied == s->verdicts.wanted || (s->verdicts.applied && !is_daemon_alive(s));
}

// Whether an end has no rules for its role in a connection. `key` is scratch space.
INLINE int is_free(struct verdict_key *key, const struct route *route, const struct address *address,
                   enum later_form role) {
    if (!(route->flags & GATED)) return 1;
    key->question.subject = *address;
    key->question.form = role;
    return !!bpf_map_lookup_elem(&verdicts_1, key);
}

// Whether the switch has allowed such a connection. If that is not known, the daemon is asked. Also sets
// the path to an egress address.
OUTLINE int is_allowed(const struct shared *s, struct connection *new, const struct route *from,
                       const struct route *to) {
    int is_masqueraded = !is_same_address(&new->original.source, &new->translated.source);
    int is_for_peer = from->kind == PEER && new->service != PLAIN;
    int is_handed_on = new->service == HANDED_ON;
    // A node always reaches its pods, and they reach its DNS server.
    int is_exempt = traits(from) & OWN_NODE || (traits(to) & IS_DNS && new->translated.ports[1] == be16(DNS_PORT));
    int has_rules = is_for_peer || is_handed_on || ((from->flags | to->flags) & GATED && !is_exempt);
    // After SNAT, only this node can apply the rules of a remote endpoint.
    if (!has_rules && !(is_masqueraded && to->kind == PEER)) return 1;
    struct verdict_key key = { 8 * sizeof key.question, { new->translated.destination, .form = UNGUARDED } };
    if ((!has_rules || is_handed_on) && bpf_map_lookup_elem(&verdicts_1, &key)) return do_verdicts_hold(s);
    key.question.form |= FOR_ROUTED_CLIENT;
    if (is_handed_on && bpf_map_lookup_elem(&verdicts_1, &key)) return do_verdicts_hold(s);
    if (!is_for_peer && !is_masqueraded && is_free(&key, from, &new->original.source, FREE_CLIENT) &&
        is_free(&key, to, &new->translated.destination, FREE_SERVER)) {
        return do_verdicts_hold(s);
    }
    struct question *q = &key.question;
    q->subject = new->translated.destination;
    q->port = new->translated.ports[1];
    q->protocol = new->translated.protocol;
    q->form = (is_masqueraded ? MASQUERADED : 0) | (is_for_peer ? TRANSLATED_FOR_PEER : 0) |
              (is_handed_on ? FOR_ROUTED_CLIENT : 0);
    q->peer = new->original.source;
    if (to->kind == OUTSIDE) {
        q->form |= TO_OUTSIDE;
        q->subject = new->original.source;
        q->peer = new->translated.destination;
    } else if (from->kind == OUTSIDE) {
        q->form |= FROM_OUTSIDE;
    }
    const __u8 *grant = bpf_map_lookup_elem(&verdicts_1, &key);
    if (!grant) {
        bpf_ringbuf_output(&requests_1, q, sizeof *q, 0);
        return 0;
    }
    if (*grant != ORDINARY) {
        // The switch is the first to know when an egress address moves.
        if (is_switch_ready(s)) return 0;
        new->state |= *grant == WITH_HOLDER ? VIA_HOLDER : ON_HOLDER;
    }
    return do_verdicts_hold(s);
}
