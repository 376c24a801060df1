# Follows hosts.sh: clients that start together on another host are members from their first connection.

for host in n1 n2; do
    on $host weft containers setup docker
    on $host docker network create -d weft --ipam-driver weft --subnet 172.22.1.0/24 shop
done

servers=(10 11 12)
for server in "${servers[@]}"; do
    serve n1 "server$server" --network shop --ip "172.22.1.$server"
    on n1 nsenter --net="$(on n1 docker inspect -f '{{.NetworkSettings.SandboxKey}}' "server$server")" \
        socat TCP4-LISTEN:7,fork SYSTEM:'echo $SOCAT_PEERADDR >>clients' &
done
serve n2 first --network shop
for server in "${servers[@]}"; do eventually on n2 docker exec first busybox nc "172.22.1.$server" 7; done

# As on a busy host, it takes long to update the servers' rules. Their namespaces have no weft0.
cat >bin/nft <<END
#!/bin/sh
[ \$(hostname) = n2 ] || ip link | grep -q weft0 || sleep 1
exec $(command -v nft) "\$@"
END
chmod +x bin/nft

# Each client tries all servers at once and without a pause, from its own start.
client="for server in ${servers[*]}; do until busybox nc -w 20 172.22.1.\$server 7; do :; done & done; wait"
clients=()
for _ in {1..4}; do
    on n2 docker run --rm --network shop busybox sh -c "$client" &
    clients+=($!)
done
for pid in "${clients[@]}"; do wait "$pid"; done

(($(wc -l <clients) >= 5 * ${#servers[@]}))
not grep -v '^172\.22\.1\.' clients
