# A login protects what it names.
rows:
- name: no spelling of a path skips its login
  others: [{paths: [Prefix /admin api, Exact /report api], annotations: &login {auth-type: basic, auth-secret: users}}]
  requests:
  - {url: /admin%2Fusers, status: 401}
  - {url: /admin%2fusers, user: "sha:sesame", reached: api, backend: {target: /admin%2fusers}}
  - {url: /%2Fadmin, status: 401}
  - {url: /.%2F%61dmin, status: 401}
  - {url: /x/..%2Fadmin, status: 400}
  - {url: /admin%2F..%2Fx, status: 400}
  - {url: /admin%5Cusers, status: 400}
  - {url: '/admin\users', status: 400}
  - {url: '/x\..\admin', status: 400}
  - {url: /admin;a/users, status: 400}
  - {url: /admin%3Ba, status: 400}
  - {url: /;a/admin, status: 400}
  - {url: /.;/admin, status: 400}
  - {url: /x/..;/admin, status: 400}
  - {url: /;a%2Fadmin%5Cusers, status: 400}
  - {url: //host/admin, status: 400}
  - {url: /ADMIN/users, status: 400}
  - {url: /Admin%2Fusers, status: 400}
  - {url: /report/, status: 400}
  - {url: /report;a, status: 400}
  - {url: /admin/users;a, status: 401}
  - {url: /Administrator}
  - {url: /report/2}
  - {url: "//a/B%2Fc;d%5Ce", backend: {target: "//a/B%2Fc;d%5Ce"}}
- name: an open path below a login
  annotations: *login
  others: [{paths: [Prefix /public api]}]
  requests:
  - {url: /public/a%2Fb;c, reached: api}
  - {url: /public%2Fa, status: 401}
  - {url: /public/..%5Csecret, status: 400}
  - {url: //public/secret, status: 400}
- name: a pattern with a login
  others: [{paths: ["ImplementationSpecific /a/[^/]+/Settings$ api"], annotations: {<<: *login, use-regex: true}}]
  requests:
  - {url: /a/x%2Fy/Settings, status: 401}
  - {url: /a/x/Settings/, status: 400}
  - {class: weft, url: /a/x/settings, status: 400}
  - {url: /a/x/other}
- name: a login on a less specific host
  class: weft
  hosts: [www.<host>]
  paths: [Prefix /a web]
  others: [{hosts: ["*.<host>"], paths: [Prefix /admin api], annotations: *login}, {hosts: ["*.<host>"]}]
  requests: [{url: "http://www.<host>/admin%2Fx", status: 401}, {url: "http://www.<host>/admin;x", status: 400}]
- name: the same login on both routes
  annotations: *login
  others: [{paths: [Prefix /admin api], annotations: *login}]
  requests: [{url: /ADMIN, user: "sha:sesame"}, {url: /admin;a, status: 401}]
- name: another login on each route
  annotations: {auth-url: "http://auth.test:8080/"}
  others: [{paths: [Prefix /admin api], annotations: *login}]
  requests: [{}, {url: /ADMIN, status: 400}, {url: /admin%2Fx, status: ~^40(0|1)$}]
- name: routes that differ only in letter case
  paths: [Prefix /Docs web]
  others: [{paths: [Prefix /docs api], annotations: *login}]
  requests: [{url: /Docs/a}, {url: /docs/a, status: 401}]
- name: a source range counts too
  others: [{paths: [Prefix /admin api], annotations: {allowlist-source-range: 192.0.2.8}}]
  requests: [{url: /admin%2Fx, status: 403}, {url: /admin;a, status: 400}]
- name: a host without a login takes any spelling
  class: weft
  paths: [Prefix / web, Prefix /admin api]
  requests: [{url: /admin%2Fx}, {url: /ADMIN}, {url: /x/..%2Fadmin}]

- name: an invalid host
  others: [{hosts: ["<host>:80"], paths: [Prefix /admin api], annotations: *login}]
  requests: [{}, {url: /admin, status: 503}]
- name: an invalid path
  others: [{paths: [Prefix admin api], annotations: *login}]
  requests: [{}, {url: /admin, status: 503}]
- name: an unreadable path closes the host
  objects:
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata: {name: typo, annotations: &full {nginx.ingress.kubernetes.io/auth-url: "http://auth.test:8080/"}}
    spec: {rules: [{host: <host>, http: {paths: [{pth: /admin, pathType: Prefix, backend: &web {service: {name: web, port: {number: 8000}}}}]}}]}
  requests: [{url: /admin, status: 503}]
- name: an invalid name, and misspelled rules
  objects:
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata: {name: Admin_<ns>, annotations: *full}
    spec: {rules: [{host: <host>, http: {paths: [{path: /a, pathType: Prefix, backend: *web}]}}]}
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata: {name: typo, annotations: *full}
    spec: {rule: [{host: <host>, http: {paths: [{path: /b, pathType: Prefix, backend: *web}]}}]}
  requests: [{}, {url: /a, status: 503}, {url: /b, status: 503}]

- name: a host with TLS asks for a password only over HTTPS
  tls: site
  others:
  - {paths: [Prefix /admin api], annotations: *login}
  - {paths: [Prefix /sso api], annotations: {auth-url: "http://auth.test:8080/"}}
  requests:
  - {url: "/admin?a", status: 308, response: {Location: "https://<host>/admin?a", WWW-Authenticate: null}}
  - {url: /admin, user: "sha:sesame", status: 308}
  - {url: /sso, status: 308}
  - {url: "https://<host>/admin", status: 401}
  - {class: weft}
  - {class: weft, reply: &challenge {status: 401, headers: {WWW-Authenticate: Basic}}, status: 308, reached: web, response: {WWW-Authenticate: null}}
  - {url: "https://<host>/", reply: *challenge, status: 401, reached: web}
- name: so does a host with a wildcard certificate
  hosts: [www.<host>]
  tls: site
  tls_hosts: ["*.<host>"]
  others: [{hosts: [admin.<host>], annotations: *login}]
  requests: [{url: "http://admin.<host>/", status: 308}]
- name: ssl-redirect false allows a password over plain HTTP
  tls: site
  annotations: {<<: *login, ssl-redirect: false}
  requests: [{status: 401}, {user: "sha:sesame"}]
---
# This row affects all hosts.
rows:
- name: an unreadable host
  others: [{hosts: ["${HOST}"], paths: [Prefix /admin api], annotations: {auth-type: basic, auth-secret: users}}]
  requests: [{}, {url: /admin, status: 503}]
