# Turns the nodes of the lab in $lab into hosts with podman (n1) and Docker (n2).

for directory in /etc /usr/local /var/cache; do
    mkdir -p "/run/upper$directory" "/run/work$directory"
    mount -t overlay overlay -o "lowerdir=$directory,upperdir=/run/upper$directory,workdir=/run/work$directory" "$directory"
done
rm -f /etc/resolv.conf
echo nameserver 192.168.77.254 >/etc/resolv.conf
mkdir -p /etc/containers /etc/docker /run/bin /run/docker-client
echo '{}' >/run/docker-client/config.json
cat >/etc/containers/containers.conf <<END
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]
[network]
network_backend = "$backend"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
helper_binaries_dir = ["$prefix/lib/podman", "$prefix/bin"]
END
printf '[storage]\ndriver = "vfs"\nrunroot = "/run/storage"\ngraphroot = "/var/lib/storage"\n' >/etc/containers/storage.conf
echo '{"default": [{"type": "insecureAcceptAnything"}]}' >/etc/containers/policy.json
cat >/run/bin/weft <<END
#!/bin/sh
[ "\$1" != ingress ] || exec $(command -v weft) "\$@" --config $lab/nodes/\$NODE/weft.toml
exec $(command -v weft) "\$@" --socket $lab/nodes/\$NODE/run/weftd.sock
END
chmod +x /run/bin/weft
ln -s "$prefix/bin/podman" /run/bin/podman
export CONTAINERS_CONF=/etc/containers/containers.conf CONTAINERS_STORAGE_CONF=/etc/containers/storage.conf
export DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=/run/docker-client

on() {
    # A background job replaces its subshell, so that it can be stopped.
    local enter=(env NODE="$1" PATH="/run/bin:$PATH" nsenter --net="$lab/ns/$1" "${@:2}")
    if ((BASHPID == $$)); then "${enter[@]}"; else exec "${enter[@]}"; fi
}

eventually() {
    local deadline=$((SECONDS + 60))
    until "$@"; do
        ((SECONDS < deadline)) || return 1
        sleep 0.2
    done
}

start_docker() {
    on n2 dockerd --config-file /run/docker.json --bridge none --iptables=false --storage-driver vfs >>dockerd.log 2>&1 &
    dockerd=$!
    eventually on n2 docker version >/dev/null
}

clean_up() {
    set +e
    on n1 podman rm -fa -t 0
    on n2 docker rm -f web2 web1
    kill $(jobs -p)
    wait
    tail -n 20 dockerd.log
}
trap clean_up EXIT

echo '{}' >/run/docker.json
start_docker
tar -C "$lab/rootfs" -cf image.tar .
on n1 podman import -q image.tar busybox
on n2 docker import image.tar busybox
