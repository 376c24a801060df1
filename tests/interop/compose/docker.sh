# Docker containers beside bridges, policies and the host's own programs.

for host in n1 n2; do on $host weft containers setup docker; done
like_an_id=$(on n1 docker network inspect -f '{{.Id}}' weft | cut -c-4)
on n1 weft containers setup docker --name "$like_an_id"
answers " $like_an_id " n1 docker network ls
refuses 'ipam: {driver: weft}' n1 docker network create --driver weft incomplete
refuses NetworkPolicy n1 docker network create -d weft --ipam-driver weft -o com.docker.network.bridge.enable_icc=false apart
on n1 docker network create -d weft --ipam-driver weft --subnet 172.28.0.0/16 --gateway 172.28.0.1 --aux-address a=172.28.1.5 unused

# Unpublished ports in the default network are closed to a machine with a route through any host.
serve n2 unpublished --network weft
closed=$(address n2 unpublished weft)
eventually on n1 curl -fsS -m 3 "$closed"
for host in 2 1; do
    nsenter --net="$lab/ns/underlay" ip route replace "$closed" via 192.168.77.$host
    not is_published "$closed"
done
nsenter --net="$lab/ns/underlay" ip route delete "$closed"
on n2 docker rm -f unpublished

# A firewall rule for the subnet that Docker shows admits no external client, also with a VPN's routes where Docker allows it.
shown_subnet() { on n1 docker network inspect -f '{{(index .IPAM.Config 0).Subnet}}' "$1"; }
version=$(on n1 docker version -f '{{.Server.Version}}')
on n1 docker network create -d weft --ipam-driver weft plain
on n1 ip route add 128.0.0.0/1 dev eth0
on n1 timeout 60 docker network create -d weft --ipam-driver weft beside-vpn
on n1 ip route delete 128.0.0.0/1
if ((${version%%.*} >= 27)); then
    [[ "$(shown_subnet plain) $(shown_subnet beside-vpn)" == '10.244.0.0/16 10.244.0.0/16' ]]
else
    [[ $(shown_subnet plain) == 192.0.0.8/32 ]]
fi

# A selector finds the last of many labels from another host, and a label cannot join a network.
for number in $(seq 60); do echo "traefik.http.routers.route-$number.entrypoints=websecure"; done >labels
serve n2 far --network weft --network-alias my_db.example --hostname distant --label-file labels --label network.weft.io/other=member
far=$(address n2 far weft)
on n1 weft apply --wait -f - <<END
apiVersion: v1
kind: Service
metadata: {name: api}
spec: {selector: {traefik.http.routers.route-60.entrypoints: websecure}, ports: [{port: 80}]}
END
serve n1 near --network weft --label app=near -p 8081:80
near=$(address n1 near weft)
eventually gets n1 near api
eventually resolves n1 near my_db.example "$far"
eventually resolves n1 near distant "$far"
on n1 docker exec near resolve api.default
not answers weft.io/other n1 weft pods -o json
on n1 weft trace --from default/near --to default/far --port 80

# A container's own name has its plain address, and loses it with the network.
answers '^10.244.[0-9.]*\s' n1 docker run --rm --hostname own --network weft busybox busybox grep own /etc/hosts
not grep ::ffff answer
serve n1 leaving --hostname own --network plain
on n1 docker network connect weft leaving
left=$(address n1 leaving plain)
on n1 docker network disconnect plain leaving
eventually not answers "^$left\s" n1 docker exec leaving busybox cat /etc/hosts
on n1 docker rm -f leaving

# A name in two networks means the container in the first. An alias hides only the addresses of a public name.
serve n1 one --network beside-vpn --network-alias db
serve n1 two --network plain --network-alias db --network-alias outside.example
serve n1 asker --network plain
on n1 docker network connect beside-vpn asker
eventually resolves n1 asker db "$(on n1 docker exec asker resolve one)"
asker=(n1 nsenter --net="$(on n1 docker inspect -f '{{.NetworkSettings.SandboxKey}}' asker)" dig +short @127.0.0.11)
answers "$(address n1 two plain)" "${asker[@]}" outside.example
answers spf1 "${asker[@]}" outside.example TXT
on n1 docker rm -f one two asker

