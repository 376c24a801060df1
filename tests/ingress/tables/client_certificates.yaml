rows:
- name: verification is on by default
  tls: site
  annotations: {auth-tls-secret: <ns>/ca}
  requests:
  - url: &root https://<host>/
    certificate: alice
    backend: {ssl-client-verify: SUCCESS, ssl-client-subject-dn: "CN=alice,O=Tests", ssl-client-issuer-dn: "CN=root,O=Tests", ssl-client-cert: null}
  - {url: *root, certificate: alice, tls12: true}
  - {url: *root, certificate: alice, http2: true}
  - {url: *root, status: 400}
  - {url: *root, http2: true, status: 400}
  - {url: *root, certificate: stranger, status: 400}
  - {url: *root, certificate: expired, status: 400}
  - {url: *root, certificate: depth-1}
  - {url: *root, certificate: depth-2, status: 400}
  - {class: nginx, status: 308}
- name: verification covers every Ingress of the host
  tls: site
  others: [{annotations: {auth-tls-secret: <ns>/ca, auth-tls-verify-client: on}, paths: [Prefix /api api]}]
  requests: [{url: *root, status: 400}, {url: *root, certificate: alice, backend: {ssl-client-verify: SUCCESS}}]
- name: verification covers an alias
  tls: site
  annotations: {auth-tls-secret: <ns>/ca, server-alias: www.<host>}
  requests: [{url: "https://www.<host>/", status: 400}, {url: "https://www.<host>/", certificate: alice}]
- name: Host must equal SNI
  tls: site
  annotations: {auth-tls-secret: <ns>/ca}
  others:
  - {hosts: [open.<host>], tls: site}
  - {hosts: [other.<host>], tls: site, annotations: {auth-tls-secret: <ns>/other-ca}}
  requests:
  - {url: "https://open.<host>/"}
  - {url: *root, sni: open.<host>, status: 421}
  - {url: *root, sni: open.<host>, http2: true, status: 421}
  - {url: *root, sni: other.<host>, certificate: stranger, status: 421}
  # A client sends no SNI for an address.
  - {url: *root, sni: 192.0.2.1, status: ~^(400|421)$}
- name: auth-tls-verify-client optional
  tls: site
  annotations: {auth-tls-secret: <ns>/ca, auth-tls-verify-client: optional}
  requests:
  - url: *root
    headers: &forged {ssl-client-verify: SUCCESS, SSL-Client-Subject-DN: CN=admin, ssl-client-issuer-dn: CN=root, ssl-client-cert: forged}
    backend: {ssl-client-verify: NONE, ssl-client-subject-dn: null, ssl-client-issuer-dn: null, ssl-client-cert: null}
  - {url: *root, certificate: alice, headers: *forged, backend: {ssl-client-verify: SUCCESS, ssl-client-subject-dn: "CN=alice,O=Tests"}}
  - {url: *root, certificate: stranger, status: 400}
- name: plain HTTP cannot forge a certificate
  tls: site
  annotations: {auth-tls-secret: <ns>/ca, auth-tls-verify-client: optional, ssl-redirect: false}
  requests: [{headers: *forged, backend: {head: "!~SUCCESS|admin|forged"}}]
- name: auth-tls-verify-client optional_no_ca
  tls: site
  annotations: {auth-tls-secret: <ns>/ca, auth-tls-verify-client: optional_no_ca}
  requests:
  - {url: *root, backend: {ssl-client-verify: NONE}}
  - {url: *root, certificate: alice, backend: {ssl-client-verify: SUCCESS}}
  - {url: *root, certificate: stranger, backend: {ssl-client-verify: "~^FAILED:", ssl-client-subject-dn: "CN=stranger,O=Tests"}}
  - {url: *root, certificate: expired, status: 400}
- name: optional_no_ca rejects a revoked certificate
  tls: site
  annotations: {auth-tls-secret: <ns>/ca-with-crl, auth-tls-verify-client: optional_no_ca}
  requests: [{url: *root, certificate: revoked, status: 400}]
- name: auth-tls-verify-client off
  tls: site
  annotations: {auth-tls-secret: <ns>/ca, auth-tls-verify-client: off}
  requests: [{url: *root, certificate: alice, headers: *forged, backend: {ssl-client-verify: NONE, ssl-client-subject-dn: null}}]
- name: an invalid auth-tls-verify-client
  tls: site
  annotations: {auth-tls-secret: <ns>/ca}
  rejected: {auth-tls-verify-client: sometimes}
  requests: [&refused {url: *root, status: ~^(400|403|503)$}]
