rows:
- name: an access control with the old prefix still applies
  annotations: {ingress.kubernetes.io/whitelist-source-range: 192.0.2.8}
  requests: [{status: 403}]
- name: allowlist-source-range
  annotations: {allowlist-source-range: "192.0.2.8/30, 192.0.2.20,2001:db8::/32"}
  requests:
  - {from: 192.0.2.11}
  - {from: 192.0.2.20}
  - {from: 192.0.2.12, status: 403}
  - {headers: {X-Forwarded-For: 192.0.2.20, X-Real-IP: 192.0.2.20}, status: 403}
- {name: whitelist-source-range, annotations: {whitelist-source-range: 192.0.2.8}, requests: [{from: 192.0.2.8}, {status: 403}]}
- {name: a range with host bits, annotations: {allowlist-source-range: 192.0.2.9/24}, requests: [{from: 192.0.2.8}, {status: 403}]}
- {name: denylist-source-range, annotations: {denylist-source-range: "192.0.2.8/30,<client>"}, requests: [{from: 192.0.2.12}, {status: 403}]}
- name: the denylist comes first
  annotations: {allowlist-source-range: 192.0.2.0/24, denylist-source-range: 192.0.2.9}
  requests: [{from: 192.0.2.8}, {from: 192.0.2.9, status: 403}, {status: 403}]
- name: no spelling of a path avoids its range
  others: [{paths: [Prefix /admin api], annotations: {allowlist-source-range: 192.0.2.8}}]
  requests:
  - {}
  - {url: /admin, from: 192.0.2.8, reached: api}
  - {url: //admin, status: 403}
  - {url: /%61dmin/, status: 403}
  - {url: /x/../admin, status: 403}
  - {url: /x/%2e%2e/admin, status: 403}
  - {url: /x//../admin, status: 403}
  # nginx decodes %2F before it matches, and so may the backend.
  - {class: nginx, url: /admin%2Fusers, status: 403}
  - {class: nginx, url: /x%2F..%2Fadmin, status: ~^(400|403)$}
- name: an invalid allowlist closes its route without falling through
  others: [{paths: [Prefix /admin api], rejected: {allowlist-source-range: "<client>,office"}}]
  requests: [{}, {url: /admin, status: 503}]
- {name: an invalid whitelist, rejected: {whitelist-source-range: 192.0.2.0/33}, requests: [{status: 503}]}
- {name: an invalid denylist, rejected: {denylist-source-range: abroad}, requests: [{status: 503}]}
- name: satisfy any
  annotations: {satisfy: any, allowlist-source-range: 192.0.2.8, auth-type: basic, auth-secret: users}
  requests: [{from: 192.0.2.8}, {user: "sha:sesame"}, {status: 401}, {user: "sha:wrong", status: 401}]
- name: satisfy any with two kinds of authentication
  annotations: {satisfy: any, auth-url: "http://auth.test:8080/", auth-type: basic, auth-secret: users}
  requests: [{}, {user: "sha:sesame", auth_reply: {status: 403}}, {auth_reply: {status: 401}, status: 401}]
- name: satisfy any with only a range
  annotations: {satisfy: any, allowlist-source-range: 192.0.2.8}
  requests: [{from: 192.0.2.8}, {status: 403}]
- name: satisfy any with only a denylist and a password
  annotations: {satisfy: any, denylist-source-range: 192.0.2.9, auth-type: basic, auth-secret: users}
  requests: [{status: 401}, {user: "sha:sesame"}]
- name: satisfy all
  annotations: {satisfy: all, allowlist-source-range: 192.0.2.8, auth-type: basic, auth-secret: users}
  requests: [{from: 192.0.2.8, user: "sha:sesame"}, {from: 192.0.2.8, status: 401}, {user: "sha:sesame", status: 403}]
- name: an invalid satisfy
  annotations: {allowlist-source-range: 192.0.2.8, auth-type: basic, auth-secret: users}
  rejected: {satisfy: some}
  requests: [{user: "sha:sesame", status: ~^(403|503)$}]
