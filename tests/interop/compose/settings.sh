# Follows hosts.sh: settings that change under containers.

# Each container of this Docker has a network namespace that belongs to a user namespace of its own.
# It cannot mount /proc while a file there is covered.
crash n1 docker
crash n1 weftd
on n1 umount /proc/sys/kernel/random/boot_id
on n1 sh -c 'printf "%s:200000:65536\n" nobody nogroup | tee /etc/subuid >/etc/subgid'
start_weftd n1
start_docker n1 --userns-remap nobody:nogroup
on n1 docker import image.tar busybox

for host in n1 n2; do on $host weft containers setup docker; done
serve n1 remapped --network weft
serve n2 plain --network weft
eventually gets n1 remapped plain
eventually is_healthy n1

# A repeated setup restores what `weft uninstall --files` has deleted.
on n2 sh -c 'rm "$(find /var/lib/weft -name docker-socket)"'
on n2 weft containers setup docker
serve n2 later --network weft
eventually gets n1 remapped later

# The name servers in dockerd's settings also apply under a policy with domain names.
prepare n3
on n3 pkill dnsmasq
eventually on n3 dnsmasq -C /dev/null --no-resolv --host-record=wiki.corp.example,192.168.77.3
on n3 busybox httpd -h "$lab/rootfs/www"
on n2 docker rm -f plain later
crash n2 docker
start_docker n2 --dns 192.168.77.3
on n2 weft apply --wait -f - <<END
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: names}
spec:
  tier: Admin
  priority: 1
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: confined}}}}
  egress: [{action: Accept, to: [{domainNames: ["*.corp.example"]}]}, {action: Deny, to: [{networks: [0.0.0.0/0]}]}]
END
serve n2 confined --network weft --label app=confined
eventually gets n2 confined wiki.corp.example

# A container keeps its address when the pod range is replaced.
crash n1 weftd
on n1 weft init --no-start --force --pod-range 10.50.0.0/16
start_weftd n1
eventually answers 'default/remapped (1 in all)' n1 weft status -o json
on n1 docker rm -f remapped
eventually not answers 'in all' n1 weft status -o json
