#!/bin/bash
# Configures a guest's two interfaces on its host's switch: the routed one by DHCP, and the segment's.
#
#   connect.sh ROUTED_MAC SEGMENT_MAC SEGMENT_ADDRESS
set -euo pipefail

# Waits for the interface with this MAC address, which has just been plugged in.
interface_of() {
    local deadline=$((SECONDS + 120))
    until grep -qx "$1" /sys/class/net/*/address; do
        ((SECONDS < deadline)) || { echo "no interface has the address $1" >&2; exit 1; }
        sleep 1
    done

    udevadm settle
    grep -lx "$1" /sys/class/net/*/address | cut -d/ -f5
}

routed=$(interface_of "$1")
segment=$(interface_of "$2")

# Weft gets the default route. Vagrant's own interface needs none for ssh.
if systemctl is-active --quiet NetworkManager; then
    nmcli device connect "$routed"
    nmcli device modify "$routed" ipv4.route-metric 1
    nmcli device set "$segment" managed no
elif systemctl is-active --quiet systemd-networkd; then
    mkdir -p /run/systemd/network
    printf '[Match]\nName=%s\n[Network]\nDHCP=ipv4\n[DHCPv4]\nRouteMetric=1\nUseMTU=yes\n' "$routed" \
        >/run/systemd/network/05-routed.network
    networkctl reload
elif [[ -z $(ip -4 address show dev "$routed") ]]; then
    command -v dhclient >/dev/null || { echo "the box has no DHCP client" >&2; exit 1; }
    ip route flush exact default
    dhclient -1 -pf "/run/dhclient.$routed.pid" -lf "/run/dhclient.$routed.leases" "$routed"
fi

ip link set "$segment" up
ip address replace "$3" dev "$segment"
ip -4 -brief address