# A restarted container keeps its address.
on n2 docker restart far
[[ $(address n2 far weft) == "$far" ]]
eventually gets n1 near far

# Other nodes admit it at once, also if it has a published port or is replaced by one with other labels.
pending() { on n1 weft counters | grep policy_pending || true; }
for host in n1 n2; do on $host weft containers setup docker --name shop; done
serve n2 stock --network shop
serve n1 till --network shop --label version=1 -p 8084:80
till=$(address n1 till shop)
eventually gets n1 till stock
for change in restart replace; do
    if [[ $change == restart ]]; then
        on n1 docker restart till
    else
        on n1 docker rm -f till
        serve n1 till --network shop --label version=2 -p 8084:80
    fi
    [[ $(address n1 till shop) == "$till" ]]
    before=$(pending)
    eventually gets n1 till stock
    [[ $(pending) == "$before" ]]
done
on n1 docker rm -f till
on n2 docker rm -f stock

# External names resolve even if an internal network has joined first.
on n2 docker network create -d weft --ipam-driver weft --internal inner
serve n2 mixed --network inner -p 8083:80
on n2 docker network connect weft mixed
eventually resolves n2 mixed outside.example 192.0.2.7

# A policy with domain names sees a container's lookups.
serve n2 confined --network weft --label app=confined
on n2 weft apply --wait -f - <<END
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: names}
spec:
  tier: Admin
  priority: 1
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: confined}}}}
  egress: [{action: Accept, to: [{domainNames: [outside.example]}]}, {action: Deny, to: [{networks: [0.0.0.0/0]}]}]
END
eventually resolves n2 confined outside.example 192.0.2.7
answers 'looked up as outside.example' n2 weft explain --from default/confined --to 192.0.2.7 --port 80
on n2 weft delete clusternetworkpolicy names --wait
on n2 docker rm -f confined

# The host's name servers never see the queries of a container that has its own.
serve n2 secretive --network inner --dns 127.0.0.1
on n2 docker network connect weft secretive
eventually resolves n2 secretive far "$far"
not resolves n2 secretive outside.example 192.0.2.7
on n2 docker rm -f secretive

# A fixed IPv6 address works on another host.
for host in n1 n2; do on $host docker network create -d weft --ipam-driver weft --ipv6 --subnet fd01::/64 six; done
serve n2 six --network six --ip6 fd01::9
eventually on n1 docker run --rm --network six busybox sh -c 'timeout 3 wget -qO- http://[fd01::9]/ || exit 1'
eventually on n2 curl -gfsS -m 3 'http://[fd01::9]/'
firewall=(on n2 nsenter --net="$(on n2 docker inspect -f '{{.NetworkSettings.SandboxKey}}' six)" ip6tables)
"${firewall[@]}" -A INPUT -p tcp --dport 80 -j REJECT
serve n1 rejected --network six
eventually refuses refused n1 docker exec rejected sh -c 'timeout 3 wget -qO- http://[fd01::9]/ || exit 1'
"${firewall[@]}" -F
on n1 docker rm -f rejected

# A container opens IPv6 connections from its address in the network that it shares with the server.
serve n1 twice --network weft
on n1 docker network connect six twice
own=(n1 nsenter --net="$(on n1 docker inspect -f '{{.NetworkSettings.SandboxKey}}' twice)")
server=$(on n2 docker exec six ip -6 address | grep -Eo 'fd00:10:244:[0-9a-f:]+')
eventually answers 'dev eth1' "${own[@]}" ip -6 route get "$server"
eventually gets n1 twice "http://[$server]/"
on n1 docker rm -f twice
on n2 docker rm -f six

