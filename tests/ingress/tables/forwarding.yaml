# The client's address and scheme.
rows:
- name: forwarding headers are set, whatever the client sends
  requests:
  - headers: &forwarded {X-Forwarded-For: 203.0.113.9, X-Real-IP: 203.0.113.9, X-Forwarded-Proto: https, X-Forwarded-Host: public.test, X-Forwarded-Port: 8443}
    backend: {X-Forwarded-For: <client>, X-Real-IP: <client>, X-Forwarded-Proto: http, X-Forwarded-Host: <host>, X-Forwarded-Port: 80}
  - {url: "https://<host>/", backend: {X-Forwarded-Proto: https, X-Forwarded-Port: 443, X-Request-ID: "~^[0-9a-f]{32}$"}}
  - {headers: {X-Request-ID: mine}, backend: {X-Request-ID: mine}}
  - {class: nginx, headers: {X-Scheme: https, X-Forwarded-Scheme: https}, backend: {X-Scheme: http, X-Forwarded-Scheme: http}}
  - {class: nginx, headers: *forwarded, backend: {X-Original-Forwarded-For: 203.0.113.9}}
---
flags: [--trusted-proxy=192.0.2.64/26]
rows:
- name: a trusted proxy
  annotations: {allowlist-source-range: 203.0.113.9, force-ssl-redirect: true}
  requests:
  - {from: 192.0.2.70, headers: {X-Forwarded-For: 203.0.113.9, X-Forwarded-Proto: https}, backend: {X-Real-IP: 203.0.113.9, X-Forwarded-Proto: https}}
  - {from: 192.0.2.70, headers: {X-Forwarded-For: 203.0.113.9, X-Forwarded-Proto: wss}, backend: {X-Forwarded-Proto: https}}
  - {from: 192.0.2.70, headers: {X-Forwarded-For: "203.0.113.9, 203.0.113.1", X-Forwarded-Proto: https}, status: 403}
  - {url: "https://<host>/", headers: {X-Forwarded-For: 203.0.113.9}, status: 403}
---
flags: [--proxy-protocol=192.0.2.64/26]
rows:
- name: PROXY version 1
  requests:
  - {from: &balancer 192.0.2.70, preamble: &v1 "PROXY TCP4 203.0.113.9 192.0.2.1 1024 80\r\n", backend: {X-Real-IP: 203.0.113.9, X-Forwarded-For: 203.0.113.9}, connection: open}
  - {from: *balancer, preamble: "PROXY TCP6 2001:db8::9 2001:db8::1 1024 80\r\n", backend: {X-Real-IP: "2001:db8::9"}}
  - {from: *balancer, preamble: "PROXY UNKNOWN\r\n", backend: {X-Real-IP: *balancer}}
  - {from: *balancer, preamble: "PROXY TCP4 203.0.113.9 192.0.2.1 1024 443\r\n", url: "https://<host>/", http2: true, backend: {X-Real-IP: 203.0.113.9}}
  - {from: *balancer, preamble: *v1, headers: {X-Forwarded-For: 203.0.113.1}, backend: {X-Real-IP: 203.0.113.9}}
- name: PROXY version 2
  requests:
  - {from: *balancer, preamble: &v2 "\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xcb\0\x71\x09\xc0\0\x02\x01\x04\0\0\x50", backend: {X-Real-IP: 203.0.113.9}}
  - {from: *balancer, preamble: *v2, url: "https://<host>/", backend: {X-Real-IP: 203.0.113.9}}
  # With a TLV of the type NOOP.
  - {from: *balancer, preamble: "\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x11\xcb\0\x71\x09\xc0\0\x02\x01\x04\0\0\x50\x04\0\x02ab", backend: {X-Real-IP: 203.0.113.9}}
  # The command LOCAL, as in a health check.
  - {from: *balancer, preamble: "\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", backend: {X-Real-IP: *balancer}}
