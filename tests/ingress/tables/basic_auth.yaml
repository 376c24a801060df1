rows:
- name: each kind of hash
  annotations: {auth-type: basic, auth-secret: users, auth-realm: Staff only}
  requests:
  - {status: 401, response: {WWW-Authenticate: '~^Basic realm="Staff only"'}}
  - {user: "apr1:sesame"}
  - {user: "md5:sesame"}
  - {user: "sha:sesame"}
  - {user: "bcrypt:sesame"}
  - {user: "apr1:wrong", status: 401}
  - {user: "md5:wrong", status: 401}
  - {user: "sha:", status: 401}
  - {user: "bcrypt:wrong", status: 401}
  - {user: "nobody:sesame", status: 401}
  - {headers: {Authorization: Basic %%%}, status: 401}
  - {headers: {Authorization: Bearer c2hhOnNlc2FtZQ==}, status: 401}
  - {headers: {Authorization: basic c2hhOnNlc2FtZQ==}}
- name: the backend does not get the password
  class: nginx
  annotations: {auth-type: basic, auth-secret: <ns>/users, auth-secret-type: auth-file}
  others: [{paths: [Prefix /api api]}]
  requests:
  - {user: "sha:sesame", backend: {Authorization: null}}
  - {url: /api, user: "sha:sesame", reached: api, backend: {Authorization: Basic c2hhOnNlc2FtZQ==}}
- name: auth-secret-type auth-file
  annotations: {auth-type: basic, auth-secret: <ns>/users, auth-secret-type: auth-file}
  requests: [{user: "sha:sesame"}, {status: 401}]
- name: auth-secret-type auth-map
  annotations: {auth-type: basic, auth-secret: user-map, auth-secret-type: auth-map}
  requests: [{user: "apr1:sesame"}, {user: "apr1:wrong", status: 401}]
- {name: a missing Secret, annotations: {auth-type: basic, auth-secret: missing}, requests: [&closed {user: "sha:sesame", status: 503}]}
- {name: a Secret without the key auth, annotations: {auth-type: basic, auth-secret: user-map}, requests: [*closed]}
- {name: no auth-secret, annotations: {auth-type: basic}, check: {auth-type: ~^(supported|rejected)}, requests: [*closed]}
- {name: a Secret of another namespace, annotations: {auth-type: basic}, rejected: {auth-secret: shared/users}, requests: [*closed]}
- {name: auth-type digest, rejected: {auth-type: digest}, requests: [*closed]}
- {name: an invalid auth-type, rejected: {auth-type: bearer}, requests: [*closed]}
- {name: an invalid auth-secret-type, annotations: {auth-type: basic, auth-secret: users}, rejected: {auth-secret-type: ldap}, requests: [*closed]}
- name: an invalid auth-realm
  annotations: {auth-type: basic, auth-secret: users}
  rejected: {auth-realm: "a\r\nX-Injected: 1"}
  requests: [{status: ~^(401|503)$, response: {X-Injected: null}}]
