# Continues where the tutorial ends: web1 and web2 run, and no object is applied.

answers() { on "${@:2}" >answer && grep -q "$1" answer; }
is_down() { ! on n2 weft status; }
kill_daemon() { pkill -KILL -f "weftd --config $lab/nodes/n2/"; }
start_daemon() {
    eventually is_down
    on n2 "$lab/bin/weftd" --config "$lab/nodes/n2/weft.toml" 2>>weftd.log &
}
client=(n1 podman run --rm --network weft --label role=client busybox sh -c 'timeout 3 wget -qO- "$0" || exit 1')

# Names, Docker's resolver, published ports and a repeated setup.
answers two "${client[@]}" web2
answers one n2 docker exec web2 wget -qO- web1.default.pod.cluster.local
answers two n3 curl -fsS -m 3 192.168.77.2:8081
on n1 podman run -d --network weft --name Other_1 -p 8082:80 busybox httpd -f -h /www
answers page n3 curl -fsS -m 3 192.168.77.1:8082
on n1 weft containers setup podman
on n2 weft containers setup docker
on n2 docker run -d --restart always --stop-timeout 0 --network weft --name web1 --label app=web busybox sh -c 'echo twin >/index.html; httpd -f -h /'
eventually answers web1-n2 n3 weft pods
answers other-1 n3 weft pods

# A short name means a container before a Service, in both runtimes.
echo '{apiVersion: v1, kind: Service, metadata: {name: web2}, spec: {clusterIP: 10.96.0.77, selector: {app: none}, ports: [{port: 80}]}}' >namesake.yaml
on n1 weft apply -f namesake.yaml --wait
eventually answers 10.96 n1 podman exec web1 resolve web2.default.svc.cluster.local
answers two "${client[@]}" web2
answers two n2 docker exec web2 wget -qO- web2
answers 10.96.0.77 n1 podman exec web1 resolve web2.default
on n1 weft delete -f namesake.yaml --wait

# podman's aliases, networks and health checks count too, and each of its name servers knows the cluster.
on n1 weft containers setup podman --name back
on n1 podman run -d --network weft:alias=store --network back --name both -p 8083:80 \
    --label app=store --health-cmd 'test -e /ok' --health-interval disable busybox httpd -f -h /www
eventually answers page n2 docker exec web2 wget -qO- store
answers page "${client[@]}" store
[[ $(on n1 podman exec both grep search /etc/resolv.conf | grep -o ' default.svc' | wc -l) == 1 ]]
answers page n1 podman run --rm --network back busybox wget -qO- both
answers 'bad address' n1 podman run --rm --network back busybox sh -c '! wget -qO- web1 2>&1'
answers REFUSED n1 podman exec both sh -c 'busybox nslookup db.dns.podman. || true'
answers two "${client[@]}" web2.dns.podman

# A network outlasts the name that the cluster had at its setup.
on n1 weft containers setup podman --name older
grep -rlF older /etc/cni/net.d /etc/containers | xargs sed -i 's/"network": "lab-[^"]*"/"network": "former"/'
grep -rq '"network": "former"' /etc/cni/net.d /etc/containers
answers two n1 podman run --rm --network older busybox wget -qO- 192.168.77.2:8081

# Media servers publish thousands of ports. podman holds a socket for each.
on n1 podman run -d --network weft --name media -p 20000-22000:20000-22000 busybox httpd -f -p 22000 -h /www
eventually answers page n3 curl -fsS -m 3 192.168.77.1:22000
on n1 podman rm -f -t 0 media

# With `--dns none`, podman has no `resolv.conf` for the container. It is ready once it has been inspected.
echo '{apiVersion: v1, kind: Service, metadata: {name: quiet}, spec: {selector: {app: silent}, ports: [{port: 80}]}}' >quiet.yaml
on n1 weft apply -f quiet.yaml --wait
on n1 podman run -d --network weft --network back --dns none --name silent --label app=silent busybox httpd -f -h /www
eventually answers page "${client[@]}" quiet
answers '"problems": *\[\]' n1 weft status -o json
on n1 podman rm -f -t 0 silent
on n1 weft delete -f quiet.yaml --wait

