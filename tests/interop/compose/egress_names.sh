# Follows hosts.sh: like any pod, a Docker container under an egress policy resolves external names
# only if its rules admit an external address.
# shellcheck shell=bash

# Docker asks a name server on another machine from inside the container.
on n1 nsenter --net="${lab:?}/ns/underlay" dnsmasq -C /dev/null --no-resolv --pid-file= --local=/#/ \
    --host-record=remote.example,192.0.2.8
on n1 sh -c 'echo nameserver 192.168.77.254 >/etc/resolv.conf'
crash n1 weftd
start_weftd n1

on n1 weft containers setup docker
serve n1 client --network weft --label app=client
serve n1 server --network weft
eventually resolves n1 client remote.example 192.0.2.8
eventually gets n1 client server

on n1 weft apply --wait -f - <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec: {podSelector: {matchLabels: {app: client}}, policyTypes: [Egress]}
END
eventually not gets n1 client server
eventually not resolves n1 client remote.example 192.0.2.8

on n1 weft apply --wait -f - <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: remote}
spec: {podSelector: {}, policyTypes: [Egress], egress: [{to: [{ipBlock: {cidr: 192.0.2.8/32}}]}]}
END
eventually resolves n1 client remote.example 192.0.2.8
