# Follows hosts.sh. Each operation applies to the Weft networks of n1 and n2, and to the bridges of n3, which
# runs a twin of every container. $programs is this directory. If $podman is a prefix, n2 runs podman as `docker`.
# shellcheck shell=bash disable=SC2016,SC2034,SC2086,SC2154 # hosts.sh has the variables, and rules are lists of words.

declare -A rules closed_ports
python=(/usr/bin/python3 -S)

is_podman() { [[ $podman && $1 == n2 ]]; }

start_podman() {
    mkdir -p n2/local
    on n2 sh -ec 'mount --bind n2/local /usr/local; mount -t tmpfs tmpfs /dev/shm; mount --bind bin/podman "$(command -v docker)"'
}

install_podman() {
    crash n2 docker
    on n2 nft flush ruleset
    on n2 ip link delete docker0

    cat >bin/podman <<END
#!/bin/sh
export CONTAINERS_CONF=/etc/containers/containers.conf CONTAINERS_STORAGE_CONF=/etc/containers/storage.conf
PODMAN_IGNORE_CGROUPSV1_WARNING=1 exec $podman/bin/podman "\$@"
END
    chmod +x bin/podman
    on n2 sh -ec 'mkdir -p /etc/containers; cd /etc/containers
        echo "{\"default\": [{\"type\": \"insecureAcceptAnything\"}]}" >policy.json
        printf "[storage]\ndriver = \"vfs\"\nrunroot = \"/run/storage\"\ngraphroot = \"/var/lib/storage\"\n" >storage.conf
        cat >containers.conf' <<END
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]
[network]
network_backend = "netavark"
network_config_dir = "/var/lib/networks"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
helper_binaries_dir = ["$podman/lib/podman", "$podman/bin"]
END
    touch podman
    start_podman
    on n2 podman import -q image.tar busybox
    on n2 weft containers setup podman
    load_rules n2
}

# Docker 20.10 needs these flags to treat IPv6 as later versions do.
start_dockerd() { start_docker "$1" ${ranges:+--experimental --ip6tables}; }

# Adds the missing rules, as a firewall service would.
load_rules() {
    on "$1" sh -ec 'iptables -S DOCKER-USER || iptables -N DOCKER-USER
        iptables -C FORWARD -j DOCKER-USER || iptables -I FORWARD -j DOCKER-USER'
    for rule in "${!rules[@]}"; do on "$1" ${rule/ / -C } || on "$1" ${rule/ / -I }; done

    on "$1" nft 'add table inet guard; delete table inet guard'
    for port in "${!closed_ports[@]}"; do
        on "$1" nft "add table inet guard; add chain inet guard input { type filter hook input priority 10; }
            add rule inet guard input iifname eth0 tcp dport $port drop"
    done
}

prepare n3
# Before Docker 24.0.6, the rules of an internal network drop its neighbor discovery.
on n3 sh -c 'cd /proc/sys/net; [ ! -d bridge ] || echo 0 >bridge/bridge-nf-call-ip6tables'
start_dockerd n3
on n3 docker import image.tar busybox

mkdir weft bridge
for place in weft/n1 weft/n2 bridge/n3; do
    on "${place#*/}" ln -s "$PWD/${place%/*}" /var/lib/peers
    nsenter --net="$lab/ns/${place#*/}" "${python[@]}" "$programs/peer.py" "${place#*/}" "${place%/*}" &
    init["$place"]=$!
done
nsenter --net="$lab/ns/underlay" "${python[@]}" "$programs/peer.py" outside . &
init["outside"]=$!

on n1 weft containers setup docker
if is_podman n2; then install_podman; else on n2 weft containers setup docker; fi

# With podman, only the pod ranges have IPv6.
if [[ $ranges && ! $podman ]]; then
    touch dual-stack
    for number in 1 2 3; do
        on n$number ip address add 2001:db8::$number/64 dev eth0 nodad
        on n$number ip route add 64:ff9b::/96 via 2001:db8::fe
    done
    for address in 2001:db8::fe/64 64:ff9b::fe; do
        nsenter --net="$lab/ns/underlay" sh -c 'ip address add "$0" nodad dev "$(ip -o route get 192.168.77.1 | cut -d" " -f3)"' $address
    done
fi

# `network NAME OPTION...`
network() {
    for host in n1 n2; do
        local driver=(-d weft)
        is_podman $host || driver+=(--ipam-driver weft)
        on $host docker network create "${driver[@]}" "${@:2}" "$1"
    done
    on n3 docker network create "${@:2}" "$1"
}

