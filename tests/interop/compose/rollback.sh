# Running containers through a rollback to the release in $released, and through the next upgrade.

for host in n1 n2; do
    on $host weft containers setup docker
    on $host docker network create -d weft --ipam-driver weft --subnet 172.22.1.0/24 --ip-range 172.22.1.128/25 front
done
serve n1 near --network weft -p 8081:80
serve n2 far --network weft
serve n1 fixed --network front --ip 172.22.1.5 -p 8082:80
serve n1 chosen --network front
serve n2 remote --network front --ip 172.22.1.6
eventually gets n1 near far

members_talk() {
    for pair in "n1 $1 172.22.1.5" "n1 $1 172.22.1.6" "n2 remote $1" "n1 fixed $1" "n2 remote 172.22.1.5"; do
        eventually gets $pair
    done
}
members_talk chosen

for daemon in "$released" weft; do
    crash n1 weftd
    ln -sf "$daemon" bin/weftd
    start_weftd n1
    eventually gets n1 near "$(address n2 far weft)"
    eventually gets n2 far "$(address n1 near weft)"
    eventually gets n1 chosen "$(address n2 remote front)"
    eventually gets n2 remote "$(address n1 fixed front)"
    for port in 8081 8082; do eventually is_published 192.168.77.1:$port; done

    members_talk chosen
    [[ $daemon == weft ]] || serve n1 older --network front
    members_talk older
done
eventually gets n1 near far
members_talk chosen
eventually on n1 curl -fsS -m 3 172.22.1.6
eventually answers '^172.22.1.' n1 docker exec older busybox hostname -i
eventually is_healthy n1
