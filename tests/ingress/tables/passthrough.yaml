rows:
- name: a host with authentication is decrypted
  annotations: {ssl-passthrough: true}
  tls: site
  paths: [Prefix / secure]
  others: [{paths: [Prefix /admin api], annotations: {auth-type: basic, auth-secret: users}}]
  requests: [{url: "https://<host>/admin", status: 401}, {url: "https://<host>/", reached: secure, response: {peer: site}}]
- name: ssl-passthrough true
  annotations: {ssl-passthrough: true}
  paths: [Prefix / secure]
  requests:
  - {url: "https://<host>/a/../b", reached: secure, response: {peer: backend}, backend: {sni: <host>, target: /a/../b, X-Real-IP: null}}
  - {url: "https://<host>/", certificate: alice, tls12: true, reached: secure, backend: {peer: alice, tls: TLSv1.2}}
  - {url: "https://<host>/", http2: true, size: 2000000, reply: {size: 2000000}, reached: secure, backend: {version: HTTP/2}}
- name: other requests for the host are sent over TLS
  annotations: {ssl-passthrough: true}
  paths: [Prefix / secure]
  requests:
  - {reached: secure, backend: {X-Real-IP: <client>}}
  - {url: "https://<host>/", sni: unknown.test, reached: secure, response: {peer: "!~^backend$"}}
- name: passthrough takes the whole host, although it has a certificate
  tls: site
  annotations: {ssl-passthrough: true}
  paths: [Prefix / secure]
  others: [{paths: [Prefix /api api]}]
  requests: [{url: "https://<host>/api", reached: secure, response: {peer: backend}}, {class: nginx, status: 308}]
- name: an allowlist applies to the connection
  annotations: {ssl-passthrough: true, allowlist-source-range: 192.0.2.8}
  paths: [Prefix / secure]
  requests:
  - {url: "https://<host>/", from: 192.0.2.8, reached: secure, response: {peer: backend}}
  - {url: "https://<host>/", from: 192.0.2.9, status: ~^(error|403)$}
- name: a denylist applies to the connection
  annotations: {ssl-passthrough: true, denylist-source-range: 192.0.2.9}
  paths: [Prefix / secure]
  requests:
  - {url: "https://<host>/", reached: secure, response: {peer: backend}}
  - {url: "https://<host>/", from: 192.0.2.9, status: ~^(error|403)$}
- name: passthrough without an endpoint
  annotations: {ssl-passthrough: true}
  paths: [Prefix / empty]
  requests: [{url: "https://<host>/", status: ~^(error|503)$}]
- name: ssl-passthrough false
  tls: site
  annotations: {ssl-passthrough: false}
  requests: [{url: "https://<host>/", response: {peer: site}}]
- name: an invalid ssl-passthrough
  tls: site
  rejected: {ssl-passthrough: through}
  requests: [{url: "https://<host>/", status: ~^(200|503)$, reached: ~^(web|none)$, response: {peer: site}}]
---
flags: [--proxy-protocol=192.0.2.64/26]
rows:
- name: passthrough after a PROXY header
  annotations: {ssl-passthrough: true, allowlist-source-range: 203.0.113.8}
  paths: [Prefix / secure]
  requests:
  - {url: "https://<host>/", from: 192.0.2.70, preamble: "PROXY TCP4 203.0.113.8 192.0.2.1 1024 443\r\n", reached: secure, response: {peer: backend}}
  - {url: "https://<host>/", from: 192.0.2.70, preamble: "PROXY TCP4 203.0.113.9 192.0.2.1 1024 443\r\n", status: ~^(error|403)$}