# A container's own name server gets the names that the cluster lacks.
on n3 dnsmasq -C /dev/null -k --pid-file --no-resolv --local=/#/ --host-record=own.example,192.0.2.9 \
    --bind-interfaces --listen-address 192.168.77.3 &
on n1 podman run -d --network weft --dns 192.168.77.3 --name choosy busybox sleep 999
eventually answers 192.0.2.9 n1 podman exec choosy resolve own.example
eventually answers two n1 podman exec choosy wget -qO- web2
on n1 podman rm -f -t 0 choosy
# That holds from the first query, and for a client that asks only the first server.
answers 192.0.2.9 n1 podman run --rm --network weft --dns 192.168.77.3 busybox busybox nslookup -type=a own.example.

# A query for one of the host's name servers reaches that server.
echo nameserver 192.168.77.3 >>/etc/resolv.conf
on n1 podman run -d --network weft --name direct busybox sleep 999
eventually answers NXDOMAIN n1 podman exec direct sh -c 'busybox nslookup -type=a web2.default.pod.cluster.local. 192.168.77.3 || true'
answers two n1 podman exec direct wget -qO- web2
on n1 podman rm -f -t 0 direct
echo nameserver 192.168.77.254 >/etc/resolv.conf

# As on a bridge, a firewall like ufw closes a published port until it has a rule for it.
is_closed() { ! on n3 curl -fsS -m 1 192.168.77.1:8082; }
on n1 sh -ec 'iptables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT; iptables -A INPUT -i lo -j ACCEPT
    iptables -A INPUT -p udp -j ACCEPT; iptables -P INPUT DROP; iptables -P FORWARD DROP'
eventually answers 'ctorigdstport 8082' n1 iptables -S FORWARD
is_closed
for change in '-I FORWARD -p tcp --dport 80 -j ACCEPT' '-P FORWARD ACCEPT'; do
    on n1 iptables $change
    eventually answers page n3 curl -fsS -m 3 192.168.77.1:8082
    [[ $change == -P* ]] || on n1 iptables -D FORWARD 1
done
on n1 sh -ec 'iptables -P INPUT ACCEPT; iptables -F INPUT'

