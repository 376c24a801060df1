# Any Weft network of a container can win the default route against a bridge, not only the first to join.
# Docker chooses by `gw_priority`, and else by the networks' names.

for network in weft above; do on n1 weft containers setup docker --name $network; done
on n1 docker network create --ipv6 --subnet fd00:9::/64 bridged
serve n1 routed --network weft -p 8080:80
sandbox=$(on n1 docker inspect -f '{{.NetworkSettings.SandboxKey}}' routed)
leaves_by() { answers "src $(address n1 routed "$1") " n1 nsenter --net="$sandbox" ip route get 203.0.113.10; }

on n1 docker network connect bridged routed
eventually leaves_by bridged

on n1 docker network connect above routed
eventually leaves_by above
eventually on n1 docker exec routed busybox ping -c1 -w2 203.0.113.10

on n1 docker network disconnect above routed
eventually leaves_by bridged
on n1 docker network connect above routed
on n1 docker network disconnect weft routed
eventually leaves_by above
eventually on n1 docker exec routed busybox ping -c1 -w2 203.0.113.10

# A starting container joins its networks in random order.
on n1 docker network disconnect bridged routed
on n1 docker network connect weft routed
for _ in {1..12}; do
    on n1 docker restart --time 0 routed
    sandbox=$(on n1 docker inspect -f '{{.NetworkSettings.SandboxKey}}' routed)
    eventually leaves_by above
    eventually is_published 192.168.77.1:8080
done

on n1 docker network disconnect above routed
eventually leaves_by weft
eventually on n1 docker exec routed busybox ping -c1 -w2 203.0.113.10

# A third network takes the route from the second.
on n1 weft containers setup docker --name aaa
for network in above aaa; do
    on n1 docker network connect $network routed
    eventually leaves_by $network
done
on n1 docker network disconnect aaa routed
eventually leaves_by above

# A container that deletes its default route has none, also after it has left a network without that route.
routes() { on n1 nsenter --net="$sandbox" ip "$@"; }
has_one_default() { [[ $(routes -4 route show default | wc -l) == 1 ]]; }
is_cut_off() { not routes route get 203.0.113.10; }
restart_in() {
    for network in "$@"; do on n1 docker network connect "$network" routed; done
    on n1 docker restart --time 0 routed
    sandbox=$(on n1 docker inspect -f '{{.NetworkSettings.SandboxKey}}' routed)
    eventually leaves_by aaa
}

restart_in aaa
has_one_default
routes route delete default
is_cut_off
crash n1 weftd
start_weftd n1
eventually is_healthy n1
on n1 docker network disconnect weft routed
is_cut_off

# The networks that it has started with take over from each other and from a bridge, in whichever order they have joined.
on n1 docker network create --ipv6 --subnet fd00:8::/64 aa
for _ in {1..4}; do
    on n1 docker network disconnect aaa routed
    eventually leaves_by above
    on n1 docker network connect aaa routed
    eventually leaves_by aaa
    eventually has_one_default

    restart_in
    on n1 docker network connect aa routed
    eventually leaves_by aa
    on n1 docker network disconnect aaa routed
    on n1 docker network disconnect aa routed
    eventually leaves_by above
    restart_in aaa
done
