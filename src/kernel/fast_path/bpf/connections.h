// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// The connection table, which ../connections.rs reads. A slot is recycled when a new connection
// needs it, so the table works without a daemon.

// A tick is 67 ms.
enum { TICK_SHIFT = 26, TICKS_PER_S = 15 };
// A closed connection keeps its slot for this long at least, for its last acknowledgment.
enum { LINGER_TICKS = 2 };
// Data may be retransmitted after both FINs, so for this long, any older closed connection goes first.
enum { RETRANSMISSION_TICKS = 4 * TICKS_PER_S };
// The timeouts without a daemon, in seconds.
enum { ESTABLISHED_S = 86400, OTHER_S = 120 };
// The slots that are tried for a connection, and their distance.
enum { SLOTS_TRIED = 16, SLOT_STRIDE = 20251 };
// A free slot ranks above one that was just closed, and that above any that can be evicted.
enum { CLOSED_RANK = 3 * CONNECTIONS_MAX, FREE_RANK = 4 * CONNECTIONS_MAX };
// The daemon is woken after this many connections, long before their slots are recycled.
enum { CONNECTIONS_PER_WAKE = 2048 };
#define NS_PER_S 1000000000ULL
#define TIME_WAIT_NS (64 * NS_PER_S)
#define NEXT_USE (1ULL << 32)

// The established connections that do not fit: see ../overflow.rs. A slot has the state flags of the path, and
// whether the tuple is that of the replies.
struct overflow_key { __u32 bits; struct tuple tuple; };
MAP(overflow_1, LPM_TRIE, struct overflow_key, struct flow, 1 << 30, BPF_F_NO_PREALLOC);

INLINE __u32 ticks(void) { return bpf_ktime_get_coarse_ns() >> TICK_SHIFT; }

INLINE struct tuple inverse(const struct tuple *t) {
    return (struct tuple){ t->destination, t->source, { t->ports[1], t->ports[0] }, t->protocol };
}

INLINE int is_over(__u64 state) { return state & RESET || !(~state & (CLIENT_FINISHED | SERVER_FINISHED)); }

INLINE int is_assured(const struct connection *c) {
    return c->original.protocol == TCP && c->state & CONFIRMED && !is_over(c->state);
}

INLINE int is_expired(const struct connection *c) {
    return (__s32)(ticks() - c->last_packet) > (is_assured(c) ? ESTABLISHED_S : OTHER_S) * TICKS_PER_S;
}

INLINE __u64 *closed_until(__u32 hash) { return element(&closed_1, hash % CLOSED_WORDS); }

// Keeps Service connections off the ports of a direct connection that the endpoint still remembers.
INLINE void note_closed(const struct tuple *t) {
    __u64 *until = closed_until(hash_tuple(t));
    if (until) *until = bpf_ktime_get_coarse_ns() + TIME_WAIT_NS;
}

INLINE void report_change(struct shared *s, __u32 slot) {
    __sync_fetch_and_or(&s->changed[slot % CONNECTIONS_MAX / 64], 1ULL << slot % 64);
    __sync_fetch_and_add(&s->changes, 1);
}

// Returns the connection of an entry of the flow map, unless it has ended.
INLINE struct connection *connection_of(const struct flow *flow) {
    struct connection *c = flow ? element(&connections_1, flow->slot / 2) : 0;
    return c && c->state & LIVE ? c : 0;
}

// Resets the counters of a slot. Only a successor that cannot share the maps reads `is_open`.
INLINE void reset_usage(__u32 slot, int is_open) {
    for (int is_reply = 0; is_reply < 2; is_reply++) {
        struct usage *usage = element(&usage_1, 2 * slot + is_reply);
        if (usage) *usage = (struct usage){ .is_open = is_open };
    }
}

INLINE void end_connection(struct shared *s, struct connection *c, __u32 slot) {
    reset_usage(slot, 0);
    __sync_fetch_and_and(&c->state, ~(__u64)LIVE);
    report_change(s, slot);
}

// Follows `Seen::after` of the switch.
INLINE void advance(struct shared *s, struct connection *c, __u32 half, __u8 tcp_flags) {
    __u64 state = c->state, is_reply = half % 2;
    __u64 seen = is_reply ? REPLIED : state & REPLIED ? CONFIRMED : 0;
    seen |= tcp_flags & RST ? RESET : tcp_flags & FIN ? CLIENT_FINISHED << is_reply : 0;
    __u32 now = ticks();
    if (c->last_packet != now) c->last_packet = now;
    if (((state & ~RESET) | seen) == state) return;
    // Traffic after a reset means that the reset was ignored.
    if (state & RESET) __sync_fetch_and_and(&c->state, ~(__u64)RESET);
    __sync_fetch_and_or(&c->state, seen);
    report_change(s, half / 2);
}

