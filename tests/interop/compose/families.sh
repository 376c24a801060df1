# Follows hosts.sh: in a dual-stack cluster, a network has the families that it enables, as a bridge does.

inside() { on n1 nsenter --net="$(on n1 docker inspect -f '{{.NetworkSettings.SandboxKey}}' "$1")" "${@:2}"; }
# `records CONTAINER TYPE NAME`
records() { inside "$1" dig +short @127.0.0.11 "$2" "$3"; }
has_record() { [[ $(records "${@:1:3}") == "$4"* ]]; }

for host in n1 n2; do
    on $host weft containers setup docker
    create=(on $host docker network create -d weft --ipam-driver weft)
    "${create[@]}" four
    "${create[@]}" --ipv6 dual
    "${create[@]}" --ipv6 --subnet fd01::/64 declared
done
for network in weft four dual declared; do
    serve n1 $network-client --network $network
    serve n2 $network-server --network $network
done

# Names have IPv6 addresses where the network enables it.
eventually has_record dual-client AAAA dual-server fd00:10:244:
eventually has_record declared-client AAAA declared-server fd01::
for network in dual declared; do
    has_record $network-client A $network-server 10.244.
    eventually gets n1 $network-client "http://[$(records $network-client AAAA $network-server)]/"
done
eventually has_record four-client A four-server 10.244.
[[ -z $(records four-client AAAA four-server) ]]

# A server on the internet.
on n1 ip address add 2001:db8::1/64 dev eth0 nodad
on n2 ip address add 2001:db8::2/64 dev eth0 nodad
on n2 busybox httpd -p 8000 -h "$lab/rootfs/www"
for network in weft dual; do eventually gets n1 $network-client 'http://[2001:db8::2]:8000/'; done

# Without IPv6 in the network, nothing can go around a VPN for IPv4. A client gets an error, not a timeout.
is_refused() { [[ $(inside four-client timeout 5 socat -u 'TCP6:[2001:db8::2]:8000' - 2>&1) == *refused ]]; }
eventually is_refused
not inside four-client socat -u - 'UDP6:[2001:db8::2]:8000' <<<datagram
gets n1 four-client 192.168.77.2:8000

# Its published ports still answer IPv6 clients, and a second network can provide IPv6.
serve n1 published --network four -p 8080:80
eventually on n2 curl -gfsS -m 3 'http://[2001:db8::1]:8080/'
on n1 docker network connect dual four-client
eventually gets n1 four-client 'http://[2001:db8::2]:8000/'

# The members of that network are reached through its interface, which now has the default route.
eventually gets n1 four-client "http://[$(records four-client AAAA dual-server)]/"
