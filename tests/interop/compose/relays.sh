# Follows hosts.sh: each network of the setup has a relay, and one of them serves the ports on ::1.
# shellcheck shell=bash

on n1 weft containers setup docker
on n1 weft containers setup docker --name another
serve n1 web --network another -p 8081:80
eventually on n1 curl -gfsS -m 3 '[::1]:8081'

# The relays report once a second.
for _ in {1..20}; do
    answers '"problems"' n1 weft status -o json
    not grep 'cannot serve the published port' answer
    sleep 0.3
done
