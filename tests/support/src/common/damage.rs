//! Changes that other programs make to a node. They assume the Service range `10.96.0.0/12`, the
//! LoadBalancer IP `192.168.77.240` and a bridge named `bystander`.

/// Each damage, and the part under which its repair is counted.
pub const DAMAGES: [(&str, &str); 25] = [
    ("nft flush ruleset", "nftables"),
    ("nft flush chain inet weft postrouting", "nftables"),
    ("nft flush set inet weft node_ports4", "nftables"),
    ("nft insert rule inet weft untracked_in drop", "nftables"),
    ("ip link set weft0 down; ip link set weft0 up", "interface"),
    ("ip link set weft0 down", "interface"),
    ("ip link set weft0 mtu 1000", "interface"),
    ("ip link set weft0 address 02:00:00:00:00:99", "interface"),
    ("ip link set weft0 arp off", "interface"),
    ("ip link set weft0 master bystander", "interface"),
    ("ip link set weft0 down; ip link set weft0 name renamed", "interface"),
    ("ip link del weft0", "interface"),
    ("ip addr flush dev weft0", "interface"),
    ("ip -6 addr flush dev weft0 scope link", "interface"),
    ("ip addr flush to 10.96.0.10/32", "interface"),
    ("ip route del 10.96.0.0/12", "interface"),
    ("ip route replace 10.244.0.0/16 dev weft0", "interface"),
    ("ip -6 route del fd00:10:244::/56", "interface"),
    ("sysctl -w net.ipv6.conf.weft0.disable_ipv6=1", "interface"),
    ("ip route del 192.168.77.240", "routes"),
    ("sysctl -w net.ipv4.ip_forward=0", "sysctls"),
    ("sysctl -w net.ipv4.conf.eth0.forwarding=0", "sysctls"),
    ("sysctl -w net.ipv6.conf.all.forwarding=0", "sysctls"),
    ("sysctl -w net.ipv4.conf.weft0.accept_local=0", "sysctls"),
    ("sysctl -w net.ipv4.conf.weft0.rp_filter=1", "sysctls"),
];
