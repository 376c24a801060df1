# Follows hosts.sh: like any pod, a Docker container under an egress policy resolves external names
# only if its rules admit an external address.
# shellcheck shell=bash

# Docker asks a name server on another machine from inside the container.
on n1 nsenter --net="${lab:?}/ns/underlay" dnsmasq -C /dev/null --no-resolv --pid-file= --local=/#/ \
    --host-record=remote.example,192.0.2.8
on n1 sh -c 'echo nameserver 192.168.77.254 >/etc/resolv.conf'
crash n1 weftd
start_weftd n1

on n1 weft containers setup docker
serve n1 client --network weft --label app=client
serve n1 server --network weft
eventually resolves n1 client remote.example 192.0.2.8
eventually gets n1 client server
server=$(address n1 server weft)

on n1 weft apply --wait -f - <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec: {podSelector: {matchLabels: {app: client}}, policyTypes: [Egress]}
END
eventually not gets n1 client server
eventually not resolves n1 client remote.example 192.0.2.8

# Docker asks a name server on the host's loopback address from the host, where no policy applies.
on n1 sh -c 'echo nameserver 127.0.0.53 >/etc/resolv.conf'
serve n1 closed --network weft --label app=client
serve n1 open --network weft
eventually resolves n1 closed server "$server"
eventually resolves n1 open outside.example 192.0.2.7

# Docker's resolver cannot be asked directly either: at its real port, or from the address of Weft's own queries.
in_network_of() { on n1 nsenter -n -t "$(on n1 docker inspect -f '{{.State.Pid}}' "$1")" "${@:2}"; }
asks_docker() { in_network_of "$1" dig +short +tries=1 +time=1 @127.0.0.11 "${@:2}" outside.example | grep -qx 192.0.2.7; }
real_port() { in_network_of "$1" ss -Hlnup | sed -n 's/.*127.0.0.11:\([0-9]*\) .*dockerd.*/\1/p'; }
eventually asks_docker open -b 127.119.0.1
eventually asks_docker open -p "$(real_port open)"
eventually not asks_docker closed -b 127.119.0.1
not asks_docker closed -b 127.119.0.1 +tcp
not asks_docker closed -p "$(real_port closed)"

on n2 weft containers setup docker
serve n2 far --network weft
far=$(address n2 far weft)
eventually resolves n1 closed far "$far"

# Without the daemon, the relay gets the cluster's names from the other node.
crash n1 weftd
eventually resolves n1 closed far "$far"
eventually resolves n1 open outside.example 192.0.2.7
not resolves n1 closed outside.example 192.0.2.7

# Without any daemon, only the open container returns to Docker's resolver.
crash n2 weftd
eventually not resolves n1 open far "$far"
eventually resolves n1 open outside.example 192.0.2.7
for _ in 1 2; do not resolves n1 closed outside.example 192.0.2.7; done

on n1 sh -c 'echo nameserver 192.168.77.254 >/etc/resolv.conf'
for host in n1 n2; do start_weftd $host; done
eventually answers '"ready": *true' n1 weft status -o json

on n1 weft apply --wait -f - <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: remote}
spec: {podSelector: {}, policyTypes: [Egress], egress: [{to: [{ipBlock: {cidr: 192.0.2.8/32}}]}]}
END
eventually resolves n1 client remote.example 192.0.2.8

# A container that has lost its restriction falls back to Docker too.
eventually answers 'daddr @served' n1 nsenter -n -t "$(on n1 docker inspect -f '{{.State.Pid}}' closed)" nft list table inet weft-dns
for host in n1 n2; do crash $host weftd; done
eventually resolves n1 closed outside.example 192.0.2.7
