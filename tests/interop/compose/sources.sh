# Follows hosts.sh: programs that depend on a source address. Each check is made on bridges too.

for host in n1 n2; do on $host weft containers setup docker; done

# `inside HOST CONTAINER COMMAND...`
inside() { on "$1" nsenter --net="$(on "$1" docker inspect -f '{{.NetworkSettings.SandboxKey}}' "$2")" "${@:3}"; }

# Like Corosync, it accepts only its peer's address. It ends once the peer has heard it too.
peer='import socket, sys, time
port = int(sys.argv[2])
own = socket.socket(type=socket.SOCK_DGRAM)
own.settimeout(0.3)
own.bind(("", port))
own.connect((sys.argv[1], port))
state = confirmed = 0
deadline = time.monotonic() + 60
while confirmed < 10:
    assert time.monotonic() < deadline
    try:
        own.send(bytes([state]) * 3000)
        state = min(own.recv(9999)[0] + 1, 2)
    except OSError:
        pass
    confirmed += state == 2
    time.sleep(0.1)'

# `check_peers PORT OPTION...`
check_peers() {
    local name=peer$1 first
    for host in n1 n2; do
        on $host docker network create "${@:2}" "$name"
        serve $host "$name-$host" --network "$name" -p "$1:$1/udp"
    done

    inside n1 "$name-n1" /usr/bin/python3 -c "$peer" 192.168.77.2 "$1" &
    first=$!
    inside n2 "$name-n2" /usr/bin/python3 -c "$peer" 192.168.77.1 "$1"
    wait $first
}

weft=(-d weft --ipam-driver weft)
check_peers 5401
check_peers 5402 "${weft[@]}"
check_peers 5403 "${weft[@]}" --subnet 172.22.3.0/24

# Like VRRP with `unicast_peer`, it has no ports, and sends from its address in the subnet.
portless='import socket, sys, time
own = socket.socket(type=socket.SOCK_RAW, proto=112)
own.settimeout(0.3)
own.bind((sys.argv[1], 0))
state = confirmed = 0
deadline = time.monotonic() + 60
while confirmed < 10:
    assert time.monotonic() < deadline
    try:
        packet, (source, _) = own.recvfrom(99)
        assert source == sys.argv[2]
        state = min(packet[-1] + 1, 2)
    except TimeoutError:
        pass
    own.sendto(bytes([state]) * 20, (sys.argv[2], 0))
    confirmed += state == 2
    time.sleep(0.1)'

# `check_portless NAME PREFIX OPTION...`
check_portless() {
    local first
    on n1 docker network create "${@:3}" --subnet "$2.0/24" "$1"
    for number in 21 22; do serve n1 "$1$number" --network "$1" --ip "$2.$number"; done
    eventually gets n1 "${1}21" "$2.22"

    inside n1 "${1}21" /usr/bin/python3 -c "$portless" "$2.21" "$2.22" &
    first=$!
    inside n1 "${1}22" /usr/bin/python3 -c "$portless" "$2.22" "$2.21"
    wait $first
}

check_portless linux 172.22.5
check_portless routers 172.22.6 "${weft[@]}"

# It keeps one flow, which may be older than the rules.
client='import socket, sys
client = socket.socket(type=socket.SOCK_DGRAM)
client.settimeout(0.3)
client.bind((sys.argv[1], 0))
for _ in range(int(sys.argv[2])):
    client.sendto(b"bound", ("192.168.77.254", 7))
    try:
        sys.exit(client.recv(9) != b"bound")
    except TimeoutError:
        pass
sys.exit("no answer")'
on n1 nsenter --net="$lab/ns/underlay" socat UDP4-RECVFROM:7,fork PIPE &

# `check_bound NAME OPTION...`. Docker gives the default route to the first network by name.
check_bound() {
    on n1 docker network create "${@:2}" "$1"
    serve n1 "$1" --network "$1"
    on n1 docker network connect zone "$1"
    inside n1 "$1" /usr/bin/python3 -c "$client" "$(address n1 "$1" zone)" 200

    # A program that binds the address of a VPN does not get around it.
    inside n1 "$1" sh -ec 'ip tuntap add vpn mode tun; ip address add 10.8.0.2/32 dev vpn'
    [[ $(inside n1 "$1" /usr/bin/python3 -c "$client" 10.8.0.2 25 2>&1) == *'no answer' ]]
}

on n1 docker network create zone
check_bound bridged
check_bound plain "${weft[@]}"
check_bound numbered "${weft[@]}" --subnet 172.22.4.0/24
