// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// The socket lookup program that takes the datagrams of encrypted tunnels away from the vxlan device,
// which has the tunnel's port. ../steering.rs mirrors the maps. After an edit, run ./build.

#include "helpers.h"

HELPER(long, sk_assign, struct bpf_sk_lookup *, struct bpf_sock *, __u64);

#define SOCKETS 8
#define TUNNELS_MAX 65536

// The addresses are IPv6 or mapped IPv4 addresses. The port is in host byte order.
struct tunnel { __be32 remote[4], local[4]; __u32 port; };

struct map { __u32 type, key_size, value_size, max_entries, flags; };
struct map tunnels SECTION("maps") = { BPF_MAP_TYPE_HASH, sizeof(struct tunnel), 1, TUNNELS_MAX, BPF_F_NO_PREALLOC };
struct map sockets SECTION("maps") = { BPF_MAP_TYPE_SOCKMAP, sizeof(__u32), sizeof(__u32), SOCKETS, 0 };

// SK_PASS without an assigned socket continues with the kernel's own lookup.
SECTION("sk_lookup") int weft_steer(struct bpf_sk_lookup *lookup) {
    if (lookup->protocol != UDP) return SK_PASS;

    struct tunnel tunnel = { .port = lookup->local_port };
    if (lookup->family == FAMILY_IPV4) {
        tunnel.remote[2] = tunnel.local[2] = be32(0xffff);
        tunnel.remote[3] = lookup->remote_ip4;
        tunnel.local[3] = lookup->local_ip4;
    } else {
#pragma unroll
        for (int word = 0; word < 4; word++) {
            tunnel.remote[word] = ((volatile struct bpf_sk_lookup *)lookup)->remote_ip6[word];
            tunnel.local[word] = ((volatile struct bpf_sk_lookup *)lookup)->local_ip6[word];
        }
    }
    if (!bpf_map_lookup_elem(&tunnels, &tunnel)) return SK_PASS;

    // A flow keeps its source port, and thus its socket and its order.
    __u32 hash = (tunnel.remote[3] ^ (__u16)lookup->remote_port) * 0x9e3779b1;
    __u32 index = (hash >> 24) % SOCKETS;
    struct bpf_sock *socket = bpf_map_lookup_elem(&sockets, &index);
    if (!socket) return SK_PASS;

    bpf_sk_assign(lookup, socket, 0);
    bpf_sk_release(socket);
    return SK_PASS;
}

char _license[] SECTION("license") = "Dual BSD/GPL";
