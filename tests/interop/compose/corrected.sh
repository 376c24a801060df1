# Follows hosts.sh: `--force` corrects the name or the ranges of hosts that have already run.
# shellcheck shell=bash

# `correct HOST OPTION...` joins the network of n1 again.
correct() {
    on n1 weft key list --secret | on "$1" weft join 192.168.77.1 --no-start --force "${@:2}"
    crash "$1" weftd
    start_weftd "$1"
}
# `correct_all OPTION...`
correct_all() {
    on n1 weft init --no-start --force "$@"
    crash n1 weftd
    start_weftd n1
    correct n2 "$@"
}
ipv4=(--pod-range 10.244.0.0/16)
ipv6=(--pod-range fd00:10:244::/56)

for host in n1 n2; do
    on $host weft containers setup docker
    serve $host old-$host --network weft
done
eventually gets n1 old-n1 old-n2

# The containers keep their network under the new name, and nothing of the old one stays.
correct_all --network prod "${ipv4[@]}" "${ipv6[@]}"
serve n1 new --network weft
eventually gets n1 old-n1 old-n2
eventually gets n2 old-n2 new
for host in n1 n2; do
    eventually is_healthy $host
    eventually answers '^data path *kernel' $host weft status
    [[ $(on $host ip -br link | grep -c weftX) == 1 ]]
    on $host docker rm -f old-$host
done
on n1 docker rm -f new

# Docker keeps the ranges that its networks were created with. They now belong to a LAN.
on n1 docker network create -d weft --ipam-driver weft --ipv6 automatic
correct_all --network prod --pod-range 10.50.0.0/16 --pod-range fd00:50::/56
on n1 ip address add 10.244.9.1/24 dev eth0
on n1 ip address add fd00:10:244:9::1/64 dev eth0 nodad
spare=(nsenter --net="${lab:?}/ns/n3")
"${spare[@]}" ip address add 10.244.9.3/24 dev eth0
"${spare[@]}" ip address add fd00:10:244:9::3/64 dev eth0 nodad
"${spare[@]}" busybox httpd -f -h "$lab/rootfs/www" &
server=$!
trap 'kill $server; clean_up' EXIT

for network in weft automatic; do
    eventually serve n1 in-$network --network $network
    eventually gets n1 in-$network 10.244.9.3
    eventually gets n1 in-$network 'http://[fd00:10:244:9::3]/'
    not answers ':244:\|10\.244\.' n1 docker exec in-$network busybox ip address
done
eventually is_healthy n1

# Docker refuses `--ip` in the new range, so the setup says what to do.
answers 'docker network rm weft' n1 weft containers setup docker
on n1 docker rm -f in-weft
on n1 docker network rm weft
not answers 'network rm' n1 weft containers setup docker
own=$(address n1 in-automatic automatic)
serve n1 fixed --network weft --ip "${own%.*}.77"