# A machine with a route reaches no network, until a setting opens one. That never opens an internal one.
for network in weft inner; do nsenter --net="$lab/ns/underlay" ip route add "$(address n2 mixed $network)" via 192.168.77.2; done
not is_published "$(address n2 mixed weft)"
route_to_weft() {
    crash "$1" weftd
    printf '[routing]\nrouted_networks = ["weft", "inner"]\n' | on "$1" tee -a /etc/weft/weft.toml
    start_weftd "$1"
    eventually answers '"ready": *true' "$1" weft status -o json
}
for host in n1 n2; do route_to_weft $host; done
eventually is_published "$(address n2 mixed weft)"
not is_published "$(address n2 mixed inner)"

# Its port closes when only the internal network is left.
is_published 192.168.77.2:8083
on n2 docker network disconnect weft mixed
not is_published 192.168.77.2:8083
on n2 docker rm -f mixed

# A container's first query is already answered, and TCP reaches both resolvers.
answers "$far" n1 docker run --rm --network weft busybox resolve far
inside=(n1 nsenter --net="$(on n1 docker inspect -f '{{.NetworkSettings.SandboxKey}}' near)")
answers "$far" "${inside[@]}" dig +short +tcp @127.0.0.11 far
answers 192.0.2.7 "${inside[@]}" dig +short +tcp @127.0.0.11 outside.example
# Names resolve while many queries wait for a dead upstream.
on n1 iptables -I INPUT -d 127.0.0.53 -j DROP
on "${inside[@]}" bash -c 'for count in $(seq 30); do
    for query in $(seq 10); do printf "\0\1\1\0\0\1\0\0\0\0\0\0\1a\3org\0\0\1\0\1" >/dev/udp/127.0.0.11/53; done
    dig +short +tries=1 @127.0.0.11 far
done' >answer
[[ $(grep -c "^$far$" answer) == 30 ]]
on n1 iptables -D INPUT 1
# A VPN client that disables IPv6 has none.
on n1 docker run --rm --network weft --sysctl net.ipv6.conf.all.disable_ipv6=1 busybox busybox ip address >answer
not grep inet6 answer
# A VPN client that deletes the default route finds no second one.
for family in -4 -6; do [[ $(on "${inside[@]}" ip $family route show default | wc -l) == 1 ]]; done
# Its routes also apply to the container's own address, but not to the cluster.
on "${inside[@]}" sh -ec 'ip link add vpn up type bridge; ip route add 0.0.0.0/1 dev vpn'
answers 'dev vpn' "${inside[@]}" ip route get 10.8.0.2 from "$near"
gets n1 near far
# So do wg-quick's rules, which exempt only the main table's subnets.
on "${inside[@]}" sh -c 'echo 0 >/proc/sys/net/ipv6/conf/vpn/disable_ipv6'
for family in -4 -6; do
    on "${inside[@]}" ip $family route add default dev vpn table 51820
    on "${inside[@]}" ip $family rule add not fwmark 51820 table 51820
    on "${inside[@]}" ip $family rule add table main suppress_prefixlength 0
done
answers 'dev vpn' "${inside[@]}" ip route get 203.0.113.10
eventually gets n1 near "$far"
eventually gets n2 far "$near"
eventually answers 'dev eth0' "${inside[@]}" ip route get "$(on n2 docker inspect -f '{{.NetworkSettings.Networks.weft.GlobalIPv6Address}}' far)"
for family in -4 -6; do on "${inside[@]}" ip $family rule delete table 51820; done
on "${inside[@]}" ip link delete vpn
answers far.weft "${inside[@]}" dig +short @127.0.0.11 -x "$far"
on "${inside[@]}" nft delete table inet weft-dns
eventually resolves n1 near far "$far"

# Ports are published on every address, unless a program of the host has them.
on n1 ip address add 192.168.77.101/24 dev eth0
eventually is_published 192.168.77.101:8081
for host in 127.0.0.1 127.0.1.1 127.200.0.9 172.17.0.1; do on n1 curl -fsS -m 5 $host:8081; done
for number in 2 3; do
    on n1 docker run -d --stop-timeout 0 --name local$number --network weft -p 127.0.0.$number:8090:80 \
        busybox sh -c "echo page$number >/index.html; exec httpd -f -h /"
