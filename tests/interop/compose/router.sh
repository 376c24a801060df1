# Follows hosts.sh: a host that redirects ports and routes. Each check of a port is made on a bridge too.

on n1 weft containers setup docker
far() { on n1 nsenter --net=/run/far "$@"; }
fetch=(curl -fsS -m 3)

# A second link leads to a client whose address has a route only in the table 100.
on n1 sh -ec 'touch /run/far; unshare --net=/run/far true
    ip link add vpn0 up type veth peer name vpn0 netns /run/far
    ip address add 10.8.0.2/24 dev vpn0
    ip route add default via 10.8.0.1 table 100
    ip rule add priority 100 lookup main suppress_prefixlength 0'
far sh -ec 'ip link set vpn0 up; ip address add 10.8.0.1/24 dev vpn0; ip address add 198.18.0.9/32 dev vpn0
    ip route add default via 10.8.0.2'

on n1 ip address add 192.168.77.50/24 dev eth0
mkdir other
echo other >other/index.html
on n1 busybox httpd -p 9000 -h other

# `check NUMBER OPTION...`
check() {
    local name=net$1 subnet=172.22.$1.0/24 port=80$1
    on n1 docker network create "${@:2}" --subnet "$subnet" "$name"
    serve n1 "$name" --network "$name" -p "0.0.0.0:${port}0:80"
    serve n1 "$name-client" --network "$name"
    eventually is_published "192.168.77.1:${port}0"

    # The host's NAT can take that port from one of the host's addresses.
    on n1 iptables -t nat -I PREROUTING -d 192.168.77.50 -p tcp --dport "${port}0" -j DNAT --to 192.168.77.50:9000
    [[ $(is_published "192.168.77.50:${port}0") == other ]]
    [[ $(is_published "192.168.77.1:${port}0") == page* ]]

    # A routing rule for the subnet applies to the replies from that port.
    not far "${fetch[@]}" --interface 198.18.0.9 "10.8.0.2:${port}0"
    on n1 ip rule add priority 101 from "$subnet" table 100
    eventually far "${fetch[@]}" --interface 198.18.0.9 "10.8.0.2:${port}0"
    is_published "192.168.77.1:${port}0"
    on n1 "${fetch[@]}" "127.0.0.1:${port}0"
}
check 1
check 2 -d weft --ipam-driver weft

# Unlike Docker's proxy, the kernel translates a connection only once.
redirect=(PREROUTING -p tcp --dport 8021 -j REDIRECT --to-ports 8020)
on n1 iptables -t nat -A "${redirect[@]}"
eventually answers 'cannot lead to the published port 8020' n1 weft status -o json
on n1 iptables -t nat -D "${redirect[@]}"

# The other containers' replies still follow a rule for the host's address.
on n1 docker network create -d weft --ipam-driver weft --subnet 172.22.3.0/24 plain
serve n1 plain --network plain -p 8030:80
on n1 ip rule add priority 102 from 10.8.0.2 table 100
eventually far "${fetch[@]}" --interface 198.18.0.9 10.8.0.2:8030
eventually is_healthy n1

# The host has booted without forwarding, and Docker has started after weftd. It has set its policy all the same.
on n2 ip route add 10.8.0.0/24 via 192.168.77.1
on n2 busybox httpd -p 8000 -h "$lab/rootfs/www"
is_routed() { far "${fetch[@]}" 192.168.77.2:8000; }
answers '^-P FORWARD DROP' n1 iptables -S FORWARD
not is_routed

# The host's routing stays closed without Weft, and the bridges keep working.
crash n1 weftd
on n1 weft uninstall
not is_routed
eventually is_published 192.168.77.1:8010
eventually gets n1 net1-client 192.168.77.2:8000

# Docker's own exceptions open it.
on n1 iptables -I DOCKER-USER -d 10.8.0.1 -j ACCEPT
on n1 iptables -I DOCKER-USER -s 10.8.0.1 -j ACCEPT
eventually is_routed
