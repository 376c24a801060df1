# The addresses of containers with several networks, and fixed addresses. The cluster has no IPv6.

# `inside HOST CONTAINER COMMAND...` runs a program of the host in a container's network namespace.
inside() { on "$1" nsenter --net="$(on "$1" docker inspect -f '{{.NetworkSettings.SandboxKey}}' "$2")" "${@:3}"; }
# `echo_source HOST CONTAINER` starts a UDP server on the wildcard address that tells clients their address.
echo_source() { inside "$1" "$2" socat UDP4-RECVFROM:7,fork SYSTEM:'read line; echo $SOCAT_PEERADDR' & }
# `is_seen_as HOST CONTAINER SERVER ADDRESS [SOCAT_OPTIONS]`
is_seen_as() { [[ $(inside "$1" "$2" socat -t 1 - "UDP4:$3:7${5:-}" <<<hello) == "$4" ]]; }
# `member HOST CONTAINER PREFIX` prints its address in a subnet, once it has one.
has_member() { inside "$1" "$2" ip -4 -o address | grep -oP "inet \K$3\.\d+"; }
member() { eventually has_member "$@"; }

for host in n1 n2; do
    on $host weft containers setup docker
    create=(on $host docker network create -d weft --ipam-driver weft)
    "${create[@]}" --subnet 172.22.1.0/24 front
    "${create[@]}" --internal --subnet 172.22.2.0/24 back
done
serve n1 web --network front
serve n1 db --network back
serve n2 api --network front --label app=api
on n2 docker network connect back api
front=$(address n2 api front) back=$(address n2 api back)
api_front=$(member n2 api 172.22.1) api_back=$(member n2 api 172.22.2)
web=$(member n1 web 172.22.1) db=$(member n1 db 172.22.2)

# Each network sees only the container's address in it, in both directions.
on n2 docker exec api httpd -h /www -p "$back:81"
eventually resolves n1 web api "$api_front"
eventually resolves n1 db api "$api_back"
eventually gets n1 db api:81
eventually gets n1 web api
not gets n1 web "$back:81"
not gets n1 db "$front"
answers "$back" n1 weft explain --from default/db --to default/api --port 81
for server in "n1 web" "n1 db" "n2 api"; do echo_source $server; done
eventually is_seen_as n2 api "$(address n1 db back)" "$api_back"
eventually is_seen_as n2 api "$(address n1 web front)" "$api_front"
eventually is_seen_as n1 db "$back" "$db"
eventually is_seen_as n1 db "$api_back" "$db"
answers web.front n2 nsenter --net="$(on n2 docker inspect -f '{{.NetworkSettings.SandboxKey}}' api)" dig +short @127.0.0.11 -x "$web"

# A bridge of another host is outside too, even for the network `weft`.
serve n1 open --network weft
serve n2 outsider
eventually on n2 curl -fsS -m 3 "$(address n1 open weft)"
not gets n2 outsider "$(address n1 open weft)"
not gets n2 outsider "$(address n1 db back)"
not gets n2 outsider "$(address n1 web front)"

# A Service serves both networks.
on n1 weft apply --wait -f - <<END
apiVersion: v1
kind: Service
metadata: {name: echo}
spec: {selector: {app: api}, clusterIP: 10.96.0.7, ports: [{port: 7, protocol: UDP}]}
END
eventually is_seen_as n1 db 10.96.0.7 "$db"
eventually is_seen_as n1 web 10.96.0.7 "$web"
not gets n1 db "$front"
not is_seen_as n1 web "$back" "$web"

