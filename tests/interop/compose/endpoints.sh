# Follows hosts.sh, in a cluster with an IPv6 Service range.
# shellcheck shell=bash

on n1 weft containers setup docker
on n1 weft apply --wait -f - <<END
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ipFamilyPolicy: PreferDualStack, selector: {app: web}, ports: [{port: 80}]}}
END

serve n1 both --network weft --label app=web
serve n1 four --network weft --label app=web --sysctl net.ipv6.conf.all.disable_ipv6=1

# A container that disables IPv6 is an endpoint only for IPv4.
endpoints() { on n2 weft endpoints >answer && [[ $(grep -c "$1" answer) == "$2" ]]; }
eventually endpoints '10\.244\.' 2
eventually endpoints fd00:10:244: 1
is_healthy n1

# The next daemon updates its interface without an error.
crash n1 weftd
start_weftd n1
eventually gets n1 both four
eventually is_healthy n1
on n1 docker rm -f four

# A workload's template names the ports of running containers, and of later ones.
on n1 weft apply --wait -f - <<END
{apiVersion: v1, kind: Service, metadata: {name: named}, spec: {clusterIP: 10.96.0.80, selector: {app: web}, ports: [{port: 81, targetPort: http}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: busybox, ports: [{name: http, containerPort: 80}]}]}
END
eventually on n2 curl -fsS -m 3 10.96.0.80:81
on n1 docker rm -f both
serve n1 db --network weft --label app=web
eventually on n2 curl -fsS -m 3 10.96.0.80:81

# A namesake on another host misses the Pod manifest, which is reported.
on n1 weft apply --wait -f - <<<'{apiVersion: v1, kind: Pod, metadata: {name: db, labels: {tier: data}}, spec: {containers: []}}'
on n2 weft containers setup docker
serve n2 db --network weft
eventually answers 'db-n2 lacks the labels of the Pod manifest db' n2 weft status -o json
is_healthy n1
on n2 docker rm -f db

# `podman kube play` passes on a manifest's labels, but not its namespace or a name with dots.
serve n2 early-pod --network weft --label app=early
on n1 weft apply --wait -f - <<END
{apiVersion: v1, kind: Pod, metadata: {name: my.app, namespace: shop, labels: {app: mine}}, spec: {containers: []}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: early, namespace: shop}
spec: {template: {metadata: {labels: {app: early}}, spec: {containers: []}}}
---
{apiVersion: v1, kind: Service, metadata: {name: early, namespace: shop}, spec: {selector: {app: early}, ports: [{port: 80}]}}
END
eventually answers 'early-pod is in the namespace default, although its manifest is shop/early' n2 weft status -o json

on n2 docker restart early-pod
serve n2 my.app --network weft --label app=mine
eventually gets n1 db early.shop
eventually gets n1 db my.app.shop.pod.cluster.local
eventually is_healthy n2

# A container without those labels is another one.
on n2 docker rm -f my.app
serve n2 my.app --network weft
eventually gets n1 db my-app.default.pod.cluster.local
is_healthy n2

# Other networks reach a Service only if other machines can.
on n2 docker network create -d weft --ipam-driver weft monitors
on n2 docker network create -d weft --ipam-driver weft --internal closed
serve n2 monitor --network monitors
serve n2 confined --network closed
eventually not gets n2 monitor web
on n1 weft apply --wait -f - <<END
{apiVersion: v1, kind: Service, metadata: {name: open}, spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}}
END
eventually gets n2 monitor 192.168.77.1:30080
not gets n2 confined open
