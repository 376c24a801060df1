# Follows hosts.sh: rules that would apply to the containers on another host's bridge, but miss the tunnel.
# Each is reported, and the advice works.

for host in n1 n2; do on $host weft containers setup docker; done
on n1 docker network create -d weft --ipam-driver weft --subnet 172.22.1.0/24 admin
serve n1 admin --network admin --label app=admin -p 8081:80
serve n2 blog --network weft
eventually gets n2 blog 192.168.77.1:8081

on n1 iptables -I DOCKER-USER -i eth0 -p tcp -m conntrack --ctorigdstport 8081 ! -s 192.168.77.254 -j DROP
eventually answers 'Give default/admin a NetworkPolicy' n1 weft status -o json
on n1 weft apply --wait -f - <<END
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: admin},
 spec: {podSelector: {matchLabels: {app: admin}}, ingress: [{from: [{ipBlock: {cidr: 192.168.77.254/32}}]}]}}
END
eventually is_healthy n1
not gets n2 blog 192.168.77.1:8081
is_published 192.168.77.1:8081

for destination in 192.168.77.0/24 172.22.1.0/24; do
    on n1 iptables -I DOCKER-USER -s 172.22.1.0/24 -d $destination -j DROP
    eventually answers "$destination -j DROP. does not stop" n1 weft status -o json
    on n1 iptables -R DOCKER-USER 1 -s 172.22.1.0/24 -d $destination ! -o weft0 -j DROP
    eventually is_healthy n1
done

on n1 busybox httpd -p 8000 -h "$lab/rootfs/www"
forwarding=(-p tcp --dport 9000 -j DNAT --to 192.168.77.1:8000)
on n1 iptables -t nat -A PREROUTING -i eth0 "${forwarding[@]}"
is_published 192.168.77.1:9000
is_missed() { not gets n2 blog 192.168.77.1:9000 && answers 'miss a port that this host forwards' n1 weft status -o json; }
eventually is_missed
on n1 iptables -t nat -A PREROUTING -d 192.168.77.1 "${forwarding[@]}"
eventually gets n2 blog 192.168.77.1:9000
eventually is_healthy n1
