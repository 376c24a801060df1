# Turns the idle nodes n1 and n2 of the lab in $lab into hosts that can be rebooted. Each has its own
# processes, /etc, /var/lib and /run, and runs weftd and dockerd. n3 is spare. $compose is the Compose program.

declare -A init
cgroup=weft-test-$$

on() {
    nsenter --target "${init[$1]}" --mount --net --pid --uts \
        env -i -C "$PWD" HOME="$PWD" PATH="$PWD/bin:$PATH" "${@:2}"
}

eventually() {
    local deadline=$((SECONDS + 90))
    until "$@"; do
        ((SECONDS < deadline)) || return 1
        sleep 0.3
    done
}

not() { ! "$@"; }
answers() { on "${@:2}" >answer && grep -q -- "$1" answer; }
refuses() { ! on "${@:2}" >answer 2>&1 && grep -- "$1" answer; }

power_on() {
    local disk=$PWD/$1
    mkdir -p "$disk"/{etc,work,lib,cgroup}
    cat /proc/sys/kernel/random/uuid >"$disk/boot"
    rm -f "$disk/up"
    nsenter --net="$lab/ns/$1" unshare --mount --uts --pid --fork --kill-child --mount-proc bash -ec "
        hostname $1
        echo 0 >/proc/sys/net/ipv4/ip_forward
        mount --rbind /sys/fs/cgroup $disk/cgroup
        mount -t sysfs sysfs /sys
        mount --move $disk/cgroup /sys/fs/cgroup
        mount -t overlay overlay -o lowerdir=/etc,upperdir=$disk/etc,workdir=$disk/work /etc
        mount --bind $disk/lib /var/lib
        mount --bind $disk/boot /proc/sys/kernel/random/boot_id
        mount -t tmpfs tmpfs /run
        touch $disk/up
        while :; do sleep 1000 & wait; done" &
    eventually test -e "$disk/up"
    init[$1]=$(pgrep --parent $!)
}

power_off() {
    local host=(nsenter --net="$lab/ns/$1") link
    kill -KILL "${init[$1]}"
    eventually test ! -e "/proc/${init[$1]}"
    "${host[@]}" nft flush ruleset
    for link in $("${host[@]}" ip -br link | grep -Eo '^(weft|docker|br-)[^@ ]*'); do
        # A veth pair may have gone with its container.
        "${host[@]}" ip link delete "$link" || not "${host[@]}" ip link show "$link"
    done
}

start_resolver() {
    on "$1" dnsmasq -C /dev/null --no-resolv --local=/#/ --host-record=outside.example,192.0.2.7 --txt-record=outside.example,v=spf1
}

start_weftd() {
    on "$1" sh -c 'echo $$ >/run/weftd.pid; exec weftd' >>"$1/weftd.log" 2>&1 &
    eventually on "$1" weft pods --local >/dev/null
}

start_docker() {
    on "$1" dockerd --storage-driver vfs --cgroup-parent "$cgroup" "${@:2}" >>"$1/dockerd.log" 2>&1 &
    eventually on "$1" docker version >/dev/null
}

crash() { on "$1" sh -c "pid=\$(cat /run/$2.pid); kill -KILL \$pid; while [ -e /proc/\$pid ]; do sleep 0.1; done"; }

clean_up() {
    set +ex
    grep '"text"' answer
    tail -n 15 answer n?/*.log
    kill -KILL "${init[@]}"
    wait
    find /sys/fs/cgroup -depth -type d -path "*/$cgroup*" -delete
}
trap clean_up EXIT

mkdir -p bin .docker/cli-plugins
ln -s "$(command -v weft)" bin/weft
ln -s weft bin/weftd
ln -s "$compose" .docker/cli-plugins/docker-compose

tar -C "$lab/rootfs" -cf image.tar .

prepare() {
    power_on "$1"
    # As with systemd-resolved, the host's name server has a loopback address.
    on "$1" sh -ec 'rm -rf /etc/machine-id /etc/resolv.conf /etc/docker /etc/weft
        echo nameserver 127.0.0.53 >/etc/resolv.conf
        tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id'
    on "$1" ip address add 127.0.0.53/8 dev lo
    start_resolver "$1"
}

for host in n1 n2; do prepare $host; done
on n1 weft init --no-start $ranges
on n1 weft key list --secret | on n2 weft join 192.168.77.1 --no-start $ranges
for host in n1 n2; do start_weftd $host; done
for host in n1 n2; do
    eventually answers '"ready": *true' $host weft status -o json
    start_docker $host
    on $host docker import image.tar busybox
done

# `serve HOST NAME OPTION...` starts a web server.
serve() { on "$1" docker run -d --stop-timeout 0 --name "${@:2}" busybox httpd -f -h /www; }
# `gets HOST CONTAINER URL`
gets() { on "$1" docker exec "$2" sh -c 'timeout 3 wget -qO- "$0" || exit 1' "$3"; }
# `address HOST CONTAINER NETWORK`
address() { on "$1" docker inspect -f "{{.NetworkSettings.Networks.$3.IPAddress}}" "$2"; }
# `resolves HOST CONTAINER NAME ADDRESS...`
resolves() { [[ $(on "$1" docker exec "$2" resolve "$3" | sort) == "$(printf '%s\n' "${@:4}" | sort)" ]]; }
is_published() { nsenter --net="$lab/ns/underlay" curl -gfsS -m 3 "$@"; }
is_healthy() { answers '"problems": *\[\]' "$1" weft status -o json; }
