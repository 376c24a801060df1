# ingress-nginx's ConfigMap. See also configmap_access, compression and forwarding.
configmap:
  ssl-redirect: false
  http-redirect-code: 301
  no-tls-redirect-locations: "/plain, /other"
  hsts-max-age: 600
  hsts-include-subdomains: false
  hsts-preload: true
  proxy-body-size: 1k
  proxy-next-upstream: error http_503
  proxy-next-upstream-tries: 2
  add-headers: shared/response
  proxy-set-headers: shared/request
  hide-headers: X-Powered-By,X-Debug
  enable-underscores-in-headers: true
  limit-req-status-code: 420
  limit-conn-status-code: 430
  worker-processes: 4
  hsts: true
  proxy-read-timeout: soon
check: {worker-processes: ~^without effect, proxy-read-timeout: ~^rejected}
objects:
- {apiVersion: v1, kind: ConfigMap, metadata: {name: response}, data: {X-Frame-Options: DENY, X-For: $host}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: request}, data: {X-Cluster: east, X-Client: $remote_addr}}
rows:
- name: ssl-redirect and HSTS
  class: nginx
  tls: site
  requests: [{}, {url: "https://<host>/", response: {Strict-Transport-Security: max-age=600; preload}}]
- name: http-redirect-code and no-tls-redirect-locations
  tls: site
  annotations: {ssl-redirect: true}
  paths: [Prefix / web, Prefix /plain/docs web]
  requests:
  - {class: nginx, status: 301}
  - {class: nginx, url: /plain/docs/a}
  # The list is compared with the rule's path.
  - {class: nginx, url: /plain/x, status: 301}
  - {class: weft, url: /plain/docs/a, status: 308}
- {name: proxy-body-size, requests: [{size: 1024}, {class: nginx, size: 1025, status: 413}, {class: weft, size: 1025}]}
- {name: an annotation overrides a default, annotations: {proxy-body-size: 2k}, requests: [{size: 2048}]}
- {name: an invalid annotation leaves the default, class: nginx, rejected: {proxy-body-size: lots}, requests: [{size: 1025, status: 413}]}
- name: proxy-next-upstream
  paths: [Prefix / trio]
  requests:
  - {class: nginx, reply: {status: 503}, status: 503, reached: trio trio}
  - {class: weft, reply: {status: 503}, status: 503, reached: trio}
- name: headers
  requests:
  - class: nginx
    headers: {X-Cluster: forged, X_User: ann}
    reply: &own {headers: {X-Powered-By: PHP, X-Debug: 1, X-Frame-Options: SAMEORIGIN}}
    backend: {X-Cluster: east, X-Client: <client>, X_User: ann}
    response: {X-Frame-Options: DENY, X-For: <host>, X-Powered-By: null, X-Debug: null}
  - {class: weft, reply: *own, backend: {X-Cluster: null}, response: {X-Frame-Options: SAMEORIGIN, X-Powered-By: PHP}}
- name: limit-req-status-code
  annotations: {limit-rpm: 1, limit-burst-multiplier: 1}
  requests: [{repeat: 2}, {class: nginx, status: 420}, {class: weft, status: 429}]
- name: limit-conn-status-code
  annotations: {limit-connections: 1}
  requests: [{reply: {hold: true}}, {class: nginx, status: 430}, {class: weft, status: 429}]
---
configmap: {force-ssl-redirect: true, hsts: false, ssl-protocols: TLSv1.3, use-http2: false, ssl-reject-handshake: true}
rows:
- {name: force-ssl-redirect, requests: [{class: nginx, status: 308}, {class: weft}]}
- {name: an annotation turns the redirect off, annotations: {force-ssl-redirect: false}, requests: [{}]}
- name: TLS settings
  tls: site
  requests:
  - {url: &root "https://<host>/", response: {Strict-Transport-Security: null}}
  - {class: nginx, url: *root, tls12: true, status: error}
  - {class: nginx, url: *root, http2: true, status: error}
  - {class: nginx, url: *root, sni: unknown.test, status: error}
  - {class: weft, url: *root, tls12: true, http2: true}
---
configmap: {proxy-read-timeout: 2, proxy-connect-timeout: 1, proxy-send-timeout: 1, proxy-next-upstream-timeout: 1, proxy-body-size: 0}
rows:
- {name: proxy-read-timeout, class: nginx, paths: [Prefix / trio], requests: [{reply: {hang: true}, status: 504, reached: trio}]}
- {name: proxy-connect-timeout, class: nginx, annotations: {proxy-next-upstream-timeout: 0}, paths: [Prefix / silent], requests: [{status: 504}]}
- {name: proxy-send-timeout, class: nginx, annotations: {proxy-read-timeout: 60}, paths: [Prefix / stalled], requests: [{size: 16000000, status: 504}]}
---
flags: [--default-backend=shared/errors]
configmap: {custom-http-errors: "404,503"}
rows:
- name: custom-http-errors
  requests:
  - {class: nginx, reply: {status: 503}, status: 503, reached: web errors}
  - {class: weft, reply: {status: 503}, status: 503, reached: web}
- name: an annotation replaces the list
  class: nginx
  annotations: {custom-http-errors: 500}
  requests: [{reply: {status: 500}, status: 500, reached: web errors}, {reply: {status: 404}, status: 404, reached: web}]
---
configmap:
  server-snippet: "location /metrics { deny all; }"
  location-snippet: "proxy_set_header X-Service $service_name;"
rows:
- name: snippets of the ConfigMap need no permission
  requests:
  - {class: nginx, url: /metrics, status: 403}
  - {class: nginx, backend: {X-Service: web}}
  - {class: weft, url: /metrics, backend: {X-Service: null}}
---
flags: [--configmap=shared/settings]
objects:
- {apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {proxy-body-size: 1k}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: ingress-nginx-controller}, data: {force-ssl-redirect: "true"}}
check: {proxy-body-size: ~^supported}
rows:
- {name: the flag names the ConfigMap, class: nginx, requests: [{}, {size: 1025, status: 413}]}
---
objects:
- {apiVersion: v1, kind: ConfigMap, metadata: {name: release-ingress-nginx-controller}, data: {proxy-body-size: 1k}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: ingress-nginx-controller-old}, data: {force-ssl-redirect: "true"}}
rows:
- {name: the ConfigMap is found by the end of its name, class: nginx, requests: [{}, {size: 1025, status: 413}]}
---
flags: [--configmap=shared/missing]
rows:
- {name: a missing ConfigMap, requests: [{class: nginx, status: 503}, {class: weft}]}
