# ConfigMap keys that give annotations their defaults, or that switch one behavior.
configmap:
  app-root: /start
  preserve-trailing-slash: true
  relative-redirects: true
  proxy-request-buffering: off
  proxy-redirect-from: "http://internal.test/"
  proxy-redirect-to: /public/
  proxy-cookie-domain: a.test b.test
  proxy-cookie-path: /a /b
  upstream-hash-by: $host
  allow-backend-server-header: true
  ignore-invalid-headers: false
  generate-request-id: false
  proxy-add-original-uri-header: true
  ssl-ciphers: ECDHE-ECDSA-CHACHA20-POLY1305
rows:
- name: redirects
  class: nginx
  paths: [Prefix / web, Prefix /dir/ api]
  requests:
  - {status: 302, response: {Location: "http://<host>/start"}}
  - {url: /dir, status: 301, response: {Location: /dir/}}
- name: TLS
  class: nginx
  tls: site
  requests:
  - {url: /a/, status: 308, response: {Location: "https://<host>/a/"}}
  - {url: "https://<host>/a", tls12: true, response: {cipher: ~CHACHA20}}
- name: request headers
  class: nginx
  requests:
  - {url: "/a?b", headers: {X.Dotted: 1}, backend: {X.Dotted: 1, X-Request-ID: null, X-Original-URI: "/a?b"}}
  - {url: /a, size: 100, chunked: true, backend: {Transfer-Encoding: chunked}}
- name: response headers
  class: nginx
  requests:
  - url: /a
    reply: {headers: {Server: app, Location: "http://internal.test/x", Set-Cookie: a=1; Domain=a.test; Path=/a/x}}
    response: {Server: app, Location: /public/x, Set-Cookie: a=1; Domain=b.test; Path=/b/x}
- {name: upstream-hash-by, class: nginx, paths: [Prefix / trio], requests: [{url: /<n>, repeat: 6, reached: trio}], endpoints: {trio: 1}}
- {name: the class weft is not affected, class: weft, requests: [{backend: {X-Request-ID: ~., X-Original-URI: null}}]}
---
configmap:
  service-upstream: true
  proxy-http-version: "1.0"
rows:
- {name: toward the backend, class: nginx, requests: [{reached: cluster-ip, backend: {version: HTTP/1.0}}]}
- name: annotations come first
  class: nginx
  annotations: {service-upstream: false, proxy-http-version: "1.1"}
  requests: [{backend: {version: HTTP/1.1}}]
---
configmap:
  load-balance: ewma
  retry-non-idempotent: true
  disable-proxy-intercept-errors: true
  proxy-ssl-location-only: true
  allow-cross-namespace-resources: true
  enable-brotli: true
  default-type: text/plain
  allow-snippet-annotations: true
  http-snippet: "more_set_headers 'X-All: 1'; proxy_buffers 4 8k;"
rows:
- {name: load-balance, class: nginx, paths: [Prefix / trio], requests: [{repeat: 30, reached: trio}], endpoints: {trio: 3}}
- name: retry-non-idempotent
  class: nginx
  paths: [Prefix / trio]
  requests: [{size: 10, reply: {raw: "", attempts: 1}, reached: trio trio}]
- name: disable-proxy-intercept-errors
  class: nginx
  annotations: {custom-http-errors: 404, default-backend: errors}
  requests: [{reply: {status: 404}, status: 404, reached: web}]
- name: proxy-ssl-location-only
  class: nginx
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/other-ca, proxy-ssl-verify: on, proxy-ssl-name: backend.test}
  paths: [Prefix / secure]
  others: [{paths: [Prefix /api secure], annotations: {backend-protocol: HTTPS}}]
  requests: [{status: 502}, {url: /api, reached: secure}]
- name: allow-cross-namespace-resources
  class: nginx
  annotations: {auth-type: basic, auth-secret: shared/users}
  requests: [{status: 401}]
- name: enable-brotli compresses with gzip
  class: nginx
  requests: [{headers: {Accept-Encoding: "br, gzip"}, reply: {size: 5000, headers: {Content-Type: text/html}}, response: {Content-Encoding: gzip}}]
- name: default-type and http-snippet
  class: nginx
  annotations: {configuration-snippet: return 200 ok;}
  requests: [{status: 200, response: {Content-Type: text/plain, X-All: 1, body: ok}}]
