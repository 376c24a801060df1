# Starts the same containers on Docker's bridges and on Weft. Every client tries every address and port,
# and the two lists of answers, each with its server, address and client, must be equal.

clients=(web api db other n1 outside)
targets=(172.22.1.{5,6,9}:7 172.22.2.{6,7}:7 172.22.3.8:7 192.168.77.1:{7,8007} 127.0.0.1:{8007,8008})
declare -A gateway=([web]=172.22.1.1 [api]=172.22.1.1 [db]=172.22.2.1 [other]=172.22.3.1)

# Removes the differences that the manual states: the host's servers do not see the gateway's address, and a container that
# uses a published port is not seen as the gateway. On a bridge, the host answers UDP from the wrong address.
# Docker's versions disagree on whether an internal network reaches the host's other addresses.
comparable() {
    sed -E 's/: n1 at [^ ]+/: n1/
        /^(web|api|db|other) to [^ ]+:8007/ s/ for .*//
        /^(web|api|db|other) to UDP4:192/d
        /^db to TCP4:192.168.77.1:7:/d'
}

# `within CLIENT COMMAND...`
within() {
    case $1 in
    n1) on n1 "${@:2}" ;;
    outside) on n1 nsenter --net="$lab/ns/underlay" "${@:2}" ;;
    *) on n1 nsenter --net="$(<"$1.netns")" "${@:2}" ;;
    esac
}

listen() {
    within "$1" socat TCP4-LISTEN:7,fork,reuseaddr SYSTEM:"read line; echo $1 at \$SOCAT_SOCKADDR for \$SOCAT_PEERADDR" &
    # socat's children would take each other's datagrams.
    within "$1" /usr/bin/python3 -c 'import socket, sys
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", 7))
while True:
    _, client = server.recvfrom(99)
    server.sendto(f"{sys.argv[2]} for {client[0]}\n".encode(), client)' echo "$1" &
}

start() {
    on n1 docker network create "$@" --subnet 172.22.1.0/24 front
    on n1 docker network create "$@" --subnet 172.22.2.0/24 --internal back
    on n1 docker network create "$@" --subnet 172.22.3.0/24 apart
    serve n1 web --network front --ip 172.22.1.5 -p 0.0.0.0:8007:7 -p 0.0.0.0:8007:7/udp
    serve n1 api --network front --ip 172.22.1.6
    on n1 docker network connect --ip 172.22.2.6 back api
    serve n1 db --network back --ip 172.22.2.7
    serve n1 other --network apart --ip 172.22.3.8 -p 127.0.0.1:8008:7 -p 127.0.0.1:8008:7/udp

    for name in web api db other; do
        on n1 docker inspect -f '{{.NetworkSettings.SandboxKey}}' $name >$name.netns
        listen $name
    done
}

# Prints the answers, without those that are missing.
survey() (
    set +x
    for client in "${clients[@]}"; do
        own=()
        [[ ! -v gateway[$client] ]] || own=("${gateway[$client]}":{7,8007})
        for target in "${targets[@]}" "${own[@]}"; do
            for protocol in TCP4 UDP4; do
                echo hello | within "$client" timeout 3 socat -t 2 - "$protocol:$target" 2>/dev/null |
                    sed "s/^/$client to $protocol:$target: /" &
            done
        done
        wait
    done | comparable | sort
)

# Prints what the host's own rules for the subnets do.
host_rules() (
    ask() { echo "$1: $(echo hello | within "$2" timeout 3 socat -t 2 - "TCP4:$3" 2>&1 | grep -oE 'for .*|refused|unreachable')"; }
    # `with TABLE RULE... NAME CLIENT TARGET`
    with() {
        on n1 iptables -t "$1" -I "${@:2:$#-4}"
        ask "${@:$#-2}"
        on n1 iptables -t "$1" -D "${@:2:$#-4}"
    }
    world=$outside:7 published=192.168.77.1:8007

    with filter DOCKER-USER -s 172.22.1.0/24 -j REJECT reject web $world
    with filter DOCKER-USER -s 172.22.1.0/24 -j REJECT 'reject for others' other $world
    with filter DOCKER-USER -d 172.22.1.5 -p tcp --dport 7 -j DROP 'closed port' outside $published
    with nat POSTROUTING -s 172.22.1.5 -j SNAT --to 192.168.77.50 snat web $world
    with nat PREROUTING -s 172.22.1.0/24 -p tcp --dport 9 -j REDIRECT --to-ports 7 redirect web $outside:9

    on n1 iptables -I DOCKER-USER -d 172.22.1.6 -j ACCEPT
    with nat PREROUTING -d 192.168.77.50 -j DNAT --to 172.22.1.6 dnat outside 192.168.77.50:7
    on n1 iptables -D DOCKER-USER -d 172.22.1.6 -j ACCEPT

    on n1 ip rule add from 172.22.1.0/24 to "$outside" prohibit
    ask 'routing rule' web $world
    on n1 ip rule delete from 172.22.1.0/24
    ask 'no rule' web $world

    within web ip -o route get "$outside" | grep -o 'src [^ ]*'
    within web ip -4 -o address show eth0 | grep -m1 -o 'inet [^ ]*'
)

outside=$(within outside ip -4 -o address | grep -oP 'inet \K192\.168\.77\.\d+')
on n1 ip address add 192.168.77.50/24 dev eth0
within outside socat TCP4-LISTEN:7,fork,reuseaddr SYSTEM:'read line; echo for $SOCAT_PEERADDR' &
listen n1

start
is_complete() { survey >first && survey >on-bridge && cmp first on-bridge; }
eventually is_complete
host_rules >>on-bridge
grep 'db to TCP4:172.22.2.6:7: api at 172.22.2.6 for 172.22.2.7' on-bridge
grep 'snat: for 192.168.77.50' on-bridge
grep "dnat: for $outside" on-bridge
on n1 pkill -f ' echo (web|api|db|other)( |$)'
on n1 docker rm -f web api db other
on n1 docker network rm front back apart

on n1 weft containers setup docker
start -d weft --ipam-driver weft
is_as_on_bridge() { { survey; host_rules; } >on-weft && diff on-bridge on-weft >answer; }
eventually is_as_on_bridge

# A rule for the pods misses such containers, which is reported.
on n1 iptables -I DOCKER-USER -s 10.244.0.0/16 -d 192.0.2.9 -j DROP
eventually answers 'misses the containers in 172.22.' n1 weft status -o json
on n1 iptables -I DOCKER-USER -s 172.22.0.0/16 -d 192.0.2.9 -j DROP
eventually is_healthy n1

# A policy's check of the default route accepts the address in the subnet.
on n1 weft apply --wait -f - <<END
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: out}, spec: {podSelector: {}, egress: [{}], policyTypes: [Egress]}}
END
# Docker gives the default route to the first network by name.
on n1 docker network create aaa
on n1 docker network connect aaa other
eventually answers 'default/other bypasses' n1 weft status -o json
on n1 docker network disconnect aaa other
eventually is_healthy n1

# A bridge that has a network's subnet is reported.
on n1 ip link add br-rival type bridge
on n1 ip address add 172.22.3.1/24 dev br-rival
eventually answers 'the host has 172.22.3.1' n1 weft status -o json
on n1 ip link delete br-rival

# So is a network behind the router that the Service range hides.
names_range() { not gets n1 web 10.100.5.5 && answers 'in 10.96.0.0/12 that no Service has' n1 weft status -o json; }
eventually names_range