done
for number in 2 3; do eventually answers page$number n1 curl -fsS -m 5 127.0.0.$number:8090; done
for host in 127.0.0.1 127.0.0.4 192.168.77.1; do not on n1 curl -fsS -m 5 $host:8090; done
on n1 docker rm -f local2 local3
not on n1 curl -fsS -m 5 127.0.0.2:8090
gateway=$(on "${inside[@]}" ip -4 route show default | cut -d' ' -f3)
eventually on n1 docker run --rm --network weft busybox sh -c "timeout 3 wget -qO- $gateway:8081 || exit 1"
eventually gets n2 far "$gateway:8081"
for host in n1 n2; do on $host curl -fsS -m 5 "$gateway:8081"; done
refuses 'in use' n1 docker run --rm --network weft -p 53:53/udp busybox true
refuses 'in use' n1 docker run --rm -p 8081:80 busybox true

# A server that IPv6 clients miss is reported, if the host has a global address.
on n1 ip address add 2001:db8::1/64 dev eth0 nodad
on n1 docker run -d --stop-timeout 0 --name old --network weft -p 8091:80 busybox httpd -f -h /www -p 0.0.0.0:80
eventually on n1 curl -gfsS -m 5 '[2001:db8::1]:8081'
eventually answers 'port 8091 is closed at .*listens only on IPv4' n1 weft status -o json
on n1 docker rm -f old
eventually is_healthy n1
serve n1 old --network weft -p 8092:80 --sysctl net.ipv6.conf.all.disable_ipv6=1
eventually answers 'port 8092 is closed at .*disable_ipv6' n1 weft status -o json
on n1 docker rm -f old

# So is a firewall that restricts only IPv4 clients.
on n1 iptables -I DOCKER-USER -i eth0 -p tcp -m conntrack --ctorigdstport 8081 -j DROP
eventually answers 'restricts only IPv4' n1 weft status -o json
on n1 iptables -D DOCKER-USER 1
eventually is_healthy n1
on n1 ip address delete 2001:db8::1/64 dev eth0

# Firewall rules work as on a bridge, and one that cannot is reported.
for rule in '--dport 80' '-m conntrack --ctorigdstport 8081 ! -s 192.0.2.0/24'; do
    on n1 iptables -I DOCKER-USER -i eth0 -p tcp $rule -j DROP
    not is_published 192.168.77.1:8081
    on n1 iptables -F DOCKER-USER
    eventually is_published 192.168.77.1:8081
done
on n1 nft 'table inet own { chain forward { type filter hook forward priority 0;
    iifname eth0 meta l4proto tcp ct original proto-dst 8081 ip saddr != 192.0.2.0/24 drop; }; }'
not is_published 192.168.77.1:8081
on n1 nft delete table inet own
eventually is_published 192.168.77.1:8081
on n1 iptables -I DOCKER-USER -i eth0 -m conntrack --ctstate DNAT -j DROP
not is_published 192.168.77.1:8081
on n1 iptables -R DOCKER-USER 1 -i eth0 -o docker0 -j DROP
eventually answers 'not protect published ports' n1 weft status -o json
on n1 iptables -F DOCKER-USER
eventually is_healthy n1

# A container is on a bridge too, and changes its Weft networks while it runs.
on n1 docker network create bridged
serve n1 neighbor --network bridged
serve n1 both --network bridged -p 8082:80
on n1 docker network connect weft both
eventually gets n1 both far
eventually gets n2 far both
gets n1 both neighbor
# A neighbor on the bridge hides a Service with its name.
serve n1 api --network bridged
eventually resolves n1 both api "$(address n1 api bridged)"
on n1 docker rm -f api
# So does an alias there, before a container on a Weft network, and from the first query.
serve n1 private --network bridged --network-alias far
for _ in 1 2 3; do
    on n1 docker create --name first --network bridged busybox resolve far
    on n1 docker network connect weft first
    answers "^$(address n1 private bridged)$" n1 docker start -a first
    on n1 docker rm first
