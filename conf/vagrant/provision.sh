#!/bin/sh
# Makes a Debian guest a Weft node. Repeating it upgrades the node.
#
#   provision.sh DIR ADDRESS SEED
#
# DIR holds weft, weftd.service and keys. ADDRESS and SEED are the private addresses of this node and
# of the first.
set -eu
dir=$1 address=$2 seed=$3

if ! command -v nft >/dev/null; then
    apt-get update -q
    DEBIAN_FRONTEND=noninteractive apt-get install -q -y nftables
fi

install -m 755 "$dir/weft" /usr/local/bin/weft
ln -sf weft /usr/local/bin/weftd
install -m 644 "$dir/weftd.service" /etc/systemd/system/
install -D -m 600 "$dir/keys" /etc/weft/keys
systemctl daemon-reload

if [ -e /etc/weft/weft.toml ]; then
    systemctl restart weftd
elif [ "$address" = "$seed" ]; then
    weft init --underlay "$address"
else
    weft join "$seed" --secret-file "$dir/keys"
fi
rm "$dir/keys"
weft cni install --wait 120