- name: a listed peer must send a valid header
  requests:
  - {from: *balancer, status: &refused ~^(error|400)$}
  - {from: *balancer, url: "https://<host>/", status: error}
  - {from: *balancer, preamble: "PROXY TCP4 203.0.113.999 192.0.2.1 1024 80\r\n", status: *refused}
  - {from: *balancer, preamble: "PROXY TCP4 203.0.113.9\r\n", status: *refused}
  - {from: *balancer, preamble: "\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x04\xcb\0\x71\x09", status: *refused}
  - {from: *balancer, preamble: "\r\n\r\n\0\r\nQUIT\n\x31\x11\0\x0c\xcb\0\x71\x09\xc0\0\x02\x01\x04\0\0\x50", status: *refused}
- name: other peers must not send one
  requests: [{backend: {X-Real-IP: <client>}}, {preamble: *v1, status: *refused}, {preamble: *v2, status: *refused}]
- name: source ranges apply to the announced address
  annotations: {denylist-source-range: 203.0.113.9}
  requests: [{from: *balancer, preamble: *v1, status: 403}, {}]
---
flags: [--configmap=ingress-nginx/ingress-nginx-controller]
configmap: {use-proxy-protocol: true}
rows:
- name: use-proxy-protocol
  class: nginx
  requests:
  - {from: 192.0.2.70, preamble: "PROXY TCP4 203.0.113.9 192.0.2.1 1024 80\r\n", backend: {X-Real-IP: 203.0.113.9, X-Forwarded-Proto: http}}
  - {from: 192.0.2.70, preamble: "PROXY TCP4 203.0.113.9 192.0.2.1 1024 443\r\n", backend: {X-Forwarded-Proto: https, X-Forwarded-Port: 443}}
  - {from: 192.0.2.70, status: ~^(error|400)$}
---
configmap: {use-forwarded-headers: true, proxy-real-ip-cidr: "192.0.2.64/26,192.0.2.200/32"}
rows:
- name: use-forwarded-headers
  requests:
  - class: nginx
    from: 192.0.2.70
    headers: {X-Forwarded-For: "203.0.113.1, 203.0.113.9, 192.0.2.200", X-Forwarded-Proto: https, X-Forwarded-Host: public.test, X-Forwarded-Port: 8443}
    backend: {X-Real-IP: 203.0.113.9, X-Forwarded-For: 203.0.113.9, X-Forwarded-Proto: https, X-Forwarded-Host: public.test, X-Forwarded-Port: 8443}
  - {class: weft, from: 192.0.2.70, headers: {X-Forwarded-For: 203.0.113.9}, backend: {X-Real-IP: 192.0.2.70}}
  - {headers: {X-Forwarded-For: 203.0.113.9}, backend: {X-Real-IP: <client>}}
  - {from: 192.0.2.70, headers: {X-Forwarded-For: nonsense}, backend: {X-Real-IP: 192.0.2.70}}
- name: a forwarded scheme avoids the redirect
  class: nginx
  annotations: {force-ssl-redirect: true}
  requests: [{from: 192.0.2.70, headers: {X-Forwarded-Proto: https}}, {from: 192.0.2.70, headers: {X-Forwarded-Proto: http}, status: 308}]
---
configmap: {use-forwarded-headers: true, compute-full-forwarded-for: true}
rows:
- name: compute-full-forwarded-for
  class: nginx
  requests:
  - {headers: {X-Forwarded-For: "203.0.113.1, 203.0.113.9"}, backend: {X-Forwarded-For: "203.0.113.1, 203.0.113.9, <client>", X-Real-IP: 203.0.113.1}}
  - {backend: {X-Forwarded-For: <client>}}
---
configmap: {enable-real-ip: true, forwarded-for-header: CF-Connecting-IP, proxy-real-ip-cidr: 192.0.2.64/26}
rows:
- name: enable-real-ip with forwarded-for-header
  class: nginx
  requests:
  - from: 192.0.2.70
    headers: {CF-Connecting-IP: 203.0.113.9, X-Forwarded-For: 203.0.113.1, X-Forwarded-Proto: https}
    backend: {X-Real-IP: 203.0.113.9, X-Forwarded-Proto: http}
  - {headers: {CF-Connecting-IP: 203.0.113.9}, backend: {X-Real-IP: <client>}}
