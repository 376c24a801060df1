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

    # The host is the first hop.
    has_first_hop() { inside "$name" busybox traceroute -n -m1 -w2 -q1 203.0.113.10 | grep -q ' ms'; }
    eventually has_first_hop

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

# The host's firewall, and clients behind a container.
sender='import socket, sys, time
client = socket.socket(type=socket.SOCK_DGRAM)
client.settimeout(0.3)
for _ in range(200):
    try:
        client.sendto(b"first", (sys.argv[1], int(sys.argv[2])))
        sys.exit(client.recv(9) != b"first")
    except OSError:
        time.sleep(0.3)
sys.exit("no answer")'
sends=(/usr/bin/python3 -c "$sender")
echo_in() { inside "$1" socat UDP4-RECVFROM:7,fork PIPE & }
# `fails_with TEXT ADDRESS COMMAND...`
fails_with() { [[ $("${@:3}" timeout 30 socat -u "TCP4:$2" - 2>&1) == *"$1" ]]; }

# `check_neighbors NUMBER OPTION...`
check_neighbors() {
    local name=idle$1 prefix=172.23.$1 port=81$1 early
    on n1 docker network create "${@:2}" --subnet "$prefix.0/24" "$name"

    # A flow of the host that is older than the first member reaches it.
    on n1 ip route replace default via 192.168.77.254
    on n1 "${sends[@]}" "$prefix.10" 7 &
    early=$!
    serve n1 "$name" --network "$name" --ip "$prefix.10" -p "${port}0:7/udp"
    echo_in "$name"
    wait $early

    # The host's rules see the subnet, and its rejections arrive.
    eventually on n1 curl -fsS -m 3 "$prefix.10"
    on n1 iptables -A OUTPUT -d "$prefix.0/24" -p tcp -j REJECT
    fails_with refused "$prefix.10:80" on n1
    on n1 iptables -F OUTPUT
    for kind in icmp-port-unreachable tcp-reset; do
        on n1 iptables -A INPUT -p tcp --dport 9 -j REJECT --reject-with $kind
        for host in "$prefix.1" 192.168.77.1; do fails_with refused "$host:9" inside "$name"; done
        on n1 iptables -F INPUT
    done

    # The gateway does not depend on the host's address in its LAN, and passes ufw's test for a local one.
    on n1 iptables -A INPUT -m addrtype ! --dst-type LOCAL -p tcp --dport 7 -j DROP
    on n1 iptables -A INPUT -d 192.168.77.1 -p tcp --dport 7 -j DROP
    [[ $(inside "$name" timeout 30 socat -u "TCP4:$prefix.1:7" -) == host ]]
    on n1 iptables -F INPUT

    # A client behind the container, as in its VPN, reaches the container, its port and a later member.
    touch "$name.netns"
    local behind=(on n1 nsenter --net="$name.netns")
    on n1 unshare --net="$name.netns" true
    inside "$name" sh -ec "echo 1 >/proc/sys/net/ipv4/ip_forward
        ip link add inner up type veth peer name eth0 netns ./$name.netns
        ip address add 10.8.0.1/24 dev inner; iptables -t nat -A POSTROUTING -s 10.8.0.0/24 -o eth0 -j MASQUERADE"
    "${behind[@]}" sh -ec 'ip link set eth0 up; ip address add 10.8.0.2/24 dev eth0; ip route add default via 10.8.0.1'

    "${behind[@]}" "${sends[@]}" "$prefix.11" 7 &
    early=$!
    eventually "${behind[@]}" curl -fsS -m 3 "$prefix.10"
    "${behind[@]}" "${sends[@]}" "$prefix.1" "${port}0"
    serve n1 "$name-later" --network "$name" --ip "$prefix.11"
    echo_in "$name-later"
    wait $early

    # The subnet stays on the host until its network is removed.
    on n1 docker rm -f "$name" "$name-later"
    fails_with 'No route to host' "$prefix.10:80" on n1
    on n1 ip route get "$prefix.10" >answer
    not grep eth0 answer
    on n1 docker network rm "$name"
    eventually answers eth0 n1 ip route get "$prefix.10"
}

check_neighbors 1
check_neighbors 2 -d weft --ipam-driver weft

# The gateway also has the NodePorts.
serve n1 backend --network weft --label app=backend
on n1 weft apply --wait -f - <<END
{apiVersion: v1, kind: Service, metadata: {name: open}, spec: {type: NodePort, selector: {app: backend}, ports: [{port: 80, nodePort: 30080}]}}
END
eventually gets n1 net2 172.22.2.1:30080

# Other networks reach the host there too, with its published ports.
[[ $(inside backend timeout 30 socat -u TCP4:172.22.2.1:7 -) == host ]]
gets n1 backend 172.22.2.1:8020

# An internal network reaches the host, but does not follow its DNAT.
on n1 docker network create -d weft --ipam-driver weft --internal --subnet 172.22.9.0/24 closed
serve n1 closed --network closed
on n2 busybox httpd -p 8000 -h "$lab/rootfs/www"
on n1 iptables -t nat -A PREROUTING -p tcp --dport 7777 -j DNAT --to 192.168.77.2:8000
has_host() { [[ $(inside closed timeout 3 socat -u TCP4:172.22.9.1:7 -) == host ]]; }
eventually has_host
for port in 8010 7777; do
    eventually gets n1 net2 172.22.2.1:$port
    not gets n1 closed 172.22.9.1:$port
done

# Other hosts resolve a name that is no label value.
on n2 weft containers setup docker
serve n2 redis- --network weft
eventually gets n1 backend redis-

# A rule for the name of a network's bridge cannot apply. It is reported, and prevents a new network.
create=(docker network create -d weft --ipam-driver weft -o com.docker.network.bridge.name=br-guest)
on n1 "${create[@]}" guest
serve n1 guest --network guest
on n1 iptables -I DOCKER-USER -i br-guest -d 192.168.0.0/16 -j DROP
eventually answers 'there is no bridge br-guest' n1 weft status -o json
refuses 'there is no bridge br-guest' n1 "${create[@]}" later
on n1 iptables -D DOCKER-USER 1
eventually is_healthy n1
