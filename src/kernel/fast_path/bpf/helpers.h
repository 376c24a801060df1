// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
//
// The kernel helpers in use (bpf-helpers(7)). Declaring them here avoids a dependency on libbpf.

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <linux/udp.h>

#define SECTION(name) __attribute__((section(name), used))
#define INLINE static inline __attribute__((always_inline))
// A separate function shares its stack space with the caller's other calls.
#define OUTLINE static __attribute__((noinline))
// Hides what the compiler knows of a value, so that it keeps the form that the verifier needs.
#define OPAQUE(value) asm volatile("" : "+r"(value))
#define HELPER(result, name, ...) static result (*const bpf_##name)(__VA_ARGS__) = (void *)BPF_FUNC_##name
#define be16(value) __builtin_bswap16(value)
#define be32(value) __builtin_bswap32(value)
#define copy(to, from, len) __builtin_memcpy(to, from, len)

typedef struct __sk_buff skb_t;

HELPER(void *, map_lookup_elem, void *, const void *);
HELPER(long, map_update_elem, void *, const void *, const void *, __u64);
HELPER(long, map_delete_elem, void *, const void *);
HELPER(struct bpf_sock *, sk_lookup_udp, skb_t *, struct bpf_sock_tuple *, __u32, __u64, __u64);
HELPER(long, sk_release, struct bpf_sock *);
HELPER(long, ringbuf_output, void *, void *, __u64, __u64);
HELPER(long, skb_load_bytes, skb_t *, __u32, void *, __u32);
HELPER(long, skb_store_bytes, skb_t *, __u32, const void *, __u32, __u64);
HELPER(long, l4_csum_replace, skb_t *, __u32, __u64, __u64, __u64);
HELPER(long, skb_adjust_room, skb_t *, __s32, __u32, __u64);
HELPER(long, skb_change_type, skb_t *, __u32);
HELPER(long, skb_get_tunnel_key, skb_t *, struct bpf_tunnel_key *, __u32, __u64);
HELPER(long, skb_set_tunnel_key, skb_t *, struct bpf_tunnel_key *, __u32, __u64);
HELPER(long, fib_lookup, skb_t *, struct bpf_fib_lookup *, int, __u32);
HELPER(__u64, ktime_get_coarse_ns, void);
HELPER(long, redirect, __u32, __u64);
HELPER(long, clone_redirect, skb_t *, __u32, __u64);
HELPER(long, redirect_peer, __u32, __u64);

// BPF_F_ADJ_ROOM_DECAP_L3_IPV6, which older headers lack. Kernels before 6.3 reject it.
#define DECAP_L3_IPV6 (1ULL << 8)
// BPF_F_ADJ_ROOM_DECAP_L4_UDP, which removes the tunnel from the GSO type. Most kernels reject it.
#define DECAP_L4_UDP (1ULL << 10)

enum { FAMILY_IPV4 = 2, FAMILY_IPV6 = 10, TYPE_HOST = 0, LOOPBACK_INDEX = 1 };
enum { ICMP = 1, TCP = 6, UDP = 17, ICMPV6 = 58 };
