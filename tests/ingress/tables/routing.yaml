# Hosts, paths and their normalization.
rows:
- name: a pattern with look-ahead
  annotations: {use-regex: true}
  paths: ["ImplementationSpecific /(?!private/).* web"]
  requests: [{url: /public/a}, {url: /private/a, status: 404}]
- name: the longest path wins, and Exact before Prefix
  paths: [Prefix / web, Prefix /a api, Exact /a canary]
  requests:
  - {url: /a, reached: canary}
  - {url: /a/, reached: api}
  - {url: "/a/b?c", reached: api}
  - {url: /ab}
  - {url: /A}
- name: ImplementationSpecific
  paths: [Prefix / web, ImplementationSpecific /a api]
  requests:
  - {url: /a/b, reached: api}
  - {class: nginx, url: /ab, reached: api}
  - {class: weft, url: /ab}
- name: a rule with a trailing slash
  paths: [ImplementationSpecific /a/ web]
  requests:
  - {url: /a/}
  - {class: nginx, url: "/a?q=1", status: 301, response: {Location: "http://<host>/a/?q=1"}}
  - {class: weft, url: /a}
- name: the host is matched without case, port or final dot
  requests:
  - {url: "http://<host>:8080/", backend: {Host: "<host>:8080"}}
  - {url: "http://<host>./"}
  - {url: "http://other.<host>/", status: 404}
- name: an exact host comes before a wildcard of one label
  hosts: ["*.<host>"]
  others: [{hosts: [www.<host>], paths: [Prefix /api api]}]
  requests:
  - {url: "http://A.<host>/"}
  - {url: "http://a.b.<host>/", status: 404}
  - {url: /, status: 404}
  - {url: "http://www.<host>/api", reached: api}
  - {class: nginx, url: "http://www.<host>/", status: 404}
  - {class: weft, url: "http://www.<host>/"}
- name: Ingresses of one host are merged, and the oldest wins
  others: [{paths: [Prefix / canary, Prefix /api api]}]
  requests: [{}, {url: /api, reached: api}]
- name: defaultBackend covers the hosts of its rules
  paths: [Prefix /app web]
  default_backend: api
  requests: [{url: /app}, {reached: api}, {url: "http://other.<host>/", status: 404}]
- name: a Service that is missing or has no endpoint
  paths: [Prefix / web, Prefix /missing missing, Prefix /empty empty]
  requests: [{url: /missing, status: 503}, {url: /empty, status: 503}]
- name: a long Service name
  paths: [Prefix / a-name-of-sixty-three-characters-which-is-the-most-for-services]
  requests: [{reached: ~^a-name-of}]
- name: server-alias
  annotations: {server-alias: "a.<host>, b.<host>,taken.<host>"}
  others: [{paths: [Prefix /api api]}, {hosts: [taken.<host>], paths: [Prefix / canary]}]
  requests:
  - {}
  - {url: "http://a.<host>/", backend: {Host: a.<host>}}
  - {url: "http://b.<host>/api", reached: api}
  - {url: "http://taken.<host>/", reached: canary}
  - {url: "http://c.<host>/", status: 404}
- name: a wildcard alias keeps the access controls
  annotations: {server-alias: "*.<host>", allowlist-source-range: <client>}
  requests: [{url: "http://a.<host>/"}, {url: "http://a.<host>/", from: 192.0.2.9, status: 403}]
- name: an invalid alias
  rejected: {server-alias: "a.<host>;b"}
  requests: [{url: "http://a.<host>/", status: 404}]
- name: slashes and escapes
  paths: [Prefix / web, Prefix /api/v1 api]
  requests:
  - {url: "/resize/https://images.test/a.png", backend: {target: "/resize/https://images.test/a.png"}}
  - {url: //api///v1//x, reached: api, backend: {target: //api///v1//x}}
  - {url: /%61pi/v1/%7e%2f, reached: api, backend: {target: /%61pi/v1/%7e%2f}}
  - {url: /a%2Fb%20c, backend: {target: /a%2Fb%20c}}
  - {url: /%zz, status: 400}
  - {url: /%2, status: 400}
  - {class: nginx, url: /a%00, status: 400}
- name: dot segments are resolved
  paths: [Prefix / web, Prefix /api api]
  requests:
  - {url: /a/../api/./x, reached: api, backend: {target: /api/x}}
  - {url: /api/%2e%2E/x, backend: {target: /x}}
  - {url: /api/.., backend: {target: /}}
  - {url: "/a..b/...?p=/../", backend: {target: "/a..b/...?p=/../"}}
- name: the query is forwarded as sent
  requests:
  - {url: '/find?q={"id":1}', backend: {target: '/find?q={"id":1}'}}
  - {url: "/find?price>5&a<b|c^`", backend: {target: "/find?price>5&a<b|c^`"}}
  - {url: "/find?q={%22id%22:1}&%zz+", backend: {target: "/find?q={%22id%22:1}&%zz+"}}
  - {url: "/find?q=é", backend: {target: "/find?q=é"}}
  - {class: nginx, url: '/{"a"}|b', backend: {target: '/{"a"}|b'}}
- name: /healthz answers for unknown hosts only
  class: nginx
  requests:
  - {url: "http://192.0.2.1/healthz", status: 200}
  - {url: "https://unknown.test/healthz", status: 200}
  - {url: /healthz}
- name: enable-access-log false
  annotations: {enable-access-log: false}
  requests: [{}]
  logged: false
- name: enable-access-log true
  annotations: {enable-access-log: true}
  requests: [{}]
  logged: true
- name: an invalid enable-access-log
  class: nginx
  rejected: {enable-access-log: never}
  requests: [{}]
  logged: true
- name: X-Accel-Redirect routes the request again
  class: nginx
  paths: [Prefix / web, Prefix /files api]
  others: [{annotations: {whitelist-source-range: 203.0.113.0/24}, paths: [Prefix /private api]}]
  requests:
  - raw: "POST / HTTP/1.1\r\n<head>Content-Length: 2\r\n\r\nab"
    reply: {attempts: 1, headers: {X-Accel-Redirect: "/files/a b?c", Content-Disposition: attachment, X-Other: x}}
    reached: web api
    backend: {method: GET, target: "/files/a%20b?c", Content-Length: null}
    response: {body: api, Content-Disposition: attachment, X-Other: null, X-Accel-Redirect: null}
  - {reply: {attempts: 1, headers: {X-Accel-Redirect: "/files/é#7"}}, reached: web api, backend: {target: "/files/%C3%A9%237"}}
  - {reply: {attempts: 1, headers: {X-Accel-Redirect: /private}}, status: 403, reached: web}
  - {reply: {headers: {X-Accel-Redirect: /files}}, status: 502, reached: web api}
  - {reply: {headers: {X-Accel-Redirect: "@name"}}, status: 502, reached: web}
- name: X-Accel-Redirect is an ordinary header in the class weft
  class: weft
  requests: [{reply: {headers: {X-Accel-Redirect: /files}}, response: {X-Accel-Redirect: /files}}]
