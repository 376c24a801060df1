# Continues where the manual's Compose example ends: web and db run on n1, and api on n2.

works() { is_published 192.168.77.1:8080 && gets n1 shop-web-1 api && gets n2 shop-api-1 db && gets n1 shop-db-1 api; }
has_pods() { [[ $(on n2 weft pods | awk '/shop-/ { print $2 }' | xargs) == "$*" ]]; }

# Networks are isolated, except for published ports. An internal one has no way out.
eventually works
not gets n1 shop-web-1 "$(address n1 shop-db-1 shop_back)"
answers networks:shop_back n1 weft explain --from default/shop-web-1 --to default/shop-db-1 --port 80
serve n2 stranger --network weft
eventually gets n2 stranger 192.168.77.1:8080
not gets n2 stranger "$(address n1 shop-db-1 shop_back)"
not gets n1 shop-db-1 "$(address n2 stranger weft)"
eventually on n1 docker exec shop-web-1 busybox ping -c1 -w2 203.0.113.10
not on n1 docker exec shop-db-1 busybox ping -c1 -w2 203.0.113.10

# A bridge takes over the published ports of a running container, and returns them.
for verb in connect disconnect; do
    on n1 docker network $verb bridge shop-web-1
    eventually works
done

# Another project with the same service names stays apart, and a name has the replicas of all hosts.
on n2 docker compose -p blog up -d --wait db
on n2 docker compose up -d --wait db
near=$(address n2 shop-db-1 shop_back) far=$(address n1 shop-db-1 shop_back)
eventually resolves n2 shop-api-1 db "$near" "$far"
resolves n2 blog-db-1 db "$(address n2 blog-db-1 blog_back)"
resolves n1 shop-web-1 outside.example 192.0.2.7

# A replica whose health check fails leaves the name.
on n2 docker exec shop-db-1 busybox rm /index.html
eventually resolves n2 shop-api-1 db "$far"
on n2 docker rm -f shop-db-1 blog-db-1

# The stack returns under its own names after a crash of dockerd, and after one of weftd.
crash n1 docker
start_docker n1
eventually works
eventually has_pods shop-api-1 shop-db-1 shop-web-1
crash n2 weftd
start_weftd n2
eventually works

# After a power cut, one host starts its containers while the other is still off.
power_off n1
power_off n2
for host in n1 n2; do
    power_on $host
    start_weftd $host
    start_docker $host
    eventually is_published 192.168.77.1:8080
done
eventually works

on n1 weft containers setup docker

# Docker has given up on its containers by the time that a late weftd starts. One shares another's namespace.
on n1 docker run -d --restart always --stop-timeout 0 --network container:shop-web-1 --name sidecar busybox sleep 999
serve n1 retried --network weft --restart on-failure

# One that the user has stopped stays so, although its last start has failed.
serve n1 retired --network weft --restart unless-stopped -p 8099:80
on n1 docker stop retired
serve n1 successor --network weft -p 8099:80
not on n1 docker start retired
on n1 docker rm -f successor

power_off n1
power_on n1
start_docker n1
not answers shop-web n1 docker ps
start_weftd n1
eventually works
eventually gets n1 sidecar api
eventually answers retried n1 docker ps
not grep retired answer
on n1 docker rm -f sidecar retried retired

for host in n1 n2; do
    eventually is_healthy $host
    on $host docker compose down --timeout 0
    answers '^\[\]' $host weft pods --local -o json
done
