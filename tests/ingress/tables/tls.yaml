# The choice of the proxy's certificate.
rows:
- name: ssl-ciphers covers the host, in the order of the list
  tls: site
  annotations: {ssl-ciphers: "RC4-SHA:EECDH+CHACHA20:EECDH+AESGCM", ssl-prefer-server-ciphers: true}
  others: [{paths: [Prefix /api api]}]
  requests: [{url: "https://<host>/api", tls12: true, reached: api, response: {cipher: ~CHACHA20}}]
- name: ssl-prefer-server-ciphers false
  tls: site
  annotations: {ssl-ciphers: "EECDH+CHACHA20:EECDH+AES128", ssl-prefer-server-ciphers: false}
  requests: [{url: "https://<host>/", tls12: true, response: {cipher: ~AES_128}}]
- {name: only ciphers that Weft lacks, tls: site, rejected: {ssl-ciphers: RC4-SHA}, requests: [{url: "https://<host>/"}]}
- name: SNI selects the certificate
  tls: site
  requests:
  - {url: "https://<host>/", response: {peer: site, tls: TLSv1.3}}
  - {url: "https://<host>/", tls12: true, response: {peer: site, tls: TLSv1.2}}
  - {url: "https://<host>/", sni: unknown.test, response: {peer: "!~^site$"}}
- {name: a missing Secret, tls: missing, requests: [{url: "https://<host>/", response: {peer: "!~^site$"}}]}
- {name: an invalid Secret, tls: garbage, requests: [{url: "https://<host>/", response: {peer: "!~^site$"}}]}
- name: an X.509 version 1 certificate
  hosts: [<ns>.old.test]
  tls: version-1
  requests:
  - {url: "https://<ns>.old.test/", response: {peer: "*.old.test"}}
  - {url: "https://<ns>.old.test/", tls12: true, response: {peer: "*.old.test"}}
- name: a certificate covers the Ingress's other hosts that it names
  class: nginx
  hosts: [<host>, www.<host>, <ns>.other.test]
  tls: site
  tls_hosts: [<host>]
  requests:
  - {url: "https://www.<host>/", response: {peer: site}}
  - {url: "http://www.<host>/", status: 308}
  - {url: "https://<ns>.other.test/", response: {peer: "!~^site$"}}
- name: a wildcard in tls.hosts does not redirect other Ingresses
  hosts: [www.<host>]
  tls: site
  tls_hosts: ["*.<host>"]
  others: [{hosts: [plain.<host>]}]
  requests:
  - {url: "https://www.<host>/", response: {peer: site}}
  - {class: nginx, url: "http://www.<host>/", status: 308}
  - {url: "http://plain.<host>/"}
- name: the certificate covers every Ingress of its host
  tls: site
  others: [{paths: [Prefix /api api]}]
  requests: [{url: "https://<host>/api", reached: api, response: {peer: site}}, {class: nginx, url: /api, status: 308}]
- name: an alias gets the certificate
  tls: site
  annotations: {server-alias: www.<host>}
  requests: [{url: "https://www.<host>/", response: {peer: site}}]
---
flags: [--default-certificate=shared/site]
rows:
- {name: the default certificate, requests: [{url: "https://<host>/", response: {peer: site}}, {}]}