# `both HOST ARGUMENT...` runs a Docker command.
both() {
    on "$1" docker "${@:2}"
    on n3 docker "${@:2}"
}

# `create HOST NAME ADDRESS OPTION...`. The address may be empty.
create() {
    both "$1" create --name "$2" --label "host=$1" --restart unless-stopped --stop-signal KILL --cgroup-parent "$cgroup" \
        -v /usr:/usr:ro -v /usr/lib:/lib:ro -v /usr/lib64:/lib64:ro -v "$programs:/programs:ro" -v /var/lib/peers:/peers \
        ${3:+--ip "$3"} "${@:4}" busybox "${python[@]}" /programs/peer.py "$2" /peers ${3:+"$3"}
}

# `toggle PROGRAM CHAIN RULE...` adds or removes a rule on all hosts.
toggle() {
    local verb=-I
    if [[ -v rules[$*] ]]; then
        verb=-D
        unset "rules[$*]"
    else
        rules[$*]=1
    fi
    for host in n1 n2 n3; do on $host "$1" $verb "${@:2}"; done
}

# `toggle_port PORT` closes or opens it in an nftables input chain on all hosts.
toggle_port() {
    if [[ -v closed_ports[$1] ]]; then unset "closed_ports[$1]"; else closed_ports[$1]=1; fi
    for host in n1 n2 n3; do load_rules $host; done
}

# `float HOST NAME OPEN CLOSED` adds two addresses in a container, and closes the second in its firewall.
float() {
    for host in "$1" n3; do
        on "$host" nsenter --net --target "$(on "$host" docker inspect -f '{{.State.Pid}}' "$2")" sh -ec '
            device=$(ip -o address show to "${0%.*}.0/24" | awk "{ print \$2; exit }")
            for address in "$0" "$1"; do ip address replace "$address/24" dev "$device"; done
            iptables -A INPUT -d "$1" -j DROP' "$3" "$4"
    done
}

restart_twins() {
    for twin in $(on n3 docker ps -q --filter "label=host=$1"); do on n3 docker restart "$twin"; done
}

crash_weftd() {
    crash "$1" weftd
    start_weftd "$1"
}

restart_weftd() {
    on "$1" sh -c 'pid=$(cat /run/weftd.pid); kill $pid; while [ -e /proc/$pid ]; do sleep 0.1; done'
    start_weftd "$1"
}

# `reconfigure SCRIPT` edits both hosts' configuration with sed.
reconfigure() {
    for host in n1 n2; do
        on $host sh -ec 'cd /etc/weft; grep -q lease weft.toml || echo "$1" >>weft.toml; sed -i "$0" weft.toml' \
            "$1" $'[lease]\nranges = ["10.244.0.0/16"]'
        restart_weftd $host
    done
}

crash_docker() {
    local running
    ! is_podman "$1" || return 0 # It has no daemon.

    running=$(on "$1" docker ps -q)
    crash "$1" docker
    start_dockerd "$1"
    # Docker 28 takes the containers that it has ended for ones that the user has stopped.
    for container in $running; do on "$1" docker start "$container"; done
    restart_twins "$1"
}

reboot() {
    local running
    running=$(on "$1" docker ps -q)
    power_off "$1"
    power_on "$1"
    start_resolver "$1"
    start_weftd "$1"
    if is_podman "$1"; then
        start_podman
        for container in $running; do on "$1" podman start "$container"; done
    else
        start_dockerd "$1"
    fi
    load_rules "$1"
    restart_twins "$1"
}

flush() {
    on "$1" nft flush ruleset
    load_rules "$1"
}

# `agree new` or `agree open`
agree() {
    for place in weft/n1 weft/n2 bridge/n3; do
        on "${place#*/}" sh -c 'docker ps -aq | xargs -r docker inspect | grep . || echo []' >"$place.json"
    done
    "${python[@]}" "$programs/survey.py" "$1" >answer 2>&1
}

# The status may report a rule that drops all traffic of one kind, or that lacks a counterpart for IPv6.
has_no_other_problem() {
    is_healthy "$1" && return
    [[ ${!rules[*]} == *DROP* ]] && grep '"text"' answer >problems &&
        not grep -Ev 'a host firewall drops|restricts only IPv4 clients' problems
}

# `settle [keeps_connections]`
settle() {
    [[ -z ${1:-} ]] || agree open
    eventually agree new
    cat answer
    for host in n1 n2; do eventually has_no_other_problem $host; done
    for world in bridge weft; do not grep -Hs . $world/failures; done
}
