# nginx admits one request and then the burst, which is the limit times the multiplier.
rows:
- name: limit-rpm
  annotations: {limit-rpm: 1}
  requests: [{repeat: 6}, {class: nginx, status: 503}, {class: weft, status: 429}, {from: 192.0.2.9}]
- name: limit-burst-multiplier
  annotations: {limit-rpm: 1, limit-burst-multiplier: 2}
  requests: [{repeat: 3}, {class: nginx, status: 503}, {class: weft, status: 429}]
- name: limit-rps
  annotations: {limit-rps: 1, limit-burst-multiplier: 1}
  requests:
  - {class: nginx, repeat: 20, tally: {200 web: [2, 19], 503 none: [1, 18]}}
  - {class: weft, repeat: 20, tally: {200 web: [2, 19], 429 none: [1, 18]}}
- name: the paths of an Ingress share a limit
  annotations: {limit-rpm: 1, limit-burst-multiplier: 1}
  paths: [Prefix / web, Prefix /api api]
  others: [{paths: [Prefix /other canary]}]
  requests: [{repeat: 2}, {url: /api, status: ~^(429|503)$}, {url: /other, reached: canary}]
- name: failed logins count
  annotations: {limit-rpm: 1, limit-burst-multiplier: 1, auth-type: basic, auth-secret: users}
  requests: [{repeat: 2, status: 401}, {user: "sha:sesame", status: ~^(429|503)$}]
- name: limit-connections
  annotations: {limit-connections: 2}
  requests: [{repeat: 2, reply: {hold: true}}, {class: nginx, status: 503}, {class: weft, status: 429}, {from: 192.0.2.9}]
- name: limit-allowlist
  annotations: {limit-rpm: 1, limit-burst-multiplier: 1, limit-connections: 1, limit-allowlist: "192.0.2.8/31,192.0.2.20"}
  requests: [{from: 192.0.2.9, reply: {hold: true}}, {from: 192.0.2.9, repeat: 4}, {reply: {hold: true}}, {status: ~^(429|503)$}]
- name: limit-whitelist
  annotations: {limit-rpm: 1, limit-burst-multiplier: 1, limit-whitelist: 192.0.2.9}
  requests: [{from: 192.0.2.9, repeat: 4}, {repeat: 2}, {status: ~^(429|503)$}]
- {name: limits of 0, annotations: {limit-rps: 0, limit-rpm: 0, limit-connections: 0}, requests: [{repeat: 8}]}
- {name: limit-rate, without_effect: {limit-rate: 1, limit-rate-after: 1}, requests: [{reply: {size: 200000}}]}
- name: an invalid limit-burst-multiplier
  class: nginx
  annotations: {limit-rpm: 1}
  rejected: {limit-burst-multiplier: twice}
  requests: [{repeat: 6}, {status: 503}]
# ingress-nginx has no default for these, and does not serve the Ingress.
- {name: an invalid limit-rps, rejected: {limit-rps: few}, requests: [{status: 503}]}
- {name: an invalid limit-rpm, rejected: {limit-rpm: few}, requests: [{status: 503}]}
- {name: an invalid limit-connections, rejected: {limit-connections: few}, requests: [{status: 503}]}
- {name: an invalid limit-allowlist, annotations: {limit-rps: 1}, rejected: {limit-allowlist: office}, requests: [{status: 503}]}
- {name: an invalid limit-whitelist, annotations: {limit-rps: 1}, rejected: {limit-whitelist: office}, requests: [{status: 503}]}
