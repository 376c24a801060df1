# Follows hosts.sh, in a cluster with an IPv6 Service range.
# shellcheck shell=bash

on n1 weft containers setup docker
on n1 weft apply --wait -f - <<END
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ipFamilyPolicy: PreferDualStack, selector: {app: web}, ports: [{port: 80}]}}
END

serve n1 both --network weft --label app=web
serve n1 four --network weft --label app=web --sysctl net.ipv6.conf.all.disable_ipv6=1
eventually answers 'its container four has IPv6 disabled' n1 weft status -o json

on n1 docker rm -f four
eventually is_healthy n1