# A fixed address is a destination and a source on all hosts, but only in its network.
serve n2 fixed --network front --ip 172.22.1.254 -p 8082:82
serve n2 hidden --network back --ip 172.22.2.254
eventually on n2 docker exec fixed httpd -h /www -p 172.22.1.254:82
for target in 172.22.1.254 172.22.1.254:82 fixed:82; do eventually gets n1 web $target; done
eventually is_published 192.168.77.2:8082
eventually on n2 curl -gfsS -m 3 '[::1]:8082'
for options in '' ,bind=172.22.1.254; do eventually is_seen_as n2 fixed "$(address n1 web front)" 172.22.1.254 $options; done
eventually is_seen_as n2 hidden "$back" 172.22.2.254
eventually gets n1 db 172.22.2.254
not gets n1 web 172.22.2.254
inside n2 fixed dnsmasq -C /dev/null --pid-file --no-resolv --local=/#/ --host-record=own.example,192.0.2.9
answers 192.0.2.9 n1 docker run --rm --network front --dns 172.22.1.254 busybox resolve own.example
on n1 docker network create -d weft --ipam-driver weft --subnet 10.100.0.0/24 overlapping
serve n1 overlap --network overlapping --ip 10.100.0.5
eventually on n1 docker run --rm --network overlapping busybox sh -c 'timeout 3 wget -qO- 10.100.0.5 || exit 1'
echo '{apiVersion: v1, kind: Service, metadata: {name: lost}, spec: {clusterIP: 10.100.0.7, ports: [{port: 7}]}}' >lost.yaml
on n1 weft apply --wait -f lost.yaml
eventually answers 'cannot reach the Service default/lost' n1 weft status -o json
on n1 weft delete -f lost.yaml
on n1 iptables -I DOCKER-USER -s 10.100.0.0/24 -j DROP
eventually answers 'misses the containers in 10.100.0.0/24' n1 weft status -o json
on n1 iptables -D DOCKER-USER 1
on n1 docker rm -f overlap
on n1 docker network create -d weft --ipam-driver weft --subnet 10.96.0.0/24 hiding
refuses 'Service range' n1 docker run --rm --network hiding --ip 10.96.0.10 busybox true

# A container's own firewall sees the addresses in the subnet, at both ends of a connection.
is_blocked_by() {
    inside "$1" "$2" iptables -A "${@:3}"
    not gets n1 web fixed
    inside "$1" "$2" iptables -F
    gets n1 web fixed
}
is_blocked_by n2 fixed INPUT -s "$web" -d 172.22.1.254 -j DROP
is_blocked_by n2 fixed OUTPUT -s 172.22.1.254 -d "$web" -j DROP
is_blocked_by n1 web OUTPUT -s "$web" -d 172.22.1.254 -j DROP
is_blocked_by n1 web INPUT -s 172.22.1.254 -d "$web" -j DROP
for kind in tcp-reset icmp-port-unreachable; do
    inside n2 fixed iptables -A INPUT -p tcp --dport 80 -j REJECT --reject-with $kind
    refuses 'refused' n1 docker exec web sh -c 'timeout 3 wget -qO- fixed || exit 1'
    inside n2 fixed iptables -F
done
[[ $(on n1 socat -t 1 - "UDP4:$(address n1 web front):7" <<<hello) == 172.22.1.1 ]]

inside n2 fixed iptables -t nat -A PREROUTING -s "$web" -d 172.22.1.254 -p tcp --dport 90 -j REDIRECT --to-ports 80
gets n1 web fixed:90
answers 'inet 172.22.1.254/24' n2 docker exec fixed busybox ip address

# Members are one hop apart, also across hosts.
inside n1 web busybox ping -c1 -w5 -t1 172.22.1.254
inside n2 fixed sh -c 'echo 255 >/proc/sys/net/ipv4/ip_default_ttl'
inside n1 web busybox ping -c1 -w5 172.22.1.254 | grep ttl=255

# A container knows itself by that address, also from its first moment.
answers '^172.22.1.254$' n2 docker exec fixed busybox hostname -i
eventually answers '^172.22.1.77$' n1 docker run --rm --network front --ip 172.22.1.77 busybox busybox hostname -i
on n2 docker exec fixed httpd -h /www -p "$(address n2 fixed front):83"
gets n2 fixed 172.22.1.254:83
inside n2 fixed socat TCP4-LISTEN:70,fork,reuseaddr SYSTEM:'echo $SOCAT_SOCKADDR' &
is_accepted_at() { [[ $(inside n1 web socat -u "TCP4:$1:70,connect-timeout=2" -) == "$1" ]]; }
eventually is_accepted_at 172.22.1.254
inside n2 fixed iptables -A INPUT -p udp --dport 53 -j REJECT
inside n1 web dig +tries=1 +time=9 @172.22.1.254 own.example >answer || true
grep 'connection refused' answer
inside n2 fixed iptables -F

