# Annotations that are rejected or without effect.
rows:
- name: ModSecurity closes its routes
  others: [{paths: [Prefix /api api], rejected: {enable-modsecurity: true}}]
  requests: [{}, {url: /api, status: 503}]
- {name: the OWASP rules, rejected: {enable-modsecurity: true}, without_effect: {enable-owasp-core-rules: true}, requests: [{status: 503}]}
- {name: modsecurity-snippet, rejected: {enable-modsecurity: true}, without_effect: {modsecurity-snippet: SecRuleEngine On}, requests: [{status: 503}]}
- {name: ModSecurity turned off, annotations: {enable-modsecurity: false}, check: {enable-modsecurity: ~^(supported|without effect)}, requests: [{}]}
- {name: FastCGI, rejected: {backend-protocol: FCGI}, requests: [{status: 503}]}
- name: mirrors are rejected without closing
  rejected: {mirror-target: "http://device.test:8080/"}
  without_effect: {mirror-host: device.test, mirror-request-body: off}
  requests: [{}]
- name: tuning is without effect
  without_effect:
    client-body-buffer-size: 1m
    proxy-buffer-size: 8k
    proxy-buffers-number: 8
    proxy-busy-buffers-size: 16k
    proxy-max-temp-file-size: 0
    proxy-buffering: off
    enable-rewrite-log: true
    http2-push-preload: true
  requests: [{}]
- name: unknown names and the old prefix are without effect
  class: nginx
  tls: site
  annotations: {ssl-redirect: false}
  without_effect:
    ssl-services: web
    secure-backends: true
    ingress.kubernetes.io/ssl-passthrough: true
    ingress.kubernetes.io/rewrite-target: /
    ingress.kubernetes.io/force-ssl-redirect: true
  paths: [Prefix /app web]
  requests: [{url: /app/x, backend: {target: /app/x}}, {url: "https://<host>/app", response: {peer: site}}]
- {name: a misspelled access control, class: weft, rejected: {allowlist-source-ranges: 192.0.2.8}, requests: [{status: 503}]}
- name: configuration-snippet needs permission
  others: [{paths: [Prefix /api api], rejected: {configuration-snippet: "more_set_headers 'X-A: 1';"}}]
  requests: [{}, {url: /api, status: 503}]
- name: server-snippet needs permission, and closes the host
  others: [{paths: [Prefix /api api], rejected: {server-snippet: deny all;}}, {hosts: [other.<host>]}]
  requests: [{status: 503}, {url: /api, status: 503}, {url: "http://other.<host>/"}]
- name: auth-snippet needs permission
  annotations: {auth-url: "http://auth.test:8080/"}
  rejected: {auth-snippet: proxy_set_header X-A 1;}
  requests: [{status: 503}]
