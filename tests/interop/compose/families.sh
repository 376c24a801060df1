# Follows hosts.sh: in a dual-stack cluster, a network has the families that it enables, as a bridge does.

inside() { on n1 nsenter --net="$(on n1 docker inspect -f '{{.NetworkSettings.SandboxKey}}' "$1")" "${@:2}"; }
# `records CONTAINER TYPE NAME`
records() { inside "$1" dig +short @127.0.0.11 "$2" "$3"; }
has_record() { [[ $(records "${@:1:3}") == "$4"* ]]; }

for host in n1 n2; do
    on $host weft containers setup docker
    create=(on $host docker network create -d weft --ipam-driver weft)
    "${create[@]}" four
    "${create[@]}" --subnet fd02::/64 unused
    "${create[@]}" --ipv6 dual
    "${create[@]}" --ipv6 --subnet fd01::/64 declared
done
for network in weft four unused dual declared; do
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
for network in four unused; do
    eventually has_record $network-client A $network-server 10.244.
    [[ -z $(records $network-client AAAA $network-server) ]]
done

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

# That includes the addresses of NAT64, which may also be local ones.
for address in 64:ff9b::c000:207 fd64::c000:207; do
    on n2 ip address add $address dev eth0 nodad
    on n1 ip route add $address via 2001:db8::2
    eventually gets n1 dual-client "http://[$address]:8000/"
    not gets n1 four-client "http://[$address]:8000/"
done

# Scripts pass on the result of `hostname -i`, so a container's own name has only its network's families.
eventually not on n1 docker exec four-client grep fd00: /etc/hosts
on n1 docker exec four-client grep 10.244. /etc/hosts
on n1 docker exec dual-client grep fd00: /etc/hosts

# A container that disables IPv6 has no such address.
serve n2 disabled --network dual --sysctl net.ipv6.conf.all.disable_ipv6=1
eventually has_record dual-client A disabled 10.244.
eventually not has_record dual-client AAAA disabled fd00:

# The host's long datagrams reach a published port in both families.
on n1 docker run -d --stop-timeout 0 --name sink --network dual -p 8090:80/udp busybox sleep 999
inside sink socat -b 65000 UDP6-RECVFROM:80,fork PIPE &
echoes() { [[ $(head -c "$2" /dev/zero | on n1 socat -b 65000 - "UDP:$1:8090" | wc -c) == "$2" ]]; }
for host in 192.168.77.1 127.0.0.1 '[2001:db8::1]' '[::1]'; do
    for len in 1000 1420 4000; do eventually echoes "$host" $len; done
done

# Its published ports still answer IPv6 clients, and a second network can provide IPv6.
serve n1 published --network four -p 8080:80
eventually on n2 curl -gfsS -m 3 'http://[2001:db8::1]:8080/'
on n1 docker network connect dual four-client
eventually gets n1 four-client 'http://[2001:db8::2]:8000/'

# The members of that network are reached through its interface, which now has the default route.
eventually gets n1 four-client "http://[$(records four-client AAAA dual-server)]/"
