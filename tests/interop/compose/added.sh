# Follows hosts.sh: an address that a program adds, as keepalived does, is distinct from the container's own.
# shellcheck shell=bash disable=SC2016

inside() { on "$1" nsenter --net="$(on "$1" docker inspect -f '{{.NetworkSettings.SandboxKey}}' "$2")" "${@:3}"; }

for host in n1 n2; do
    on $host weft containers setup docker
    on $host docker network create -d weft --ipam-driver weft --ipv6 --subnet 172.22.1.0/24 --subnet fd22::/64 shop
done
serve n1 holder --network shop --ip 172.22.1.10 --ip6 fd22::10
serve n1 near --network shop --ip 172.22.1.11 --ip6 fd22::11
serve n2 far --network shop --ip 172.22.1.12 --ip6 fd22::12

for address in 172.22.1.100/24 172.22.1.116/24; do inside n1 holder ip address add $address dev eth0; done
inside n1 holder ip address add fd22::100/64 dev eth0 nodad

# `says ANSWER TARGET CLIENT...`
says() { [[ $("${@:3}" socat -t 2 - "$2" <<<hello) == "$1" ]]; }
clients=("inside n1 near" "inside n2 far" "on n1" "on n2")
all_hear() { for client in "${clients[@]}"; do eventually says "$1" "$2,connect-timeout=2" $client; done; }

# Each address has its own sockets.
for address in 172.22.1.{10,100,116} '[fd22::10]' '[fd22::100]'; do
    [[ $address == *:* ]] && family=6 || family=4
    name=${address//[^0-9]/}
    inside n1 holder socat "TCP$family-LISTEN:7,bind=$address,fork" SYSTEM:"read line; echo $name" &
    inside n1 holder socat "UDP$family-RECVFROM:7,bind=$address,fork" SYSTEM:"read line; echo $name" &
    for protocol in TCP UDP; do all_hear "$name" "$protocol:$address:7"; done
done

# The rules of its container apply to it alone.
inside n1 holder iptables -A INPUT -d 172.22.1.100 -p tcp --dport 80 -j DROP
inside n1 holder iptables -A INPUT -d 172.22.1.116 -p tcp --dport 81 -j REJECT
inside n1 holder socat TCP4-LISTEN:81,fork SYSTEM:'read line; echo $SOCAT_SOCKADDR' &
inside n1 holder iptables -t nat -A PREROUTING -d 172.22.1.100 -p tcp --dport 82 -j REDIRECT --to-ports 81
all_hear 172.22.1.100 TCP:172.22.1.100:81
all_hear 172.22.1.10 TCP:172.22.1.100:82
for client in "${clients[@]}"; do
    not $client curl -fsS -m 1 172.22.1.100
    for address in 172.22.1.{10,116}; do $client curl -fsS -m 9 "$address"; done
    for target in 172.22.1.116:81 172.22.1.10:82; do
        not $client curl -fsS -m 9 $target 2>answer
        grep -q 'Failed to connect' answer
    done
done

# So do those of a client.
inside n2 far sh -ec 'iptables -A OUTPUT -d 172.22.1.116 -j ACCEPT; iptables -A OUTPUT -d 172.22.1.0/24 -j DROP
    iptables -A INPUT -s 172.22.1.116 -j ACCEPT; iptables -A INPUT -s 172.22.1.0/24 -j DROP'
gets n2 far 172.22.1.116
inside n2 far busybox ping -c1 -w5 172.22.1.116
not gets n2 far 172.22.1.10
inside n2 far iptables --flush

# It can be the source of a connection.
inside n1 holder curl -fsS -m 9 --interface 172.22.1.100 172.22.1.11

# It stays on its interface when another network takes the default route.
on n1 docker network create -d weft --ipam-driver weft --ipv6 --subnet 172.22.2.0/24 --subnet fd22:2::/64 a-front
on n1 docker network connect a-front holder
has_moved() { inside n1 holder ip route show default | grep -q eth1; }
eventually has_moved
all_hear 172221100 TCP:172.22.1.100:7
all_hear 172221100 UDP:172.22.1.100:7
all_hear 22100 'TCP:[fd22::100]:7'

# A link-local address works in a subnet, and is reported elsewhere.
on n1 docker network create -d weft --ipam-driver weft plain
serve n1 stray --network plain --link-local-ip 169.254.170.2
eventually answers 'link-local address 169.254.170.2 of the container stray' n1 weft status -o json
on n1 docker rm -f stray
on n1 docker network create -d weft --ipam-driver weft --subnet 169.254.170.0/24 credentials
serve n1 endpoint --network credentials --ip 169.254.170.2
serve n1 task --network credentials
eventually gets n1 task 169.254.170.2
eventually is_healthy n1
