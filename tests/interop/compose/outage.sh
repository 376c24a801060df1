# Follows hosts.sh: n2 is cut off while its containers run. One of them has a name that the public DNS has too.
# shellcheck shell=bash

is_down() { answers 'n2 *dead' n1 weft nodes && not answers lone n1 weft pods; }

for host in n1 n2; do on $host weft containers setup docker; done
serve n1 client --network weft
serve n1 near --network weft --network-alias pool
serve n2 far --network weft --network-alias pool
serve n2 lone --network weft --network-alias outside.example
lone=$(address n2 lone weft)
eventually resolves n1 client outside.example "$lone"
eventually resolves n1 client pool "$(address n1 near weft)" "$(address n2 far weft)"

# No lookup gets the public address while the client's own daemon restarts.
on n1 docker exec -d client sh -c 'while [ ! -e /done ]; do resolve outside.example >>/answers & busybox usleep 20000; done'
eventually answers "$lone" n1 docker exec client busybox cat /answers
on n1 pkill -f '^weftd$'
eventually not on n1 pgrep -f '^weftd$'
start_weftd n1
eventually answers lone n1 weft pods
on n1 docker exec client busybox touch /done
not answers 192.0.2.7 n1 docker exec client busybox cat /answers

on n2 iptables -A INPUT -i eth0 -j DROP
on n2 iptables -A OUTPUT -o eth0 -j DROP
eventually is_down
resolves n1 client outside.example "$lone"
resolves n1 client pool "$(address n1 near weft)"

# The next daemon knows the name too.
crash n1 weftd
start_weftd n1
eventually resolves n1 client near "$(address n1 near weft)"
eventually resolves n1 client outside.example "$lone"

# The host returns without any container.
on n2 docker rm -f far lone
on n2 iptables -D INPUT -i eth0 -j DROP
on n2 iptables -D OUTPUT -o eth0 -j DROP
eventually resolves n1 client outside.example 192.0.2.7
