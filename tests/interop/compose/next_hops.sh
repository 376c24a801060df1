# A container routes through another one, as through a VPN client.

inside() { on n1 nsenter --net="$(on n1 docker inspect -f '{{.NetworkSettings.SandboxKey}}' "$1")" "${@:2}"; }
far() { on n1 nsenter --net=/run/far "$@"; }

for host in n1 n2; do
    on $host weft containers setup docker
    on $host docker network create -d weft --ipam-driver weft --subnet 172.20.0.0/24 stack
done
serve n1 vpn --network stack --ip 172.20.0.50 --label app=vpn
serve n1 app --network stack --ip 172.20.0.6
serve n1 other --network stack
serve n2 remote --network stack --ip 172.20.0.51

# Behind the gateway is a server at 10.13.13.2, and at the address of a host on the internet.
on n1 sh -ec 'touch /run/far; unshare --net=/run/far true'
open_vpn() {
    inside vpn sh -ec 'echo 1 >/proc/sys/net/ipv4/ip_forward
        ip link add wg0 up type veth peer name wg0 netns /run/far
        ip address add 10.13.13.1/24 dev wg0
        ip route add 203.0.113.10 via 10.13.13.2
        nsenter --net=/run/far sh -ec "ip link set wg0 up; ip address add 10.13.13.2/24 dev wg0
            ip address add 203.0.113.10/32 dev wg0; ip route add default via 10.13.13.1"'
}
open_vpn
for port in 80 81; do far busybox httpd -p $port -h "$lab/rootfs/www"; done

for hop in 172.20.0.50 "$(address n1 vpn stack)"; do
    eventually inside app ip route add 10.13.13.0/24 via "$hop"
    eventually gets n1 app 10.13.13.2
    inside app busybox ping -c1 -w5 -s 3000 10.13.13.2
    inside app ip route delete 10.13.13.0/24
    not gets n1 app 10.13.13.2
done

# A tunnel may use addresses of the Service range.
inside vpn ip address add 10.100.0.1/24 dev wg0
far ip address add 10.100.0.2/24 dev wg0
gets n1 vpn 10.100.0.2

# The default route works too, and the gateway's side can connect, but only to its clients.
inside app ip route replace default via 172.20.0.50
eventually gets n1 app 203.0.113.10:81
eventually gets n1 app remote
eventually far curl -fsS -m 3 "$(address n1 app stack)"
inside other nft 'table ip seen { chain in { type filter hook input priority 0; ip saddr 10.13.13.2 counter; }; }'
not far curl -fsS -m 2 "$(address n1 other stack)"
inside other nft list table ip seen | grep 'packets 0 '
eventually is_healthy n1

# The gateway's own rules see and name the addresses in the subnet.
far curl -fsS -m 3 172.20.0.6
inside vpn iptables -A FORWARD -s 172.20.0.6 -j DROP
not gets n1 app 10.13.13.2
inside vpn iptables -F
inside vpn iptables -t nat -A PREROUTING -i wg0 -p tcp --dport 88 -j DNAT --to 172.20.0.6:80
far curl -fsS -m 3 10.13.13.1:88
far ip route delete default
not gets n1 app 10.13.13.2
inside vpn iptables -t nat -A POSTROUTING -s 172.20.0.0/24 -o wg0 -j MASQUERADE
gets n1 app 10.13.13.2

# Policies see traffic between the two containers.
on n1 weft apply --wait -f - <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: vpn}
spec: {podSelector: {matchLabels: {app: vpn}}, ingress: [{ports: [{port: 81}]}]}
END
eventually not gets n1 app 10.13.13.2
gets n1 app 10.13.13.2:81

# Nothing leaves through the host while the gateway is down, and the route outlasts both restarts.
on n1 docker stop vpn
not inside app busybox ping -c1 -w2 203.0.113.10
not inside app busybox ping -c1 -w2 -I 172.20.0.6 203.0.113.10
eventually answers 'has 172.20.0.50 as a gateway' n1 weft status -o json
on n1 docker start vpn
eventually not far ip link show wg0
open_vpn
eventually gets n1 app 10.13.13.2:81
crash n1 weftd
start_weftd n1
eventually gets n1 app 10.13.13.2:81

# The subnet's own gateway is the host.
inside app ip route add 192.168.77.0/24 via 172.20.0.1
eventually inside app busybox ping -c1 -w2 192.168.77.2

# A container routes between two networks, without NAT.
on n1 docker network create -d weft --ipam-driver weft --subnet 172.21.0.0/24 beyond
on n1 docker network connect --ip 172.21.0.11 beyond other
serve n1 behind --network beyond --ip 172.21.0.5
inside other sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
eventually inside app ip route add 172.21.0.0/24 via "$(on n1 docker exec app resolve other)"
eventually inside behind ip route add 172.20.0.0/24 via 172.21.0.11
eventually gets n1 app 172.21.0.5
eventually gets n1 behind 172.20.0.6
gets n1 app 172.21.0.11
gets n1 behind "$(on n1 docker exec app resolve other)"

# The gateway may be in a network that does not have the default route.
on n1 docker network create -d weft --ipam-driver weft --subnet 172.19.0.0/24 alpha
serve n1 both --network alpha -p 8080:80
on n1 docker network connect stack both
for host in 172.19.0.1 172.20.0.1; do eventually gets n1 both $host:8080; done

eventually inside both ip route add 203.0.113.10 via 172.20.0.50
eventually gets n1 both 203.0.113.10:81
inside both ip route delete 203.0.113.10
eventually not gets n1 both 203.0.113.10:81

inside both ip route replace default via 172.20.0.50
eventually gets n1 both 203.0.113.10:81
for name in remote other; do gets n1 both $name; done
gets n1 other both
on n1 docker rm -f both

# A gateway on another host is reported.
inside app ip route add 10.14.0.0/24 via 172.20.0.51
eventually answers 'has 172.20.0.51 as a gateway' n1 weft status -o json
inside app ip route delete 10.14.0.0/24
eventually is_healthy n1
not grep 'container starts before' n1/weftd.log