// 1 if `a` is less than `b`, otherwise 0. Older verifiers follow each branch in each turn of a loop,
// which takes them seconds, so the search for a slot computes without branches.
INLINE __u64 is_less(__u64 a, __u64 b) {
    __u64 difference = a - b;
    OPAQUE(difference);
    return difference >> 63;
}

INLINE __u64 has_all(__u64 state, __u64 flags) { return is_less(~state & flags, 1); }

// Returns a slot for a connection of `owner` and stores its `state`, or -1. While a
// daemon runs, the switch takes the connections that do not fit. Otherwise the client with the most
// slots loses one. No client loses an established connection to itself, or to a client with more.
OUTLINE int choose_slot(struct shared *s, __u32 owner, __u64 *state) {
    __u64 turn = __sync_fetch_and_add(&s->opened, 1), best_rank = 2 * s->owned[owner % OWNERS], best = -1;
    __u64 is_alone = is_less(s->alive_until, bpf_ktime_get_coarse_ns());
    __u32 now = ticks();
    for (int i = 0; i < SLOTS_TRIED && best_rank < FREE_RANK; i++) {
        __u32 slot = (turn + i * SLOT_STRIDE) % CONNECTIONS_MAX;
        const struct connection *c = element(&connections_1, slot);
        if (!c) return -1;
        // Another CPU may have stored a later time.
        __u64 found = *(volatile __u64 *)&c->state, age = (__s32)(now - c->last_packet);
        __u64 is_closed = has_all(found, RESET) | has_all(found, CLIENT_FINISHED | SERVER_FINISHED);
        __u64 is_established = has_all(found, CONFIRMED) & has_all(c->original.protocol, TCP) & ~is_closed;
        __u64 timeout = (OTHER_S + is_established * (ESTABLISHED_S - OTHER_S)) * TICKS_PER_S;
        __u64 is_done = is_closed & is_less(LINGER_TICKS, age);
        __u64 is_forgotten = is_done & (has_all(found, RESET) | is_less(RETRANSMISSION_TICKS, age));
        __u64 is_free = has_all(~found, LIVE) | is_forgotten | (is_alone & is_less(timeout, age));
        __u64 weight = 2 * s->owned[c->owner % OWNERS] + 1 - is_established;
        __u64 rank = is_free * FREE_RANK + is_done * (CLOSED_RANK + age) + (is_alone & ~is_done) * weight;
        __u64 is_better = is_less(best_rank, rank) & has_all(~found, BUSY);
        OPAQUE(is_better);
        best_rank += is_better * (rank - best_rank);
        best += is_better * (slot - best);
        *state += is_better * (found - *state);
    }
    if (turn % CONNECTIONS_PER_WAKE == 0) bpf_ringbuf_output(&requests_1, &s->opened, sizeof s->opened, 0);
    return best;
}

// A newer connection may have taken the tuple over.
INLINE void remove_key(const struct tuple *key, __u32 slot) {
    const struct flow *flow = bpf_map_lookup_elem(&flows_1, key);
    if (flow && flow->slot / 2 == slot) bpf_map_delete_elem(&flows_1, key);
}

// Fails if another connection has the tuple.
INLINE int add_key(const struct tuple *key, const struct flow *flow) {
    if (!bpf_map_update_elem(&flows_1, key, flow, BPF_NOEXIST)) return 1;
    const struct flow *old = bpf_map_lookup_elem(&flows_1, key);
    const struct connection *c = old ? element(&connections_1, old->slot / 2) : 0;
    return c && !(c->state & (LIVE | BUSY)) && !bpf_map_update_elem(&flows_1, key, flow, BPF_EXIST);
}

// Inserts `new`, and returns whether there was room.
OUTLINE int open_connection(struct shared *s, struct connection *new, const struct route *client) {
    // External addresses can be forged, so they share one owner.
    new->owner = is_pod(client) ? hash_end(&new->original.source, 0) % OWNERS : 0;
    __u64 state = 0;
    int slot = choose_slot(s, new->owner, &state);
    struct connection *c = element(&connections_1, slot);
    __u64 use = (state >> 32 << 32) + NEXT_USE;
    if (!c || __sync_val_compare_and_swap(&c->state, state, use | BUSY) != state) return 0;
    struct tuple reply = inverse(&c->translated);
    if (state) {
        remove_key(&c->original, slot);
        remove_key(&reply, slot);
        __sync_fetch_and_add(&s->owned[c->owner % OWNERS], -1);
    }
    new->last_packet = ticks();
    copy(&c->original, &new->original, sizeof *c - sizeof c->state);
    __sync_fetch_and_add(&s->owned[c->owner % OWNERS], 1);
    reply = inverse(&c->translated);
    struct flow flow = { inverse(&c->original), 2 * slot + 1 };
    int is_added = add_key(&reply, &flow);
    flow.to = c->translated;
    flow.slot--;
    is_added = is_added && add_key(&c->original, &flow);
    reset_usage(slot, is_added);
    __sync_lock_test_and_set(&c->state, is_added ? use | new->state | LIVE : use);
    report_change(s, slot);
    return is_added;
}