if [[ $backend == netavark ]]; then
    by_hand=(--driver weft --opt "podman=$prefix/bin/podman" --opt "socket=$lab/nodes/n1/run/weftd.sock"
        --opt "network=$(on n1 weft status -o json | grep -Pom1 '"network": *"\K[^"]+')")
    # A network without those options waits for the default socket, as a Quadlet's does at boot.
    on n1 podman network create --driver weft early &
    eventually pgrep -f 'weft-podman create'
    ln -s "$lab/nodes/n1/run" /run/weft
    wait $!
    answers two n1 podman run --rm --network early --network weft busybox sh -c 'timeout 30 wget -qO- web2 || exit 1'
    on n1 podman network rm early
    rm /run/weft

    on n1 podman network create "${by_hand[@]}" --internal closed
    answers REFUSED n1 podman run --rm --network closed busybox sh -c 'busybox nslookup outside.example. || true'
    # An ordinary network works after an internal one, in both directions.
    on n1 podman run -d --network closed --name second busybox httpd -f -h /www
    on n1 podman network connect weft second
    eventually answers two n1 podman exec second sh -c 'timeout 3 wget -qO- web2 || exit 1'
    eventually answers page n2 docker exec web2 sh -c 'timeout 3 wget -qO- second || exit 1'
    answers page n1 podman run --rm --network closed busybox wget -qO- second
    on n1 podman rm -f -t 0 second
    # A bridge beside an internal network has the default route and resolves external names.
    on n1 podman run -d --network podman --name mixed busybox sleep 999
    on n1 podman network connect closed mixed
    on n1 podman restart -t 0 mixed
    answers 'via 10.88' n1 podman exec mixed busybox ip route get 192.0.2.1
    eventually on n1 podman exec mixed sh -c 'grep nameserver /etc/resolv.conf | grep -v 10.96.0.10'
    on n1 podman rm -f -t 0 mixed
    # A container that leaves its bridge keeps a default route.
    on n1 podman run -d --network podman --name leaving busybox sleep 999
    on n1 podman network connect weft leaving
    answers 'via 10.88' n1 podman exec leaving busybox ip route get 192.0.2.1
    on n1 podman network disconnect podman leaving
    answers 'via 10.244' n1 podman exec leaving busybox ip route get 192.0.2.1
    on n1 podman rm -f -t 0 leaving
    # musl asks the name servers of a bridge and of the cluster at once.
    on n1 podman network create --internal named
    on n1 podman run -d --network named --name bridged busybox sleep 999
    on n1 podman run -d --network weft:ip=172.22.1.9 --name alpine busybox httpd -f -h /www
    eventually on n1 podman exec alpine resolve web2
    on n1 podman network connect named alpine
    eventually on n1 podman exec alpine sh -ec 'for try in $(busybox seq 20); do resolve web2; resolve bridged; done'
    eventually answers page n2 docker exec web2 sh -c 'timeout 3 wget -qO- 172.22.1.9 || exit 1'
    on n1 podman rm -f -t 0 alpine bridged
    # The gateway of a declared subnet is the host.
    on n1 podman network create "${by_hand[@]}" --subnet 172.22.3.0/24 --gateway 172.22.3.254 declared
    on n1 podman run -d --network declared --name asker busybox sleep 999
    eventually answers page n1 podman exec asker sh -c 'timeout 3 wget -qO- 172.22.3.254:8082 || exit 1'
    # It answers queries as podman's own name server would.
    answers 172.22.3. n1 podman exec asker busybox nslookup -type=a asker. 172.22.3.254
    grep Name: answer
    # Its containers have addresses in it, and one can be the gateway of another.
    on n1 podman run -d --network declared --cap-add NET_ADMIN --name hop busybox httpd -f -h /www
    on n1 podman exec hop busybox ip address add 10.13.13.1/32 dev lo
    eventually answers 172.22.3. n1 podman exec asker resolve hop
    hop=$(cat answer)
    answers '^172.22.3.7$' n1 podman run --rm --network declared --ip 172.22.3.7 busybox busybox hostname -i
    eventually answers page n1 podman run --rm --network declared --cap-add NET_ADMIN busybox \
        sh -c "busybox ip route add 10.13.13.0/24 via $hop && timeout 9 wget -qO- 10.13.13.1 || exit 1"
    # A network can have that route, and its own name server.
    on n1 podman network create "${by_hand[@]}" --subnet 172.22.4.0/24 --route 10.13.13.0/24,172.22.4.9 --dns 192.168.77.3 routed
    on n1 podman network connect --ip 172.22.4.9 routed hop
    eventually answers page n1 podman run --rm --network routed busybox sh -c 'timeout 9 wget -qO- 10.13.13.1 || exit 1'
    answers 192.0.2.9 n1 podman run --rm --network routed busybox resolve own.example
    on n1 podman network update --dns-add 192.168.77.3 declared
    answers 192.0.2.9 n1 podman run --rm --network declared busybox resolve own.example
    ! on n1 podman network create "${by_hand[@]}" --route 0.0.0.0/0,172.22.4.9 everything 2>answer || false
    grep 'two halves' answer
    on n1 podman rm -f -t 0 asker hop
    # The network with the lowest metric has the default route, in any order. The usual one is 100.
    for metric in 50 200; do on n1 podman network create "${by_hand[@]}" --opt metric=$metric m$metric; done
    for networks in 'm50 back m50' 'back m50 m50' 'm200 back back' 'back m200 back' 'm200 m50 m50'; do
        read -r first second preferred <<<"$networks"
        on n1 podman run -d --network "$first" --name ranked -p 8084:80 busybox httpd -f -h /www
        on n1 podman network connect "$second" ranked
        source=$(on n1 podman inspect -f "{{.NetworkSettings.Networks.$preferred.IPAddress}}" ranked)
        answers "src $source " n1 podman exec ranked busybox ip route get 192.0.2.1
        eventually answers page n3 curl -fsS -m 3 192.168.77.1:8084
        on n1 podman network disconnect "$preferred" ranked
        answers 'via 10.244' n1 podman exec ranked busybox ip route get 192.0.2.1
        on n1 podman rm -f -t 0 ranked
    done
    ! on n1 podman network create "${by_hand[@]}" --opt metric=low wrong 2>answer || false
    grep 'positive number' answer
fi
echo '{apiVersion: v1, kind: Service, metadata: {name: checked}, spec: {selector: {app: store}, ports: [{port: 80}]}}' >checked.yaml
on n1 weft apply -f checked.yaml --wait
eventually answers 'both .*not ready' n3 weft endpoints
# The process that reports it is in no control group that a logout could end.
watcher=$(pgrep -f "weft-podman .*$(on n1 podman inspect -f '{{.Id}}' both)" | tail -n 1)
! grep -v ':/$' "/proc/$watcher/cgroup" || false
on n1 podman exec both busybox touch /ok
on n1 podman healthcheck run both
eventually answers 2/2 n3 weft services
on n1 podman rm -f -t 0 both

# So do the health checks inside a pod.
on n1 podman pod create --name group --network weft --share net --infra-image busybox --infra-command '/bin/sleep 999' --label app=store
on n1 podman run -d --pod group --name member --health-cmd 'test -e /ok' --health-interval disable --health-retries 1 busybox sleep 999
on n1 podman exec member busybox touch /ok
on n1 podman healthcheck run member
eventually answers 2/2 n3 weft services
on n1 podman exec member busybox rm /ok
if on n1 podman healthcheck run member; then false; fi
eventually answers 'not ready' n3 weft endpoints
# A pod is not ready without its server, even if that has no health check.
on n1 podman rm -f -t 0 member
on n1 podman run -d --pod group --name sidecar busybox sleep 999
on n1 podman run -d --pod group --name member busybox sleep 999
eventually answers 2/2 n3 weft services
on n1 podman kill member
eventually answers 'not ready' n3 weft endpoints
on n1 podman pod rm -f -t 0 group

# A container in another storage has its labels and its health.
elsewhere=(n1 podman --root /var/lib/other --runroot /run/other --storage-driver vfs)
on "${elsewhere[@]}" import -q image.tar busybox
on "${elsewhere[@]}" run -d --network weft --name other --label app=store --health-cmd 'test -e /www' --health-interval disable busybox sleep 999
eventually answers 'other .*not ready' n3 weft endpoints
on "${elsewhere[@]}" healthcheck run other
eventually answers 2/2 n3 weft services
on "${elsewhere[@]}" rm -f -t 0 other

# A Service has its short name without the cluster's search domains too.
answers '^10\.' n1 podman run --rm --network weft --dns-search cluster.local busybox resolve checked

# A pod of `podman kube play` has its labels, also once the event log is lost.
on n1 podman import -q --change 'ENTRYPOINT ["/bin/sleep", "999"]' image.tar pause
cat >played.yaml <<END
apiVersion: v1
kind: Pod
metadata: {name: played, labels: {app: store}}
spec: {containers: [{name: web, image: busybox, imagePullPolicy: Never, command: [/bin/httpd, -f, -h, /www]}]}
END
sed -i 's|^\[engine\]|&\ninfra_image = "localhost/pause"|' /etc/containers/containers.conf
on n1 podman kube play --network weft played.yaml
eventually answers page "${client[@]}" checked
on n1 podman pod stop -t 0 played
find /run -name events.log -delete
on n1 podman pod start played
eventually answers page "${client[@]}" checked
on n1 podman pod rm -f -t 0 played
on n1 weft delete -f checked.yaml --wait

# The steps of a build have the network too.
mkdir context
printf 'FROM busybox\nRUN timeout 30 wget -qO- web2 || exit 1\n' >context/Containerfile
answers '^two' n1 podman build --network weft --ulimit nofile=1024:1024 --ulimit nproc=4096:4096 context

# A reload keeps the interface, and with it the connections.
on n1 nsenter --net="$(on n1 podman inspect -f '{{.NetworkSettings.SandboxKey}}' Other_1)" ip link set eth0 txqueuelen 77
on n1 podman network reload Other_1
answers 'qlen 77' n1 podman exec Other_1 busybox ip link show eth0
answers page n3 curl -fsS -m 3 192.168.77.1:8082

# The host's name leads to the gateway, which stays when the host gets another address.
eventually on n1 podman exec web1 grep -E '^10\.244\.[0-9]+\.1\s+host.containers.internal' /etc/hosts

# A container of a bridge has its name servers again after a visit.
on n1 podman run -d --network podman --name visitor busybox sleep 999
on n1 podman network connect weft visitor
eventually answers two n1 podman exec visitor sh -c 'timeout 3 wget -qO- web2 || exit 1'
on n1 podman network disconnect weft visitor
eventually on n1 podman exec visitor grep 'nameserver 192.168.77.254' /etc/resolv.conf
on n1 podman rm -f -t 0 visitor

# A container keeps its routes, name server and ports when it leaves its first network.
on n1 podman run -d --network back --name moving -p 8083:80 busybox httpd -f -h /www
on n1 podman network connect weft moving
on n1 podman network disconnect back moving
eventually answers two n1 podman exec moving sh -c 'timeout 3 wget -qO- web2 || exit 1'
answers page n3 curl -fsS -m 3 192.168.77.1:8083
on n1 podman rm -f -t 0 moving
inside=(n1 nsenter --net="$(on n1 podman inspect -f '{{.NetworkSettings.SandboxKey}}' web1)")
for server in $(on n1 podman exec web1 grep nameserver /etc/resolv.conf | cut -d' ' -f2); do
    answers 10.244 "${inside[@]}" dig +short "@$server" web2
done

# A lab runs the images of both runtimes, ends and restarts their containers, and removes them.
cat >lab.toml <<END
nodes = 1
pods.one = { node = "n1", image = "busybox", command = "echo \$TEXT; httpd -f -h /www", env.TEXT = "up", ready.port = 80 }
pods.two = { node = "n1", image = "busybox", runtime = "docker", command = ["sleep", "999"], run_options = ["--stop-timeout=0"], ready.command = "wget -qO- one" }
END
cat >life-cycle <<'END'
for pod in one two; do
    for end in pause kill stop; do
        weft lab "$end" "$pod"
        weft lab show | grep -Eq "$pod .*(paused|exited)"
        weft lab start "$pod"
        if weft lab show | grep -Eq 'paused|exited'; then exit 1; fi
    done
done
weft lab logs one
END
answers up n3 "$lab/bin/weft" lab run -f lab.toml -- sh -e life-cycle
has_no_lab() { ! answers weft-run "$@" ps -a; }
eventually has_no_lab n1 podman
eventually has_no_lab n2 docker

# A fixed address is exclusive, and can be used again at once.
answers 10.244.0.0/16 n2 docker network inspect weft
fixed=$(on n2 docker inspect -f '{{.NetworkSettings.Networks.weft.IPAddress}}' web2 | sed 's,[0-9]*$,77,')
on n2 docker run -d --stop-timeout 0 --network weft --name fixed --ip "$fixed" busybox httpd -f -h /www
eventually answers page "${client[@]}" "$fixed"
if on n2 docker run --rm --network weft --ip "$fixed" busybox true; then false; fi
on n2 docker rm -f fixed
answers "$fixed" n2 docker run --rm --network weft --ip "$fixed" busybox busybox ip address

# A frozen container leaves its Service.
on n1 weft apply -f web.yaml --wait
on n2 docker pause web2
eventually answers 'web2 .*not ready' n3 weft endpoints
on n2 docker unpause web2

# A removed container leaves its Service. Each has two addresses.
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
