# The Service `errors` answers with the status in X-Code.
rows:
- name: an error page keeps the challenge of the proxy
  annotations: {custom-http-errors: 401, default-backend: errors, auth-type: basic, auth-secret: users}
  requests: [{status: ~., reached: errors, response: {WWW-Authenticate: ~^Basic}}]
- name: an error page keeps the challenge of the backend
  annotations: {custom-http-errors: 401, default-backend: errors}
  requests: [{reply: {status: 401, headers: {WWW-Authenticate: Bearer}}, status: ~., reached: web errors, response: {WWW-Authenticate: Bearer}}]
- name: custom-http-errors
  annotations: {custom-http-errors: "404,503", default-backend: errors}
  paths: [Prefix /app web]
  requests:
  - url: /app/x
    headers: {Accept: application/json, X-Code: 200}
    reply: {status: 404}
    status: 404
    reached: web errors
    response: {body: errors}
    backend:
      target: /
      Host: <host>
      X-Code: 404
      X-Format: application/json
      X-Original-URI: /app/x
      X-Namespace: <ns>
      X-Ingress-Name: main
      X-Service-Name: web
      X-Service-Port: 8000
      X-Request-ID: ~.
  - {url: /app, reply: {status: 503}, status: 503, reached: web errors, connection: open}
  - {url: /app, reply: {status: 500}, status: 500, reached: web, response: {body: web}}
  - {url: /app}
- name: the proxy's own errors
  annotations: {custom-http-errors: "403,502", default-backend: errors, denylist-source-range: 192.0.2.9}
  paths: [Prefix / refusing]
  requests: [{status: 502, reached: errors}, {from: 192.0.2.9, status: 403, reached: errors}]
- name: the error page decides the status
  annotations: {custom-http-errors: 404, default-backend: api}
  requests: [{reply: {status: 404, attempts: 1}, reached: web api, response: {body: api}}]
- name: an error of the error page is not intercepted again
  annotations: {custom-http-errors: 404, default-backend: api}
  requests: [{reply: {status: 404}, status: 404, reached: web api, response: {body: api}}]
# ingress-nginx would turn the error into the 404 of its built-in default backend.
- name: custom-http-errors without a Service keeps the error
  annotations: {custom-http-errors: 500}
  requests: [{reply: {status: 500}, status: 500, reached: web}]
- name: disable-proxy-intercept-errors true
  annotations: {custom-http-errors: "404,502", default-backend: errors, disable-proxy-intercept-errors: true}
  paths: [Prefix / web, Prefix /down refusing]
  requests: [{reply: {status: 404}, status: 404, reached: web}, {url: /down, status: 502, reached: errors}]
- name: disable-proxy-intercept-errors false
  annotations: {custom-http-errors: 404, default-backend: errors, disable-proxy-intercept-errors: false}
  requests: [&intercepted {reply: {status: 404}, status: 404, reached: web errors}]
- name: an invalid disable-proxy-intercept-errors
  class: nginx
  annotations: {custom-http-errors: 404, default-backend: errors}
  rejected: {disable-proxy-intercept-errors: perhaps}
  requests: [*intercepted]
- name: default-backend replaces a Service without endpoints
  annotations: {default-backend: errors}
  paths: [Prefix / web, Prefix /empty empty]
  requests:
  - {url: /empty/x, status: 503, reached: errors, backend: {target: /empty/x, X-Code: 503, X-Service-Name: empty}}
  - {reply: {status: 404}, status: 404, reached: web}
- name: default-backend keeps the access controls
  annotations: {default-backend: api, allowlist-source-range: 192.0.2.8}
  paths: [Prefix / empty]
  requests: [{from: 192.0.2.8, reached: api}, {status: 403}]
- {name: a missing default-backend, annotations: {default-backend: missing}, requests: [{}]}
- name: invalid values
  class: nginx
  rejected: {custom-http-errors: "404,many", default-backend: shared/errors}
  requests: [{reply: {status: 404}, status: ~^(404|503)$, reached: ~^(web|none)$}]
---
flags: [--default-backend=shared/errors]
rows:
- name: the default backend gets what matches no rule
  paths: [Prefix /app web, Prefix /empty empty]
  requests:
  - {url: /other, reached: errors, backend: {target: /other}}
  - {url: "http://other.<host>/", reached: errors}
  - {url: /app}
  - {url: /empty, status: 503}
- name: the default backend serves error pages
  annotations: {custom-http-errors: 404}
  requests: [{reply: {status: 404}, status: 404, reached: web errors, backend: {X-Namespace: <ns>}}]
- {name: spec.defaultBackend comes first, paths: [Prefix /app web], default_backend: api, requests: [{reached: api}]}
