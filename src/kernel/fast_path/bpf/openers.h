// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// The openers of untracked UDP flows. This follows vswitch/src/flows/openers.rs, which explains the words.

enum { PLACE_BITS = 16, OPENER = 1, LASTING = 2 };
// In tenths of a second.
enum { OPENER_TIMEOUT = 1200, OPENER_REFRESH = 10 };

struct openers { __u64 keys[8], places[1 << PLACE_BITS]; };

MAP(openers_1, ARRAY, __u32, struct openers, 1, BPF_F_MMAPABLE);

INLINE __u64 hash_secretly(const __u64 *keys, const struct address *a, __be16 port, int is_ipv6) {
    __u64 sum = keys[3] * be32(a->word[3]) + keys[4] * be16(port);
    if (is_ipv6) sum += keys[0] * be32(a->word[0]) + keys[1] * be32(a->word[1]) + keys[2] * be32(a->word[2]);
    return (sum ^ sum >> 32) & ~0ULL >> 1;
}

// Returns whether a datagram's destination has opened its flow. Also notes one that `passes` untracked.
OUTLINE int follow_opener(const struct packet *p, int passes) {
    struct openers *openers = element(&openers_1, 0);
    if (!openers || p->tuple.protocol != UDP || !p->has_ports) return 0;

    const struct tuple *t = &p->tuple;
    __u64 source = hash_secretly(openers->keys, &t->source, t->ports[0], p->is_ipv6);
    __u64 destination = hash_secretly(openers->keys, &t->destination, t->ports[1], p->is_ipv6);
    __u64 opener = is_less(destination, source);
    __u64 higher = destination + opener * (source - destination);
    __u64 hash = (source + destination - higher) * openers->keys[5] + higher * openers->keys[6];
    __u32 mark = (hash << PLACE_BITS >> 32 & ~(OPENER | LASTING)) | opener;

    __u64 *place = &openers->places[hash >> (64 - PLACE_BITS)];
    __u64 word = *(volatile __u64 *)place;
    __u32 flags = word >> 32;
    __u32 now = bpf_ktime_get_coarse_ns() / (NS_PER_S / 10);
    __s32 age = now - (__u32)word;
    int is_live = word && age <= OPENER_TIMEOUT;

    if (is_live && !((flags ^ mark) & ~(OPENER | LASTING))) {
        if (passes && age >= OPENER_REFRESH) *place = (__u64)(flags | LASTING) << 32 | now;
        return (flags ^ mark) & OPENER;
    }
    if (passes && !(is_live && flags & LASTING)) *place = (__u64)mark << 32 | now;
    return 0;
}
