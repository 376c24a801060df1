# Follows hosts.sh: a script sets up Docker as soon as a new node's daemon answers.
# shellcheck shell=bash

power_off n2
rm -r n2/lib/weft
power_on n2
start_docker n2
on n2 sh -c 'weftd >>n2/weftd.log 2>&1 & until weft pods --local; do :; done; weft containers setup docker'
serve n2 web --network weft
