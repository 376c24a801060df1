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

# IPv6 clients do so if the network has only IPv4.
start
follow_input ip6tables '[2001:db8::1]' 2001:db8::fe

# IPv4 clients, and those of a network with IPv6, do not.
on n1 docker network create -d weft --ipam-driver weft --ipv6 dual
serve n1 dual --network dual -p 8302:80
for program in iptables ip6tables; do on n1 $program -A INPUT -i eth0 -p tcp --syn -j DROP; done
are_closed '[2001:db8::1]'
are_open 192.168.77.1
eventually is_published '[2001:db8::1]:8302'
on n1 iptables -F INPUT

# All clients do so if Docker leaves the firewall alone.
on n1 docker rm -f bridged routed dual
crash n1 docker
on n1 sh -ec 'iptables -F; iptables -t nat -F; iptables -t raw -F'
start_docker n1 --iptables=false
start
follow_input iptables 192.168.77.1 192.168.77.254