# The host reaches the members on all hosts. Its programs and its firewall see its own at their addresses.
for target in "$web" 172.22.1.254; do eventually on n1 curl -fsS -m 3 "$target"; done
refuses 'No route to host' n1 socat -u TCP4:172.22.1.9:80 -
# The status must not take that for a firewall's doing.
answers 'packets [1-9]' n1 nft list counter inet weft local_rejected
on n1 socat UDP4-RECVFROM:7,fork SYSTEM:'read line; echo $SOCAT_PEERADDR' &
for target in 172.22.1.1 192.168.77.1; do eventually is_seen_as n1 web $target "$web"; done
on n1 busybox httpd -h "$lab/rootfs/www" -p 99
gets n1 web 172.22.1.1:99
on n1 iptables -I INPUT -s 172.22.1.0/24 -p tcp -j REJECT --reject-with tcp-reset
refuses 'refused' n1 docker exec web sh -c 'timeout 3 wget -qO- 172.22.1.1:99 || exit 1'
on n1 iptables -D INPUT 1

# It keeps a network that it already routes.
on n1 ip route add 172.22.8.0/22 via 192.168.77.2
on n1 docker network create -d weft --ipam-driver weft --subnet 172.22.9.0/24 taken
serve n1 taken --network taken --ip 172.22.9.9
member n1 taken 172.22.9
answers 'via 192.168.77.2' n1 ip route get 172.22.9.9
on n1 ip route delete 172.22.8.0/22
eventually on n1 curl -fsS -m 3 172.22.9.9
on n1 docker rm -f taken

# An address that a program adds is reachable, also for a UDP client that keeps its port while it moves.
float() {
    inside "$1" "$2" ip address add 172.22.1.100/24 dev eth0
    inside "$1" "$2" socat UDP4-RECVFROM:8,bind=172.22.1.100,fork SYSTEM:"read line; echo $2" &
}
floats_at() { [[ $(inside n1 web socat -t 1 - UDP4:172.22.1.100:8,sourceport=8,reuseaddr <<<hello) == "$1" ]]; }
float n2 fixed
eventually floats_at fixed
gets n1 web 172.22.1.100
eventually on n1 curl -fsS -m 3 172.22.1.100
inside n2 fixed ip address delete 172.22.1.100/24 dev eth0
float n2 api
eventually floats_at api
inside n2 api ip address delete 172.22.1.100/24 dev eth0

# A published port is closed to the containers that have only internal networks.
gets n1 web 192.168.77.2:8082
for client in "n1 db" "n2 hidden"; do
    for target in 192.168.77.2:8082 "$(address n2 fixed front):82"; do not gets $client $target; done
done

# A port on the address of Docker's bridge is open only to the containers of that host.
serve n2 shy --network front -p 172.17.0.1:5432:80
for host in n1 n2; do serve $host guest --network weft; done
eventually gets n2 guest 172.17.0.1:5432
eventually gets n1 web shy
not gets n1 guest "$(address n2 shy front)"
on n2 docker rm -f shy

# So is one on any other bridge of Docker, or on the gateway of a subnet, which the host does not have.
on n2 docker network create --subnet 172.23.0.0/24 custom
serve n2 member --network front
for private in 172.23.0.1 172.22.1.1; do
    serve n2 shy --network front -p $private:5433:80
    for client in guest member shy; do eventually gets n2 $client $private:5433; done
    on n2 curl -fsS -m 5 $private:5433
    gets n2 member 172.22.1.1:8082
    eventually gets n1 web shy
    not gets n1 guest "$(address n2 shy front)"
    not is_published 192.168.77.2:5433
    on n2 docker rm -f shy
done
refuses 'assign requested address' n2 docker run --rm --network front -p 172.22.1.2:5433:80 busybox true
on n2 docker rm -f guest member
on n2 docker network rm custom
on n1 docker rm -f guest

# The host's datagrams for a published port may exceed the pods' MTU.
serve n1 metrics --network weft -p 8125:8125/udp
inside n1 metrics socat UDP4-RECVFROM:8125,fork SYSTEM:'head -c 1440 | wc -c' &
has_arrived() { [[ $(head -c 1440 /dev/zero | on n1 socat -t 1 - "UDP4:$1:8125") == 1440 ]]; }
for host in 127.0.0.1 127.0.1.1 192.168.77.1; do eventually has_arrived $host; done

