# Running containers through a rollback to the release in $released, and through the next upgrade.

for host in n1 n2; do on $host weft containers setup docker; done
serve n1 near --network weft -p 8081:80
serve n2 far --network weft
eventually gets n1 near far
for daemon in "$released" weft; do
    crash n1 weftd
    ln -sf "$daemon" bin/weftd
    start_weftd n1
    eventually gets n1 near "$(address n2 far weft)"
    eventually gets n2 far "$(address n1 near weft)"
    eventually is_published 192.168.77.1:8081
done
eventually gets n1 near far
eventually is_healthy n1
