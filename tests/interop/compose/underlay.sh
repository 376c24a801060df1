# `weft init` corrects the interface of a host that has already started, as it suggests to Vagrant guests.

on n1 sh -ec 'ip link add private up type veth peer name other; ip link set other up
    ip address add 192.168.56.11/24 dev private'
on n1 weft init --no-start --underlay private --force

crash n1 weftd
start_weftd n1
eventually answers '^underlay *192.168.56.11' n1 weft status