# Two networks may have the same MAC address.
for network in front weft; do serve n1 "twin-$network" --network $network --mac-address 02:42:ac:11:00:99; done
eventually gets n1 twin-front web
eventually gets n1 twin-weft open
answers 02:42:ac:11:00:99 n1 docker exec twin-weft busybox ip link
on n1 docker rm -f twin-front twin-weft

# A published range may contain a port from which the tunnel sends.
port=$(on n1 ss -Hulnp 'sport > :61000' | grep -oP ':\K\d+(?= .*weftd)' | tail -n 1)
serve n1 media --network weft -p "$port:7/udp"
echo_source n1 media
eventually answers 192.168.77.254 n1 nsenter --net="$lab/ns/underlay" sh -c "echo hello | socat -t 1 - UDP4:192.168.77.1:$port"
eventually gets n1 web api
on n1 docker rm -f media

# Docker's default address for the ports of bridges applies.
echo '{"default-network-opts": {"bridge": {"com.docker.network.bridge.host_binding_ipv4": "127.0.0.1"}}}' |
    on n1 tee /etc/docker/daemon.json
serve n1 private --network weft -p 8088:80
eventually on n1 curl -fsS -m 3 127.0.0.1:8088
not is_published 192.168.77.1:8088
on n1 docker rm -f private
on n1 rm /etc/docker/daemon.json
on n1 iptables -P FORWARD DROP

# The standby of a keepalived pair publishes a port before it has the address.
refuses 'Cannot assign requested address' n1 docker run --rm --network weft -p 192.168.77.99:86:80 busybox true
on n1 sh -c 'echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind'
serve n1 standby --network weft -p 192.168.77.99:86:80
on n1 ip address add 192.168.77.99/24 dev eth0
eventually is_published 192.168.77.99:86
on n1 docker rm -f standby
on n1 ip address delete 192.168.77.99/24 dev eth0

# Containers without a fixed address stay in the `ip_range`, and spare the `aux_addresses`.
on n1 docker network create -d weft --ipam-driver weft --subnet 172.22.6.0/24 --ip-range 172.22.6.200/30 \
    --aux-address a=172.22.6.201 --aux-address b=172.22.6.202 --aux-address c=172.22.6.203 ranged
serve n1 ranged --network ranged
[[ $(member n1 ranged 172.22.6) == 172.22.6.200 ]]

# What needs an IPv6 pod range is reported.
on n1 docker network create -d weft --ipam-driver weft --ipv6 --subnet 172.22.4.0/24 --subnet fd01::/64 dual
serve n1 single --network dual --ip6 fd01::9
eventually answers 'single has only IPv4' n1 weft status -o json
serve n1 linked --network dual --link single:backend
on n1 docker exec linked sh -c 'echo itself >/www/index.html'
answers page n1 docker exec linked wget -qO- backend

# Such an alias precedes the names of other containers.
serve n1 backend --network dual
on n1 docker exec backend sh -c 'echo rival >/www/index.html'
eventually answers rival n1 docker exec single wget -qO- backend
answers page n1 docker exec linked wget -qO- backend
on n1 docker rm -f single linked backend
on n2 ip address add 2001:db8::2/64 dev eth0 nodad
eventually answers 'port 8082 is closed at' n2 weft status -o json
on n2 ip address delete 2001:db8::2/64 dev eth0

# What a program in the container removes comes back.
inside n1 web nft delete table inet weft-networks
eventually gets n1 web 172.22.1.254
inside n1 web nft delete table inet weft-addresses
eventually inside n1 web nft list table inet weft-addresses
inside n1 web ip rule delete to 172.22.1.254
eventually answers 172.22.1.254 n1 docker exec web ip rule

# A restart keeps the address in the subnet, and a container that asks for it gets it.
serve n1 steady --network front
steady=$(member n1 steady 172.22.1)
on n1 docker restart -t 0 steady
[[ $(member n1 steady 172.22.1) == "$steady" ]]
serve n2 asking --network front --ip "$steady"
has_moved() { has_member n1 steady 172.22.1 | not grep -Fx "$steady"; }
eventually has_moved
moved=$(member n1 steady 172.22.1)
eventually answers 'steady has lost its first address' n1 weft status -o json
eventually answers "^$moved$" n1 docker exec steady busybox hostname -i
answers "inet addr:$moved " n1 docker exec steady busybox ifconfig eth0
eventually resolves n1 web steady "$moved"
eventually resolves n1 web asking "$steady"
for target in steady asking; do eventually gets n1 web $target; done
on n1 docker rm -f steady
on n2 docker rm -f asking

