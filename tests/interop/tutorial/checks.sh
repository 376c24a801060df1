# Continues where the tutorial ends: web1 and web2 run, and no object is applied.

answers() { on "${@:2}" >answer && grep -q "$1" answer; }
is_down() { ! on n2 weft status; }
kill_daemon() { pkill -KILL -f "weftd --config $lab/nodes/n2/"; }
start_daemon() {
    eventually is_down
    on n2 "$lab/bin/weftd" --config "$lab/nodes/n2/weft.toml" 2>>weftd.log &
}
client=(n1 podman run --rm --network weft --label role=client bb sh -c 'timeout 3 wget -qO- "$0" || exit 1')

# Names, Docker's resolver, published ports and a repeated setup.
answers two "${client[@]}" web2
answers one n2 docker exec web2 wget -qO- web1.default.pod.cluster.local
answers two n3 curl -fsS -m 3 192.168.77.2:8081
on n1 podman run -d --network weft --name Other_1 -p 8082:80 bb httpd -f -h /www
answers page n3 curl -fsS -m 3 192.168.77.1:8082
on n1 weft containers setup podman
on n2 weft containers setup docker
on n2 docker run -d --restart always --stop-timeout 0 --network weft --name web1 --label app=web bb sh -c 'echo twin >/index.html; httpd -f -h /'
eventually answers web1-n2 n3 weft pods
answers other-1 n3 weft pods

# A fixed address is exclusive, and can be used again at once.
fixed=$(on n2 docker network inspect weft -f '{{(index .IPAM.Config 0).Subnet}}' | sed 's,0/24,77,')
on n2 docker run -d --stop-timeout 0 --network weft --name fixed --ip "$fixed" bb httpd -f -h /www
eventually answers page "${client[@]}" "$fixed"
if on n2 docker run --rm --network weft --ip "$fixed" bb true; then false; fi
on n2 docker rm -f fixed
answers "$fixed" n2 docker run --rm --network weft --ip "$fixed" bb busybox ip address

# A removed container leaves its Service. Each has two addresses.
on n1 weft apply -f web.yaml --wait
eventually answers 6/6 n3 weft services
on n2 docker rm -f web2
eventually answers 4/4 n3 weft services

# A Pod that only declares a probe keeps the container's labels. Its redirect leads to an error.
on n1 podman exec web1 busybox mkdir /empty
echo '{apiVersion: v1, kind: Pod, metadata: {name: web1}, spec: {containers: [{readinessProbe: {httpGet: {port: 80, path: /empty}}}]}}' >pod.yaml
on n1 weft apply -f pod.yaml --wait
eventually answers 'web1 .*not ready' n3 weft endpoints
on n1 weft delete -f pod.yaml --wait

# podman's event log is lost, as after a reboot.
on n1 podman stop -t 0 web1
find /run -name events.log -delete
on n1 podman start web1
eventually answers 4/4 n3 weft services

# Docker restarts its containers, and does not answer queries meanwhile.
kill "$dockerd"
wait "$dockerd"
start_docker
eventually answers twin "${client[@]}" web1-n2

# Containers outlast the daemon, and one that stops without it is released.
kill_daemon
start_daemon
eventually answers twin "${client[@]}" web1-n2
kill_daemon
on n2 docker rm -f web1
start_daemon
eventually answers 2/2 n2 weft services
eventually answers '^\[\]' n2 weft pods --local -o json
