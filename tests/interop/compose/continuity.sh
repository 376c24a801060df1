# Follows hosts.sh: what has to stay the same over time, and between hosts.
# shellcheck shell=bash

for host in n1 n2; do on $host weft containers setup docker; done
serve n1 proxy --network weft
serve n2 app --network weft --restart always
app=$(address n2 app weft)
on n2 docker run --rm --network weft busybox true

# As on a bridge, the only container gets its address back after a restart of Docker, a reboot and a power cut.
for event in restart reboot 'power cut'; do
    [[ $event == 'power cut' ]] || on n2 pkill dockerd
    [[ $event == 'power cut' ]] || eventually not on n2 pgrep dockerd

    if [[ $event != restart ]]; then
        power_off n2
        power_on n2
        start_weftd n2
    fi
    start_docker n2
    eventually gets n1 proxy "$app"
done

# A network that is internal on only one host is reported.
on n1 docker network create -d weft --ipam-driver weft --internal back
on n2 docker network create -d weft --ipam-driver weft back
serve n1 api --network back
serve n2 db --network back
eventually answers 'back is internal only on other hosts' n2 weft status -o json
on n2 docker rm -f db
for host in n1 n2; do eventually is_healthy $host; done

# A host that boots while it is cut off gives out the same addresses in a subnet.
for host in n1 n2; do
    on $host docker network create -d weft --ipam-driver weft --subnet 172.22.1.0/28 small
    for number in 1 2 3 4; do serve $host $host-$number --network small --restart always; done
done
list_addresses() {
    for number in 1 2 3 4; do on n2 docker exec n2-$number busybox ip -o address | grep -o '172.22.1.[0-9]*/28'; done
}
before=$(list_addresses)
has_same_addresses() { [[ $(list_addresses) == "$before" ]]; }

crash n1 weftd
power_off n2
power_on n2
start_weftd n2
start_docker n2
eventually has_same_addresses

start_weftd n1
eventually gets n1 n1-1 n2-4
for host in n1 n2; do eventually is_healthy $host; done
has_same_addresses
