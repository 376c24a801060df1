# Follows hosts.sh: n1 reboots while only n2's kernel forwards.
# shellcheck shell=bash

for host in n1 n2; do
    on $host weft containers setup docker
    on $host docker network create -d weft --ipam-driver weft shop
done
serve n2 db --network shop
serve n1 kept --network shop --restart always
serve n1 former --network shop
db=$(address n2 db shop)
reused=$(address n1 former shop)

# n2's kernel gets its verdicts for both members.
for member in kept former; do
    eventually gets n1 $member db
    eventually gets n2 db $member
done
crash n2 weftd

# A container of another network gets the address of a member.
on n1 docker rm -f former
serve n1 stranger --network weft --restart always --ip "$reused"

power_off n1
power_on n1
start_weftd n1
start_docker n1

# Both start, and `kept` has the one address that is not fixed.
eventually gets n1 kept db
eventually gets n2 db kept
eventually gets n1 stranger 127.0.0.1
not gets n1 stranger "$db"
not gets n2 db "$reused"
