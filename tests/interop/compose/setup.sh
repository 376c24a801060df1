# Follows hosts.sh: a script sets up Docker as soon as a new node's daemon answers.
# shellcheck shell=bash

power_off n2
rm -r n2/lib/weft
power_on n2
start_docker n2
on n2 sh -c 'weftd >>n2/weftd.log 2>&1 & echo $! >/run/weftd.pid; until weft pods --local; do :; done; weft containers setup docker'
serve n2 web --network weft

# A cluster with running containers gets a new seed.
prepare n3
on n1 cat /etc/weft/keys | on n3 sh -c 'mkdir -p /etc/weft; umask 077; cat >/etc/weft/keys'
on n3 weft init --encrypt --no-start
start_weftd n3
for host in n1 n2; do
    on n3 weft key list --secret | on $host weft join 192.168.77.3 --encrypt --force --no-start
    crash $host weftd
    start_weftd $host
done
eventually on n3 curl -fsS -m 3 "$(address n2 web weft)"

# An uninstalled node is not expected to return.
awaits_none() {
    answers 'stored on' n3 weft apply --wait -f - <<<'{apiVersion: v1, kind: Namespace, metadata: {name: shop}}' &&
        not grep unreachable answer
}
crash n1 weftd
on n1 weft uninstall --files
eventually awaits_none