# Docker waits until a namespace that exists has its names and addresses, however slow `nft` is.
serve n1 late
printf '#!/bin/sh\nsleep 0.5\nexec %s "$@"\n' "$(command -v nft)" >slow-nft
install slow-nft bin/nft
on n1 docker network connect front late
inside n1 late "$(command -v nft)" list tables >answer
grep weft-dns answer
grep weft-networks answer
# Since version 28, that includes a container's start, also in an internal network.
version=$(on n1 docker version -f '{{.Server.Version}}')
if ((${version%%.*} >= 28)); then
    on n1 docker run --rm --network back --ip 172.22.2.99 busybox httpd -p 172.22.2.99:80
fi
rm bin/nft
on n1 docker rm -f late

# A full subnet is reported until it has room.
on n1 docker network create -d weft --ipam-driver weft --subnet 172.22.5.0/30 tiny
for name in first second; do serve n1 $name --network tiny; done
eventually answers 'second has no address in the full subnet' n1 weft status -o json
on n1 docker rm -f first
[[ $(member n1 second 172.22.5) == 172.22.5.2 ]]

# The subnet's gateway is the host, with its published ports.
answers 192.0.2.7 n1 docker run --rm --network front --dns 172.22.1.1 busybox resolve outside.example
eventually gets n2 api 172.22.1.1:8082
on n2 docker network create -d weft --ipam-driver weft --subnet 172.22.3.0/24 --gateway 172.22.3.254 declared
serve n2 asker --network declared
eventually gets n2 asker 172.22.3.254:8082

# The clients of a container that routes with NAT reach a fixed address too.
inside n1 web sh -ec 'touch /run/client; unshare --net=/run/client true
    echo 1 >/proc/sys/net/ipv4/ip_forward
    ip link add vpn up type veth peer name eth0 netns /run/client
    ip address add 10.6.0.1/24 dev vpn
    nft "table ip vpn { chain c { type nat hook postrouting priority srcnat; iifname vpn masquerade; }; }"
    nsenter --net=/run/client sh -ec "ip link set eth0 up; ip address add 10.6.0.2/24 dev eth0; ip route add default via 10.6.0.1"'
eventually on n1 nsenter --net=/run/client curl -fsS -m 3 172.22.1.254

# Their MTU is larger than the container's, and an external server must not depend on ICMP to learn that.
outside() { on n1 nsenter --net="$lab/ns/underlay" "$@"; }
outside nft 'table ip strict { chain c { type filter hook input priority 0; tcp dport 99 tcp option maxseg size > 1410 drop; }; }'
outside busybox httpd -h "$lab/rootfs/www" -p 99
on n1 nsenter --net=/run/client curl -fsS -m 9 192.168.77.254:99
outside nft delete table ip strict

# Two containers with one fixed address are reported.
serve n1 rival --network front --ip 172.22.1.254
eventually answers 'both have 172.22.1.254' n1 weft status -o json
on n1 docker rm -f rival

# The address follows its container to another host, and outlasts the daemon.
on n2 docker rm -f hidden
serve n1 moved --network back --ip 172.22.2.254
eventually gets n2 api 172.22.2.254
crash n2 weftd
on n2 socat -u /dev/null 'TCP6:[::1]:8082'
start_weftd n2
eventually gets n2 api 172.22.2.254

# A program that has such a port on ::1 is reported.
on n2 socat 'TCP6-LISTEN:8084,bind=[::1],ipv6only' /dev/null &
eventually answers 8084 n2 ss -ltn
serve n2 late --network front -p 8084:80
eventually answers 'port 8084 on ::1' n2 weft status -o json
on n2 docker rm -f late

# A port can be published on both loopback addresses.
serve n2 local --network front -p 127.0.0.1:8085:80 -p '[::1]:8085:80'
for host in 127.0.0.1 '[::1]'; do eventually on n2 curl -gfsS -m 3 "$host:8085"; done
on n2 docker rm -f local

# The port on ::1 closes with its container.
on n2 docker rm -f fixed
eventually not on n2 socat -u /dev/null 'TCP6:[::1]:8082'
for host in n1 n2; do eventually is_healthy $host; done
