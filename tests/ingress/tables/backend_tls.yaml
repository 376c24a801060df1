# Backends have a certificate for backend.test.
rows:
- name: proxy-ssl-verify false
  annotations: {backend-protocol: HTTPS, proxy-ssl-verify: false}
  paths: [Prefix / secure]
  requests: [{reached: secure}]
- name: proxy-ssl-verify without a Secret
  annotations: {backend-protocol: HTTPS}
  rejected: {proxy-ssl-verify: on}
  paths: [Prefix / secure]
  requests: [{class: nginx, reached: secure}, {class: weft, status: 503}]
- name: proxy-ssl-ciphers
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca, proxy-ssl-ciphers: "HIGH:!AES"}
  paths: [Prefix / tls12]
  requests: [{reached: tls12, backend: {cipher: ~CHACHA20}}]
- name: HTTPS without verification or SNI
  annotations: {backend-protocol: HTTPS}
  paths: [Prefix / secure, Prefix /12 tls12, Prefix /old version-1, Prefix /down refusing]
  requests:
  - {reached: secure, backend: {version: HTTP/1.1, Host: <host>, peer: null}}
  - {class: nginx, reached: secure, backend: {sni: null}}
  - {url: /12, reached: tls12}
  - {url: /old, reached: version-1}
  - {url: /down, status: 502}
- name: a response that ends without close_notify
  annotations: {backend-protocol: HTTPS}
  paths: [Prefix / secure]
  requests:
  - {reply: {raw: "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nwhole"}, reached: secure, response: {body: whole}}
  - {reply: {raw: "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf"}, status: ~^(error|502)$, reached: secure}
- name: proxy-ssl-secret presents a certificate
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/proxy}
  paths: [Prefix / secure]
  requests: [{reached: secure, backend: {peer: proxy}}]
- name: routes with different TLS settings share no connection
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/proxy}
  paths: [Prefix / secure]
  others:
  - {hosts: [plain.<host>], paths: [Prefix / secure], annotations: {backend-protocol: HTTPS}}
  - hosts: [strict.<host>]
    paths: [Prefix / secure]
    annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/other-ca, proxy-ssl-verify: on, proxy-ssl-name: backend.test}
  requests:
  - {reached: secure, backend: {peer: proxy}}
  - {url: "http://plain.<host>/", reached: secure, backend: {peer: null}}
  - {url: "http://strict.<host>/", status: 502}
- name: proxy-ssl-verify on
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/proxy, proxy-ssl-verify: on, proxy-ssl-name: backend.test}
  paths: [Prefix / secure, Prefix /deep depth-2]
  requests: [{reached: secure, backend: {peer: proxy, sni: null}}, {url: /deep, status: 502}]
- name: proxy-ssl-verify with another name
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca, proxy-ssl-verify: on, proxy-ssl-name: other.test}
  paths: [Prefix / secure]
  requests: [{status: 502}]
- name: proxy-ssl-verify without a name
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca, proxy-ssl-verify: on}
  paths: [Prefix / secure]
  requests: [{status: 502}]
- name: proxy-ssl-verify off
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/other-ca, proxy-ssl-verify: off}
  paths: [Prefix / secure]
  requests: [{reached: secure}]
- name: an invalid proxy-ssl-verify
  class: weft
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/other-ca}
  rejected: {proxy-ssl-verify: strict}
  paths: [Prefix / secure]
  requests: [{status: 503}]
- name: proxy-ssl-verify-depth
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca, proxy-ssl-verify: on, proxy-ssl-name: backend.test, proxy-ssl-verify-depth: 2}
  paths: [Prefix / depth-2]
  requests: [{reached: depth-2}]
- name: an invalid proxy-ssl-verify-depth
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca, proxy-ssl-verify: on, proxy-ssl-name: backend.test}
  rejected: {proxy-ssl-verify-depth: deep}
  paths: [Prefix / depth-2]
  requests: [{status: ~^(502|503)$}]
- name: proxy-ssl-server-name on
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca, proxy-ssl-name: sni.test, proxy-ssl-server-name: on}
  paths: [Prefix / secure]
  requests: [{reached: secure, backend: {sni: sni.test, Host: <host>}}]
- name: proxy-ssl-server-name off
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca, proxy-ssl-name: sni.test, proxy-ssl-server-name: off}
  paths: [Prefix / secure]
  requests: [{reached: secure, backend: {sni: null}}]
- name: a variable in proxy-ssl-name
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca, proxy-ssl-name: $host, proxy-ssl-server-name: on}
  paths: [Prefix / secure]
  requests: [{reached: secure, backend: {sni: <host>}}]
- name: an invalid proxy-ssl-server-name
  class: nginx
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca, proxy-ssl-name: sni.test}
  rejected: {proxy-ssl-server-name: sni.test}
  paths: [Prefix / secure]
  requests: [{reached: secure, backend: {sni: null}}]
- name: an invalid proxy-ssl-name
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca, proxy-ssl-verify: on}
  rejected: {proxy-ssl-name: "backend.test; a"}
  paths: [Prefix / secure]
  requests: [{status: ~^(502|503)$}]
- name: proxy-ssl-protocols TLSv1.2
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca, proxy-ssl-protocols: TLSv1.2}
  paths: [Prefix / secure]
  requests: [{reached: secure, backend: {tls: TLSv1.2}}]
- name: proxy-ssl-protocols TLSv1.3
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca, proxy-ssl-protocols: TLSv1.3}
  paths: [Prefix / secure, Prefix /12 tls12]
  requests: [{reached: secure, backend: {tls: TLSv1.3}}, {url: /12, status: 502}]
- name: both proxy-ssl-protocols
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca, proxy-ssl-protocols: TLSv1.2 TLSv1.3}
  paths: [Prefix / secure, Prefix /12 tls12]
  requests: [{reached: secure, backend: {tls: TLSv1.3}}, {url: /12, reached: tls12}]
- name: an invalid proxy-ssl-protocols
  class: nginx
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/ca}
  rejected: {proxy-ssl-protocols: SSLv9}
  paths: [Prefix / tls12]
  requests: [{reached: tls12}]
- name: a missing proxy-ssl-secret
  annotations: {backend-protocol: HTTPS, proxy-ssl-secret: <ns>/missing}
  paths: [Prefix / secure]
  requests: [{status: 503}]
- name: a proxy-ssl-secret of another namespace
  annotations: {backend-protocol: HTTPS}
  rejected: {proxy-ssl-secret: shared/site}
  paths: [Prefix / secure]
  requests: [{status: 503}]