done
on n1 docker rm -f private
nsenter --net="$lab/ns/underlay" ip route add "$(address n1 both weft)" via 192.168.77.1
eventually is_published "$(address n1 both weft)"
is_published 192.168.77.1:8082
on n1 weft apply --wait -f - <<<'{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: out}, spec: {podSelector: {}, policyTypes: [Egress]}}'
inside_both=(n1 nsenter --net="$(on n1 docker inspect -f '{{.NetworkSettings.SandboxKey}}' both)")
on "${inside_both[@]}" ip route add 198.18.0.0/15 dev eth0
eventually answers 'default/both bypasses the NetworkPolicy' n1 weft status -o json
on n1 weft delete networkpolicy out --wait
on n1 weft containers setup docker --name other
on n1 docker network connect other near
on n1 docker network disconnect weft near
eventually is_published 192.168.77.1:8081
eventually not gets n1 near "$far"
on n1 docker network connect weft near
eventually gets n1 near far

# Unpublished ports on a bridge are closed to pods and other hosts.
private=$(address n1 neighbor bridged)
nsenter --net="$lab/ns/underlay" ip route add "$private" via 192.168.77.1
eventually on n1 docker exec near busybox ping -c1 -w2 203.0.113.10
eventually not gets n1 near "$private"
not is_published "$private"
eventually is_published 192.168.77.1:8082

# What the host forwards from a bridge is subject to policies.
near=$(address n1 near weft)
for target in "$near" "$far" "$(on n1 docker exec near resolve api)"; do eventually gets n1 neighbor "$target"; done
on n1 weft apply --wait -f - <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: near}
spec: {podSelector: {matchLabels: {app: near}}}
END
not gets n1 neighbor "$near"
not gets n1 neighbor 172.17.0.1:8081
on n1 curl -fsS -m 5 "$near"

# The flow log names the servers that Docker has resolved, and keeps no password from a label.
crash n2 weftd
printf '[flow_log]\nenabled = true\n' | on n2 tee -a /etc/weft/weft.toml
start_weftd n2
serve n2 logged --network weft --label widget.password=hunter2
is_named() { not gets n2 logged outside.example && answers outside.example n2 weft flows --json-lines; }
eventually is_named
not grep hunter2 answer

# Without the daemon, the fast path forwards, the other node answers Weft's names, and Docker never has to retry.
on n1 weft delete networkpolicy near --wait
on n1 docker network disconnect other near
serve n1 last --network weft
eventually gets n1 near last
eventually gets n1 near far
crash n1 weftd
eventually gets n1 near last
# The interception of the daemon lasts 10 s.
eventually resolves n1 near far "$far"
for _ in {1..15}; do
    resolves n1 near far "$far"
    sleep 1
done
on n1 docker exec near resolve api.default
resolves n1 near outside.example 192.0.2.7
answers "$far" "${inside[@]}" dig +tcp +short @127.0.0.11 far
answers 192.0.2.7 "${inside[@]}" dig +tcp +short @127.0.0.11 outside.example

# Without any daemon, Docker's resolver takes over.
crash n2 weftd
eventually not resolves n1 near far "$far"
eventually gets n1 near last

# A daemon that returns finds the node again, and answers for it.
start_weftd n2
eventually answers 'weftd does not answer on n1' n2 weft status -o json
eventually resolves n1 near far "$far"
gets n1 near far
crash n2 weftd

on n1 docker rm -f near both last
not grep 'container starts before' n?/weftd.log
not grep 'Unable to connect to plugin' n1/dockerd.log
for host in n1 n2; do start_weftd $host; done
eventually answers '^\[\]' n1 weft pods --local -o json
eventually is_healthy n1

crash n1 weftd
on n1 weft uninstall
eventually not on n1 pgrep -f 'containers relay'