- name: auth-tls-verify-depth
  tls: site
  annotations: {auth-tls-secret: <ns>/ca, auth-tls-verify-depth: 2}
  requests: [{url: *root, certificate: depth-2, backend: {ssl-client-issuer-dn: "CN=second,O=Tests"}}]
- name: an invalid auth-tls-verify-depth
  tls: site
  annotations: {auth-tls-secret: <ns>/ca}
  rejected: {auth-tls-verify-depth: deep}
  requests: [{url: *root, certificate: depth-2, status: ~^(400|403|503)$}]
- name: a revocation list
  tls: site
  annotations: {auth-tls-secret: <ns>/ca-with-crl}
  requests:
  - {url: *root, certificate: alice}
  - {url: *root, certificate: revoked, status: 400}
  # Its issuer has no revocation list.
  - {url: *root, certificate: depth-1, status: 400}
- name: several authorities
  tls: site
  annotations: {auth-tls-secret: <ns>/both-cas}
  requests: [{url: *root, certificate: alice}, {url: *root, certificate: stranger}]
- name: auth-tls-error-page
  tls: site
  annotations: {auth-tls-secret: <ns>/ca, auth-tls-error-page: "https://help.test/certificate"}
  requests:
  - {url: *root, status: 302, response: {Location: "https://help.test/certificate"}}
  - {url: *root, certificate: stranger, status: 302}
  - {url: *root, certificate: alice}
- name: an invalid auth-tls-error-page
  tls: site
  annotations: {auth-tls-secret: <ns>/ca}
  rejected: {auth-tls-error-page: "https://a.test/\nb"}
  requests: [*refused]
- name: auth-tls-pass-certificate-to-upstream true
  tls: site
  annotations: {auth-tls-secret: <ns>/ca, auth-tls-pass-certificate-to-upstream: true}
  requests:
  - url: *root
    certificate: alice
    headers: *forged
    backend: {ssl-client-cert: "~^-----BEGIN%20CERTIFICATE-----%0A[A-Za-z0-9%]+%0A-----END%20CERTIFICATE-----%0A$"}
- name: auth-tls-pass-certificate-to-upstream false
  tls: site
  annotations: {auth-tls-secret: <ns>/ca, auth-tls-pass-certificate-to-upstream: false}
  requests: [{url: *root, certificate: alice, headers: *forged, backend: {ssl-client-cert: null}}]
- name: an invalid auth-tls-pass-certificate-to-upstream
  tls: site
  annotations: {auth-tls-secret: <ns>/ca}
  rejected: {auth-tls-pass-certificate-to-upstream: always}
  requests: [*refused]
- name: auth-tls-match-cn
  tls: site
  annotations: {auth-tls-secret: <ns>/ca, auth-tls-match-cn: "CN=(alice|bob),", ssl-redirect: false}
  requests:
  - {url: *root, certificate: alice}
  - {url: *root, certificate: bob}
  - {url: *root, certificate: carol, status: 403}
  - {url: *root, certificate: Alice, status: 403}
  - {status: "~^40[03]$"}
- name: an invalid auth-tls-match-cn
  tls: site
  annotations: {auth-tls-secret: <ns>/ca}
  rejected: {auth-tls-match-cn: "CN=("}
  requests: [{url: *root, certificate: alice, status: ~^(403|503)$}]
- name: a missing Secret closes the host
  tls: site
  annotations: {auth-tls-secret: <ns>/missing}
  others: [{paths: [Prefix /admin api]}]
  requests: [{url: *root, certificate: alice, status: 403}, {url: "https://<host>/admin", status: 403}]
- name: a Secret without a valid authority closes the host
  tls: site
  annotations: {auth-tls-secret: <ns>/garbage}
  check: {auth-tls-secret: ~^(supported|rejected)}
  requests: [{url: *root, certificate: alice, status: 403}]
- name: a Secret of another namespace closes the host
  tls: site
  rejected: {auth-tls-secret: shared/ca}
  others: [{paths: [Prefix /admin api]}]
  requests: [{url: *root, certificate: alice, status: ~^(403|503)$}, {url: "https://<host>/admin", status: ~^(403|503)$}]
- name: the authentication service learns the subject
  tls: site
  annotations: {auth-tls-secret: <ns>/ca, auth-url: "http://auth.test:8080/"}
  requests: [{url: *root, certificate: alice, headers: *forged, auth: {ssl-client-subject-dn: "CN=alice,O=Tests"}}]
