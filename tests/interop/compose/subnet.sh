# Follows hosts.sh: what takes time or state in a network with a subnet. Each check is made on a bridge too.

on n1 weft containers setup docker

# `inside CONTAINER COMMAND...`
inside() { on n1 nsenter --net="$(on n1 docker inspect -f '{{.NetworkSettings.SandboxKey}}' "$1")" "${@:2}"; }

# The server streams for 4 s to a client that is silent, and sends once more after 35 s.
streamer='import socket, time
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", 5060))
_, client = server.recvfrom(9)
for _ in range(20):
    server.sendto(b"stream", client)
    time.sleep(0.2)
time.sleep(35)
server.sendto(b"late", client)'
listener='import socket, sys
client = socket.socket(type=socket.SOCK_DGRAM)
client.settimeout(60)
client.connect(("192.168.77.1", int(sys.argv[1])))
client.send(b"play")
assert [client.recv(9) for _ in range(21)] == [b"stream"] * 20 + [b"late"]'

# `check NUMBER OPTION...`
check() {
    local name=net$1 prefix=172.22.$1 port=80$1
    on n1 docker network create "${@:2}" --subnet "$prefix.0/24" "$name"
    serve n1 "$name" --network "$name" -p "${port}0:80" -p "${port}1:7" -p "${port}2:5060/udp"

    # The host reaches the published ports and its own at the gateway.
    eventually on n1 curl -fsS -m 3 "$prefix.1:${port}0"
    eventually answers host n1 socat -u "TCP4:$prefix.1:7" -

    # A container that uses its own published port is a client in its subnet.
    inside "$name" socat TCP4-LISTEN:7,fork SYSTEM:'echo $SOCAT_PEERADDR' &
    is_neighbor() { [[ $(inside "$name" timeout 3 socat -u "TCP4:$1:${port}1" -) == "$prefix".* ]]; }
    for host in 192.168.77.1 "$prefix.1"; do eventually is_neighbor "$host"; done

    # A connection to an address that no member has fails instead of timing out.
    [[ $(inside "$name" timeout 30 socat -u "TCP4:$prefix.99:80" - 2>&1) == *'No route to host' ]]

    # A UDP server keeps its source while another member starts, and through a pause.
    inside "$name" /usr/bin/python3 -c "$streamer" &
    is_bound() { [[ $(inside "$name" ss -lun) == *:5060* ]]; }
    eventually is_bound
    nsenter --net="$lab/ns/underlay" /usr/bin/python3 -c "$listener" "${port}2" &
    listeners+=($!)
    serve n1 "$name-member" --network "$name"
}

on n1 socat TCP4-LISTEN:7,fork SYSTEM:'echo host' &
listeners=()
check 1
check 2 -d weft --ipam-driver weft
for pid in "${listeners[@]}"; do wait "$pid"; done

# A rule for the name of a network's bridge cannot apply. It is reported, and prevents a new network.
create=(docker network create -d weft --ipam-driver weft -o com.docker.network.bridge.name=br-guest)
on n1 "${create[@]}" guest
serve n1 guest --network guest
on n1 iptables -I DOCKER-USER -i br-guest -d 192.168.0.0/16 -j DROP
eventually answers 'there is no bridge br-guest' n1 weft status -o json
refuses 'there is no bridge br-guest' n1 "${create[@]}" later
on n1 iptables -D DOCKER-USER 1
eventually is_healthy n1
