rows:
- name: one path with two types
  paths: [Exact /app web, Prefix /app web]
  others: [{paths: [Exact /app canary, Prefix /app canary], annotations: {canary: true, canary-weight: 100}}]
  requests: [{url: /app, reached: canary}, {url: /app/x, reached: canary}]
- name: canary-by-header
  others: [{paths: &canary [Prefix / canary], annotations: {canary: true, canary-by-header: X-Beta}}]
  requests: [{headers: {X-Beta: always}, reached: canary}, {headers: {X-Beta: never}}, {headers: {X-Beta: Always}}, {}]
- name: canary-by-header-value
  others: [{paths: *canary, annotations: {canary: true, canary-by-header: X-Beta, canary-by-header-value: v2}}]
  requests: [{headers: {X-Beta: v2}, reached: canary}, {headers: {X-Beta: v22}}, {headers: {X-Beta: always}}]
- name: canary-by-header-pattern
  others: [{paths: *canary, annotations: {canary: true, canary-by-header: X-Beta, canary-by-header-pattern: "v[2-3]$"}}]
  requests: [{headers: {X-Beta: app-v3}, reached: canary}, {headers: {X-Beta: v4}}, {headers: {X-Beta: V2}}, {}]
- name: a value comes before a pattern
  others:
  - paths: *canary
    annotations: {canary: true, canary-by-header: X-Beta, canary-by-header-value: a, canary-by-header-pattern: b}
    check: {canary-by-header-pattern: ~^(supported|without effect)}
  requests: [{headers: {X-Beta: a}, reached: canary}, {headers: {X-Beta: b}}]
- name: canary-by-cookie
  others: [{paths: *canary, annotations: {canary: true, canary-by-cookie: beta}}]
  requests: [{headers: {Cookie: a=b; beta=always}, reached: canary}, {headers: {Cookie: beta=never}}, {headers: {Cookie: notbeta=always}}]
- name: the header comes before the cookie, and that before the weight
  others: [{paths: *canary, annotations: {canary: true, canary-by-header: X-Beta, canary-by-cookie: beta, canary-weight: 100}}]
  requests:
  - {headers: {X-Beta: never, Cookie: beta=always}}
  - {headers: {X-Beta: always, Cookie: beta=never}, reached: canary}
  - {headers: {X-Beta: other, Cookie: beta=never}}
  - {repeat: 10, reached: canary}
- name: canary-weight 0
  others: [{paths: *canary, annotations: {canary: true, canary-weight: 0}}]
  requests: [{repeat: 10}]
# The bounds are six standard deviations from the mean.
- name: canary-weight 30
  others: [{paths: *canary, annotations: {canary: true, canary-weight: 30}}]
  requests: [{repeat: 200, tally: {200 canary: [21, 99], 200 web: [101, 179]}}]
- name: canary-weight-total
  others: [{paths: *canary, annotations: {canary: true, canary-weight: 300, canary-weight-total: 1000}}]
  requests: [{repeat: 200, tally: {200 canary: [21, 99], 200 web: [101, 179]}}]
- name: a canary has the settings of the main Ingress
  annotations: {allowlist-source-range: <client>, rewrite-target: /new}
  others: [{paths: *canary, annotations: {canary: true, canary-weight: 100}}]
  requests: [{reached: canary, backend: {target: /new}}, {from: 192.0.2.9, status: 403}]
- name: a canary covers only its own path
  paths: [Prefix / web, Prefix /api api]
  others: [{paths: [Prefix /api canary], annotations: {canary: true, canary-weight: 100}}]
  requests: [{}, {url: /api, reached: canary}]
- name: a canary without endpoints is not used
  others: [{paths: [Prefix / empty], annotations: {canary: true, canary-weight: 100}}]
  requests: [{}]
- {name: a canary without a main Ingress, annotations: {canary: true, canary-weight: 100}, requests: [{status: 404}]}
- {name: canary false, annotations: {canary: false}, requests: [{}]}
- {name: an invalid canary, class: nginx, rejected: {canary: perhaps}, requests: [{}]}
- name: invalid canary settings
  class: nginx
  others:
  - paths: *canary
    annotations: {canary: true}
    rejected: {affinity-canary-behavior: glued, canary-weight: half, canary-weight-total: all, canary-by-header: "a;b", canary-by-header-pattern: "(;", canary-by-header-value: "a\nb", canary-by-cookie: "a;b"}
  requests: [{repeat: 10}]
