// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// The writer of the flow log's meter. It follows vswitch/src/flows/meter.rs, which explains the ring.

enum { RECORDS = 1 << 15, INDEX_BITS = 15, ROW_LEN = 16, INDEX_ROWS = (1 << INDEX_BITS) / ROW_LEN, SLACK = 1024, CHAIN_MAX = 4 };
enum { SAMPLE_FROM_TUNNEL = 1, SAMPLE_TO_TUNNEL = 2, SAMPLE_OPENS = 16 };
enum { TUPLE_WORDS = sizeof(struct tuple) / 8 };

struct record { __u64 own_link, next_link, before[TUPLE_WORDS], route, after[TUPLE_WORDS], packets, bytes, tcp_flags; };
struct positions { __u64 floor, tail, pad[6], head, lost; };

// The daemon enlarges it if the flow log is on. Otherwise it lacks the row with the positions.
MAP(meter_1, ARRAY, __u32, struct record, 1, BPF_F_MMAPABLE);

typedef __u64 __attribute__((may_alias)) tuple_word;

INLINE struct record *find_record(__u64 link, __u64 floor, const tuple_word *before, __u64 route) {
    for (int i = 0; i < CHAIN_MAX && link > floor; i++) {
        struct record *record = element(&meter_1, (link - 1) % RECORDS);
        if (!record) return 0;
        __u64 difference = (record->route ^ route) & ~SAMPLE_OPENS;
        for (int j = 0; j < TUPLE_WORDS; j++) difference |= record->before[j] ^ before[j];
        if (!difference) return record;
        link = record->next_link;
    }
    return 0;
}

// Counts a packet that is about to be forwarded.
OUTLINE void meter(struct positions *positions, const struct packet *p, const struct decision *d) {
    // The connection's room is free by now.
    struct tuple *tuple = &new_connection(p)->original;
    const tuple_word *before = (const void *)tuple;
    *tuple = p->tuple;
    if (!p->has_ports) {
        copy(tuple->ports, p->echo_ports, 4);
        if (tuple->protocol == ICMPV6) tuple->protocol = ICMP;
    }
    __u64 hash = 0, route = (d->ingress == FROM_TUNNEL ? SAMPLE_FROM_TUNNEL : 0) | (is_remote(d->to) ? SAMPLE_TO_TUNNEL : 0);
    for (int i = 0; i < TUPLE_WORDS; i++) hash = ((hash << 29 | hash >> 35) ^ before[i]) * 0x9e3779b97f4a7c15ULL;
    hash >>= 64 - INDEX_BITS;
    __u64 *chain = element(&meter_1, RECORDS + hash / ROW_LEN);
    if (!chain) return;
    chain += hash % ROW_LEN;
    struct record *record = p->tcp_flags & SYN ? 0 : find_record(*chain, positions->floor, before, route);
    if (record) {
        if (p->tcp_flags & (FIN | RST)) __sync_fetch_and_or(&record->tcp_flags, p->tcp_flags);
        if (p->payload_len) __sync_fetch_and_add(&record->bytes, p->payload_len);
        __sync_fetch_and_add(&record->packets, p->packets);
        return;
    }
    if ((__s64)(positions->head - positions->tail) >= RECORDS - SLACK) {
        __sync_fetch_and_add(&positions->lost, p->packets);
        return;
    }
    __u64 number = __sync_fetch_and_add(&positions->head, 1);
    if (!(record = element(&meter_1, number % RECORDS))) return;
    record->next_link = *chain;
    record->route = route | (is_request(p) ? SAMPLE_OPENS : 0);
    copy(record->before, before, sizeof *tuple);
    if (d->flow) *tuple = d->flow->to;
    copy(record->after, before, sizeof *tuple);
    record->packets = p->packets;
    record->bytes = p->payload_len;
    record->tcp_flags = p->tcp_flags;
    // The exchange orders the record's contents before both links.
    __sync_lock_test_and_set(&record->own_link, number + 1);
    *chain = number + 1;
}
