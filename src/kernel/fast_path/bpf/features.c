// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// A test for what the verifier does not check. ../features.rs runs it. After an edit, run ./build.

#include "helpers.h"

// Returns whether a tunnel key has the local address. A kernel without that rejects the key's size.
SECTION("classifier") int weft_tunnel_key(skb_t *skb) {
    struct bpf_tunnel_key key = { .local_ipv4 = 1 };
    return !bpf_skb_set_tunnel_key(skb, &key, sizeof key, 0);
}

char _license[] SECTION("license") = "Dual BSD/GPL";
