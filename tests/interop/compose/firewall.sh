# Follows hosts.sh. A bridge serves some clients through Docker's proxy, to which the rules in INPUT apply.
# Each check is made for the port 8300 on a bridge, and for 8301 in a Weft network.

on n1 ip address add 2001:db8::1/64 dev eth0 nodad
nsenter --net="$lab/ns/underlay" sh -c 'ip address add 2001:db8::fe/64 nodad dev "$(ip -o route get 192.168.77.1 | cut -d" " -f3)"'
on n1 weft containers setup docker

start() {
    serve n1 bridged -p 8300:80
    serve n1 routed --network weft -p 8301:80
}
are_open() { for port in 8300 8301; do eventually is_published "$1:$port"; done; }
are_closed() { for port in 8300 8301; do eventually not is_published "$1:$port"; done; }

# `follow_input PROGRAM HOST CLIENT`
follow_input() {
    are_open "$2"

    # These rules resemble those of ufw.
    on n1 sh -ec "$1 -N user; $1 -A INPUT -j user
        $1 -A user -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
        $1 -A user ! -p tcp -j ACCEPT; $1 -A user -i lo -j ACCEPT; $1 -P INPUT DROP"
    are_closed "$2"

    # A new container's port is never open.
    on n1 docker rm -f bridged routed
    while ! is_published "$2:8301" --connect-timeout 0.05 2>/dev/null; do :; done &
    local knocking=$!
    start
    eventually on n1 curl -fsS -m 3 127.0.0.1:8301
    are_closed "$2"
    kill $knocking

    # A rule can admit or ban some clients.
    for client in "-s $3" '-i eth0'; do
        on n1 "$1" -A user $client -p tcp --dport 8300:8301 -j ACCEPT
        are_open "$2"
        on n1 "$1" -D user $client -p tcp --dport 8300:8301 -j ACCEPT
        are_closed "$2"
    done

    on n1 "$1" -A user -p tcp -m multiport --dports 22,8300:8301 -j ACCEPT
    on n1 sh -ec "$1 -N bans; $1 -I INPUT -p tcp -m multiport --dports 80,8300,8301 -j bans; $1 -A bans ! -s $3 -j DROP"
    are_open "$2"
    on n1 "$1" -A bans -s "$3" -j REJECT
    are_closed "$2"
    on n1 "$1" -F bans
    are_open "$2"
    on n1 "$1" -I INPUT -p tcp --dport 8300:8301 -j REJECT
    are_closed "$2"

    # A rule in FORWARD makes an exception.
    on n1 "$1" -A FORWARD -p tcp -m conntrack --ctorigdstport 8301 -j ACCEPT
    eventually is_published "$2:8301"

    on n1 "$1" -D FORWARD -p tcp -m conntrack --ctorigdstport 8301 -j ACCEPT
    on n1 sh -ec "$1 -P INPUT ACCEPT; $1 -F INPUT"
    are_open "$2"
    eventually not on n1 "$1" -S WEFT-INPUT
}

# `follow_nftables FAMILY HOST CLIENT` does the same for an input chain, with both ways to close it.
follow_nftables() {
    local chain='inet guard input'
    on n1 nft "add table inet guard; add chain $chain { type filter hook input priority 10; policy drop; }
        add rule $chain ct state established,related accept; add rule $chain meta l4proto != tcp accept
        add rule $chain iif lo accept"
    are_closed "$2"

    on n1 nft "add chain $chain { policy accept; }; add rule $chain reject"
    on n1 docker rm -f bridged routed
    while ! is_published "$2:8301" --connect-timeout 0.05 2>/dev/null; do :; done &
    local knocking=$!
    start
    eventually on n1 curl -fsS -m 3 127.0.0.1:8301
    are_closed "$2"
    kill $knocking

    on n1 nft "insert rule $chain $1 saddr $3 tcp dport 8300-8301 accept"
    are_open "$2"
    on n1 nft "insert rule $chain $1 saddr $3 tcp dport 8300-8301 reject"
    are_closed "$2"

    on n1 nft delete table inet guard
    are_open "$2"
}

# IPv6 clients do so if the network has only IPv4.
start
follow_input ip6tables '[2001:db8::1]' 2001:db8::fe
follow_nftables ip6 '[2001:db8::1]' 2001:db8::fe

# IPv4 clients do not.
for program in iptables ip6tables; do on n1 $program -A INPUT -i eth0 -p tcp --syn -j DROP; done
are_closed '[2001:db8::1]'
are_open 192.168.77.1
on n1 iptables -F INPUT

# In a network with IPv6, that depends on `ip6tables`, whose default depends on Docker's version.
on n1 docker network create --ipv6 --subnet fd02::/64 dual-bridge
on n1 docker network create -d weft --ipam-driver weft --ipv6 dual
for setting in '' --ip6tables=true --ip6tables=false; do
    on n1 docker rm -f bridged routed
    crash n1 docker
    on n1 sh -ec 'ip6tables -P FORWARD ACCEPT; ip6tables -F FORWARD; ip6tables -t nat -F'
    start_docker n1 --experimental $setting
    serve n1 bridged --network dual-bridge -p 8300:80
    serve n1 routed --network dual -p 8301:80
    are_open 192.168.77.1

    has_rules=$(on n1 ip6tables -t nat -S | grep -c DNAT || true)
    if ((has_rules > 0)); then are_open '[2001:db8::1]'; else are_closed '[2001:db8::1]'; fi
done

# All clients do so if Docker leaves the firewall alone.
on n1 docker rm -f bridged routed
crash n1 docker
on n1 sh -ec 'iptables -F; iptables -t nat -F; iptables -t raw -F'
start_docker n1 --iptables=false
start
follow_input iptables 192.168.77.1 192.168.77.254
follow_nftables ip 192.168.77.1 192.168.77.254
