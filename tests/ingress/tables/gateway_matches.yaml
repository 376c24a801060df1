rows:
- name: paths
  rules:
  - {matches: [{path: {value: /a/}}], to: web}
  - {matches: [{path: {value: /a/b}}], to: api}
  - {matches: [{path: {type: RegularExpression, value: '/a/b/\d+'}}], to: trio}
  - {matches: [{path: {type: Exact, value: /a/b/1}}, {path: {type: Exact, value: /c}}], to: canary}
  requests:
  - {url: /a}
  - {url: /a/bc}
  - {url: /ab, status: 404}
  - {url: /A, status: 404}
  - {url: /a/b/, reached: api}
  - {url: /a/b/2x, reached: api}
  - {url: "/a/b/2?x", reached: trio}
  - {url: /a/b/1, reached: canary}
  - {url: /c, reached: canary}
  - {url: /c/, status: 404}
- name: no spelling of a path evades its rule
  rules: [{to: web}, {matches: [{path: {value: /admin}}], to: api}]
  requests:
  - {url: //admin, reached: api}
  - {url: /%61dmin, reached: api}
  - {url: /x/../admin, reached: api}
  - {url: /admin%2Fx, reached: api, backend: {target: /admin%2Fx}}
  - {url: /x%2F..%2Fadmin, status: 400}
- name: headers
  rules:
  - {matches: [{headers: [{name: a, value: one}, {name: A, value: ignored}]}], to: web}
  - {matches: [{headers: [{name: a, value: one}, {name: b, type: RegularExpression, value: t.o|x}]}], to: api}
  requests:
  - {status: 404}
  - {headers: {A: one}}
  - {headers: {A: One}, status: 404}
  - {headers: {A: one, B: two}, reached: api}
  - {headers: {A: one, B: twofold}}
- name: forwarding headers are those of the proxy
  rules:
  - {matches: [{headers: [{name: X-Forwarded-For, value: 192.0.2.70}]}], to: api}
  - {matches: [{headers: [{name: X-Real-IP, value: 203.0.113.9}]}], to: trio}
  - {matches: [{headers: [{name: X-Forwarded-User, value: admin}]}, {headers: [{name: Forwarded, value: for=a}]}], to: canary}
  - {matches: [{headers: [{name: X-Forwarded-Proto, value: http}]}], to: web}
  requests:
  - {from: 192.0.2.70, reached: api}
  - {headers: {X-Forwarded-For: 192.0.2.70}}
  - {headers: {X-Real-IP: 203.0.113.9, X-Forwarded-Proto: https}}
  - {headers: {X-Forwarded-User: admin, Forwarded: for=a}}
- name: query parameters
  rules:
  - {matches: [{queryParams: [{name: a, value: x y}]}], to: web}
  - {matches: [{queryParams: [{name: b, type: RegularExpression, value: '\d*'}]}], to: api}
  requests:
  - {url: "/?c=1&a=x%20y"}
  - {url: "/?A=x%20y", status: 404}
  - {url: "/?a=z&a=x%20y", status: 404}
  - {url: "/?b=12", reached: api}
  - {url: "/?b", reached: api}
- name: path, method, headers and query take precedence in this order
  rules:
  - {to: web}
  - {matches: [{queryParams: [{name: q, value: x}]}], to: api}
  - {matches: [{headers: [{name: h, value: x}]}], to: canary}
  - {matches: [{method: DELETE}], to: trio}
  - {matches: [{path: {value: /p}}], to: quartet}
  - {to: api}
  requests:
  - {}
  - {url: "/?q=x", reached: api}
  - {url: "/?q=x", headers: {H: x}, reached: canary}
  - {url: "/?q=x", headers: {H: x}, method: DELETE, reached: trio}
  - {url: "/p?q=x", headers: {H: x}, method: DELETE, reached: quartet}
- name: the oldest route wins a tie
  rules: [{to: api}]
  objects:
  - apiVersion: gateway.networking.k8s.io/v1beta1
    kind: HTTPRoute
    metadata: {name: older, creationTimestamp: "2020-01-01T00:00:00Z"}
    spec: {parentRefs: [{name: main}], rules: [{backendRefs: [{name: web, port: 8000}]}]}
  requests: [{}]
- name: host names
  api:
    HTTPRoute any: {rules: [{to: web}]}
    HTTPRoute wildcard: {hostnames: ["*.<host>"], rules: [{to: api}]}
    HTTPRoute exact: {hostnames: [a.<host>], rules: [{matches: [{path: {value: /a}}], to: canary}]}
  requests:
  - {}
  - {url: "http://A.<host>:1234/a", reached: canary}
  - {url: "http://a.<host>/b", reached: api}
  - {url: "http://c.b.<host>/", reached: api}
- name: a route that names the listener's host beats a wildcard, and wins a tie with one that has no host
  api:
    Gateway main: {listeners: [{name: a, port: <port0>, protocol: HTTP, hostname: <host>}]}
    HTTPRoute a: {rules: [{matches: [{}, {path: {value: /a}}], to: api}]}
    HTTPRoute b: {hostnames: [<host>], rules: [{to: web}]}
    HTTPRoute c: {hostnames: ["*.test"], rules: [{matches: [{path: {value: /c}}], to: api}]}
  requests: [{}, {url: /a, reached: api}, {url: /c}]
- name: listeners are isolated
  api:
    Gateway main:
      listeners:
      - {name: any, port: <port0>, protocol: HTTP}
      - {name: wildcard, port: <port0>, protocol: HTTP, hostname: "*.<host>"}
      - {name: other, port: <port2>, protocol: HTTP, hostname: <host>}
    HTTPRoute any: {parentRefs: [{name: main, sectionName: any}], rules: [{to: web}]}
    HTTPRoute other: {parentRefs: [{name: main, port: <port2>}], hostnames: ["*.test"], rules: [{to: api}]}
  requests:
  - {}
  - {url: "http://a.<host>/", status: 404}
  - {port: <port2>, reached: api}
  - {port: <port2>, url: "http://a.test/", status: 404}
- name: weights, and the share of an invalid backend
  rules:
  - backendRefs:
    - {name: web, port: 8000, weight: 6}
    - {name: api, port: 8000}
    - {name: canary, port: 8000, weight: 0}
    - {name: missing, port: 8000}
  requests: [{repeat: 200, tally: {200 web: [110, 185], 200 api: [2, 60], 500 none: [2, 60]}}]
- name: rules without a usable backend
  rules:
  - {}
  - {matches: [{path: {value: /zero}}], backendRefs: [{name: web, port: 8000, weight: 0}]}
  - {matches: [{path: {value: /empty}}], to: empty}
  requests: [{status: 500}, {url: /zero, status: 500}, {url: /empty, status: 503}]
  status: {HTTPRoute main ResolvedRefs: true ResolvedRefs, HTTPRoute main warnings: ~rule 0 has no backend}
- name: gRPC beside HTTP
  rules: [{to: secure}, {matches: [{path: {value: /admin}}]}]
  api:
    BackendTLSPolicy a: {targetRefs: [{name: secure}], validation: {hostname: backend.test, caCertificateRefs: [{kind: Secret, name: ca}]}}
    GRPCRoute main:
      rules:
      - {matches: [{method: {service: a.A}}], to: h2c}
      - {matches: [{method: {service: a.A, method: Closed}}, {method: {service: a.A}, headers: [{name: h, value: x}]}]}
      - {matches: [{method: {method: Ping}}, {method: {type: RegularExpression, service: 'r\..+'}}], to: h2c}
  requests:
  - &call {url: /a.A/Get, method: POST, http2: true, headers: {content-type: application/grpc}, reached: h2c}
  - {<<: *call, reply: {trailers: {grpc-status: 0}}, url: "https://<host>/b.B/Ping"}
  - {<<: *call, url: /r.R/Get}
  - {<<: *call, url: /admin/Ping, status: 500, reached: none}
  - {<<: *call, method: GET, reached: secure}
  - {<<: *call, url: /a.AB/Get, reached: secure, backend: {authority: <host>}}
  - {<<: *call, url: /a.A/Closed, status: 503, reached: none}
  - {<<: *call, headers: {content-type: application/grpc, h: x}, status: 503, reached: none}
  - {url: /a.A/Get, reached: secure, backend: {version: HTTP/1.1}}
---
rows:
- name: an Ingress keeps its hosts on a shared port
  hosts: [<host>, "*.test"]
  tls: site
  requests: [{url: "https://<host>/"}]
- name: a Gateway gets the other hosts
  api:
    Gateway main:
      listeners:
      - {name: http, port: 80, protocol: HTTP}
      - {name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: proxy}]}}
    HTTPRoute main: {hostnames: [row-1.test, row-2.test, <host>], rules: [{to: api}]}
  requests:
  - {port: 80, reached: api}
  - {port: 443, url: "https://<host>/", reached: api, response: {peer: proxy}}
  - {port: 443, url: "https://<host>/", sni: row-1.test, status: 421}
---
rows:
- {name: an Ingress without a host wins a tie, class: weft, hosts: [""], requests: [{}]}
- name: but not against a route that names the host
  api:
    Gateway main: {listeners: [{name: http, port: 80, protocol: HTTP}]}
    HTTPRoute any: {rules: [{to: canary}]}
    HTTPRoute named: {hostnames: [<host>], rules: [{to: api}]}
  requests: [{port: 80, reached: api}]
