# Follows hosts.sh. Each operation applies to the Weft networks of n1 and n2, and to the bridges of n3, which
# runs a twin of every container. $programs is this directory.
# shellcheck shell=bash disable=SC2016,SC2034,SC2086,SC2154 # hosts.sh has the variables, and rules are lists of words.

declare -A rules
python=(/usr/bin/python3 -S)

prepare n3
start_docker n3
on n3 docker import image.tar busybox

mkdir weft bridge
for place in weft/n1 weft/n2 bridge/n3; do
    on "${place#*/}" ln -s "$PWD/${place%/*}" /var/lib/peers
    nsenter --net="$lab/ns/${place#*/}" "${python[@]}" "$programs/peer.py" "${place#*/}" "${place%/*}" &
    init["$place"]=$!
done
nsenter --net="$lab/ns/underlay" "${python[@]}" "$programs/peer.py" outside . &
init["outside"]=$!
for host in n1 n2; do on $host weft containers setup docker; done

# `network NAME OPTION...`
network() {
    for host in n1 n2; do on $host docker network create -d weft --ipam-driver weft "${@:2}" "$1"; done
    on n3 docker network create "${@:2}" "$1"
}

# `both HOST ARGUMENT...` runs a Docker command.
both() {
    on "$1" docker "${@:2}"
    on n3 docker "${@:2}"
}

# `create HOST NAME ADDRESS OPTION...`. The address may be empty.
create() {
    both "$1" create --name "$2" --label "host=$1" --restart unless-stopped --stop-signal KILL \
        -v /usr:/usr:ro -v /usr/lib:/lib:ro -v /usr/lib64:/lib64:ro -v "$programs:/programs:ro" -v /var/lib/peers:/peers \
        ${3:+--ip "$3"} "${@:4}" busybox "${python[@]}" /programs/peer.py "$2" /peers ${3:+"$3"}
}

# Adds the missing rules, as a firewall service would.
load_rules() {
    on "$1" sh -ec 'iptables -S DOCKER-USER || iptables -N DOCKER-USER
        iptables -C FORWARD -j DOCKER-USER || iptables -I FORWARD -j DOCKER-USER'
    for rule in "${!rules[@]}"; do on "$1" iptables -C $rule || on "$1" iptables -I $rule; done
}

# `toggle CHAIN RULE...` adds or removes a rule on all hosts.
toggle() {
    local verb=-I
    if [[ -v rules[$*] ]]; then
        verb=-D
        unset "rules[$*]"
    else
        rules[$*]=1
    fi
    for host in n1 n2 n3; do on $host iptables $verb "$@"; done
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

crash_docker() {
    local running
    running=$(on "$1" docker ps -q)
    crash "$1" docker
    start_docker "$1"
    # Docker 28 takes the containers that it has ended for ones that the user has stopped.
    for container in $running; do on "$1" docker start "$container"; done
    restart_twins "$1"
}

reboot() {
    power_off "$1"
    power_on "$1"
    start_resolver "$1"
    start_weftd "$1"
    start_docker "$1"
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

# The status may report a rule that drops all traffic of one kind.
has_no_other_problem() {
    is_healthy "$1" && return
    [[ ${!rules[*]} == *DROP* && $(grep -c '"text"' answer) == 1 ]] && grep 'a host firewall drops' answer
}

# `settle [keeps_connections]`
settle() {
    [[ -z ${1:-} ]] || agree open
    eventually agree new
    cat answer
    for host in n1 n2; do eventually has_no_other_problem $host; done
    for world in bridge weft; do not grep -Hs . $world/failures; done
}
