rows:
- name: a group in the query is escaped
  annotations: {rewrite-target: "/find?q=$1", use-regex: true}
  paths: ["ImplementationSpecific /u/(.*) web"]
  requests: [{url: /u/c++&R%20D, backend: {target: "/find?q=c%2B%2B%26R%20D"}}, {url: /u/a&b, backend: {target: "/find?q=a&b"}}]
- name: groups come from the decoded path
  annotations: {rewrite-target: /$1/x/$2, use-regex: true}
  paths: ['ImplementationSpecific /u/([\w.@]+):?(.*) web', 'ImplementationSpecific /f/(.)(.*) web']
  requests:
  - {url: /u/ann%40example.com, backend: {target: /ann@example.com/x/}}
  - {url: /u/app%3Av1, backend: {target: /app/x/v1}}
  - {url: /u/a:%24b, backend: {target: /a/x/%24b}}
  - {url: /f/%C3%A9a, backend: {target: /%C3/x/%A9a}}
- name: rewrite-target with groups
  annotations: {rewrite-target: /$2, use-regex: true}
  paths: ["ImplementationSpecific /app(/|$)(.*) web"]
  requests:
  - {url: /app, backend: {target: /}}
  - {url: "/app/a/b?q=1", backend: {target: "/a/b?q=1", X-Forwarded-Prefix: null}}
  - {url: /app/a%20b%3Fc, backend: {target: /a%20b%3Fc}}
  - {url: /app/a%0d%0aX:1, backend: {target: "~(?i)^/a%0d%0aX:1$"}}
  - {url: /apple, status: 404}
  - {class: nginx, url: /APP/X, backend: {target: /X}}
  - {class: weft, url: /APP/X, status: 404}
- name: rewrite-target replaces the whole path
  annotations: {rewrite-target: /new}
  paths: [Prefix /old web]
  requests: [{url: "/old/a?q=1", backend: {target: "/new?q=1"}}]
- name: rewrite-target implies a regular expression
  class: nginx
  annotations: {rewrite-target: /$2/$1}
  paths: ["ImplementationSpecific /([a-z]+)/([0-9]+) web"]
  requests: [{url: /a/1/rest, backend: {target: /1/a}}, {url: /x/a/1, status: 404}]
- name: a target that equals the path rewrites nothing
  class: nginx
  annotations: {rewrite-target: /}
  paths: [Prefix / web]
  others: [{annotations: {rewrite-target: /api}, paths: [Prefix /api api]}]
  requests:
  - {url: /css/site.css, backend: {target: /css/site.css}}
  - {url: /api/x, reached: api, backend: {target: /api/x}}
  - {url: /API/x}
- name: variables in rewrite-target
  annotations: {rewrite-target: /$namespace/$service_name/$arg_v/$1}
  paths: ["ImplementationSpecific /app/(.*) web"]
  requests: [{url: "/app/x?v=2", backend: {target: "/<ns>/web/2/x?v=2"}}]
# ingress-nginx would serve the route without it, which can expose other paths of the backend.
- name: an invalid rewrite-target closes the route
  rejected: {rewrite-target: "/a\nb"}
  requests: [{url: /x, status: 503}]
- name: use-regex prefers the longest expression
  annotations: {use-regex: true}
  paths: ["ImplementationSpecific /a/.* web", "ImplementationSpecific /a/[0-9]+$ api"]
  requests: [{url: /a/12, reached: api, backend: {target: /a/12}}, {url: /a/12x}, {url: /b/a/1, status: 404}]
- name: use-regex and the other Ingresses of the host
  annotations: {use-regex: true}
  others: [{paths: ["ImplementationSpecific /v[0-9] api"]}]
  requests: [{class: nginx, url: /V1, reached: api}, {class: weft, url: /v1}]
- name: use-regex false
  annotations: {use-regex: false}
  paths: [ImplementationSpecific /a.c web]
  requests: [{url: /a.c}, {url: /abc, status: 404}]
- name: an invalid use-regex
  class: nginx
  rejected: {use-regex: perhaps}
  paths: [ImplementationSpecific /a.c web]
  requests: [{url: /a.c}, {url: /abc, status: 404}]
- name: x-forwarded-prefix
  annotations: {rewrite-target: /$2, x-forwarded-prefix: /$1}
  paths: ["ImplementationSpecific /(app)/(.*) web"]
  requests: [{url: /app/x, headers: {X-Forwarded-Prefix: /forged}, backend: {target: /x, X-Forwarded-Prefix: /app}}]
- name: an invalid x-forwarded-prefix
  class: nginx
  annotations: {rewrite-target: /x}
  rejected: {x-forwarded-prefix: "/a\r\nX-Injected: 1"}
  requests: [{backend: {X-Forwarded-Prefix: null, X-Injected: null}}]
- name: upstream-vhost
  annotations: {upstream-vhost: "internal.test:81"}
  requests: [{backend: {Host: "internal.test:81", X-Forwarded-Host: <host>}}]
- name: variables in upstream-vhost
  annotations: {upstream-vhost: "$service_name.$namespace.svc:${service_port}"}
  requests: [{backend: {Host: "web.<ns>.svc:8000"}}]
- name: an invalid upstream-vhost closes the route
  rejected: {upstream-vhost: "a\r\nX-Injected: 1"}
  requests: [{status: 503}]
