# A login protects what it names. A parent that does not exist affects all Gateways that admit the namespace.
rows:
- name: no spelling of a path skips its login
  rules:
  - {to: web}
  - to: api
    matches: [{path: {value: /admin}}, {path: {type: Exact, value: /report}}]
    filters: &login
    - {type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: auth, port: 8000}, http: {allowedHeaders: [X-Test-Row]}}}
  requests:
  - {url: /admin%2Fusers, auth_reply: {status: 403}, status: 403}
  - {url: /admin%5Cusers, status: 400}
  - {url: '/x\..\admin', status: 400}
  - {url: /admin;a%2Fusers, status: 400}
  - {url: /;a%2Fadmin, status: 400}
  - {url: //host/admin, status: 400}
  - {url: /ADMIN/users, status: 400}
  - {url: /report/, status: 400}
  - {url: /Administrator}
  - {url: "/a/B%2Fc;d%5Ce"}
- name: the same login on both rules
  rules: [{to: web, filters: *login}, {to: api, matches: [{path: {value: /admin}}], filters: *login}]
  requests: [{url: /ADMIN}, {url: /admin;a}]
- name: a listener with a filter is closed
  rules: [{to: web}]
  api:
    Gateway main:
      listeners:
      - {name: any, port: <port0>, protocol: HTTP, filters: {requests: []}}
      - {name: login, port: <port0>, protocol: HTTP, hostname: a.<host>, filters: {requests: *login}}
      allowedListeners: {namespaces: {from: Same}}
    ListenerSet a: {listeners: [{name: a, port: <port0>, protocol: HTTP, hostname: b.<host>, filters: {requests: *login}}]}
  requests: [{}, {url: "http://a.<host>/", status: 503}, {url: "http://b.<host>/", status: 503}]
  status:
    Gateway main any Accepted: true Accepted
    Gateway main login Accepted: false UnsupportedValue
    Gateway main login Programmed: false Invalid
    ListenerSet a a Accepted: false UnsupportedValue
- name: allowedResponseHeaders must not list a control header
  rules:
  - to: web
    filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: auth, port: 8000}, http: {allowedResponseHeaders: [Expect]}}}]
  requests: [{status: 500}]
  status: {HTTPRoute main Accepted: false UnsupportedValue}

- name: an invalid parent
  api:
    HTTPRoute main: {hostnames: [<host>], rules: [{to: web}]}
    HTTPRoute a: {hostnames: [<host>], parentRefs: [{name: main, sectionName: htp}], rules: [{to: api, matches: [{path: {value: /a}}], filters: *login}]}
    HTTPRoute b: {hostnames: [<host>], parentRefs: [{name: mian}], rules: [{to: api, matches: [{path: {value: /b}}], filters: *login}]}
    HTTPRoute c: {hostnames: [<host>], parentRefs: [{nmae: main}], rules: [{to: api, matches: [{path: {value: /c}}], filters: *login}]}
    HTTPRoute d: {hostnames: [<host>], parentRefs: [], rules: [{to: api, matches: [{path: {value: /d}}], filters: *login}]}
    HTTPRoute e: {hostnames: [<host>], parentRefs: [{name: main, kind: gateway}], rules: [{to: api, matches: [{path: {value: /e}}], filters: *login}]}
    HTTPRoute f: {hostnames: [<host>], parentRefs: [{name: main, port: 1}], rules: [{to: api, matches: [{path: {value: /f}}]}]}
    HTTPRoute g: {hostnames: [<host>], parentRefs: [{name: main, port: 1}], rules: [{to: api, matches: [{path: {value: /g}}]}]}
    LoginPolicy g: {targetRefs: [{kind: HTTPRoute, name: g}]}
  requests:
  - {}
  - {url: /a, status: 500}
  - {url: "https://<host>/a", status: 500}
  - {url: /A, status: 400}
  - {url: /b, status: 500}
  - {url: /c, status: 500}
  - {url: /d, status: 500}
  - {url: /e, status: 500}
  - {url: /f}
  - {url: /g, status: 500}
  status:
    HTTPRoute a Accepted: false NoMatchingParent
    HTTPRoute b warnings: ~get 500 on the listener
    Gateway main http attached_routes: 1
- name: a valid route for another listener or another implementation closes nothing
  rules: [{to: web}]
  api:
    Gateway foreign: {gatewayClassName: other}
    HTTPRoute a: {parentRefs: [{name: main, sectionName: https}], rules: [{to: api, matches: [{path: {value: /a}}], filters: *login}]}
    HTTPRoute b: {parentRefs: [{name: foreign}], rules: [{to: api, matches: [{path: {value: /b}}], filters: *login}]}
    HTTPRoute c: {parentRefs: [{group: "", kind: Service, name: web}], rules: [{to: api, matches: [{path: {value: /c}}], filters: *login}]}
  requests: [{url: /a}, {url: /b}, {url: /c}]
- name: a namespace that the listener does not admit closes nothing
  rules: [{to: web}]
  api:
    HTTPRoute stranger/a: {parentRefs: [{name: main, namespace: <ns>}], rules: [{to: api, matches: [{path: {value: /a}}], filters: *login}]}
  requests: [{url: /a}]
- name: an invalid host name
  api:
    HTTPRoute main: {hostnames: [<host>, a.<host>], rules: [{to: web}]}
    HTTPRoute a: {hostnames: [A.<host>], rules: [{to: api, matches: [{path: {value: /a}}], filters: *login}]}
    HTTPRoute b: {hostnames: [other.test, "<host>:80"], rules: [{to: api, matches: [{path: {value: /b}}], filters: *login}]}
    HTTPRoute c: {hostname: <host>, rules: [{to: api, matches: [{path: {value: /c}}], filters: *login}]}
    HTTPRoute d: {hostnames: ["${HOST}"], rules: [{to: api, filters: *login}]}
    HTTPRoute e: {hostnames: [e.<host>], rules: [{to: api}]}
    HTTPRoute F_: {hostnames: [<host>], rules: [{to: api, matches: [{path: {value: /f}}], filters: *login}]}
  requests:
  - {}
  - {url: /a}
  - {url: "http://a.<host>/a", status: 500}
  - {url: /b, status: 500}
  - {url: /c, status: 500}
  - {url: "http://e.<host>/", status: 500}
  - {url: /f, status: 500}
- name: an invalid match comes before the rules that it might have preceded
  rules:
  - {to: web, matches: [{}, {path: {value: /a}}, {path: {type: Exact, value: /b/x}}]}
  - {to: api, matches: [{path: {value: /a}, method: FETCH}, {path: {type: Regex, value: /b/.*}}], filters: *login}
  - {to: api, matches: [{path: {value: c}}], filters: [{type: ExternalAuth}]}
  requests: [{}, {url: /a, status: 500}, {url: /b/x, status: 500}, {url: /c, status: 500}]
- name: an unreadable path closes the host
  rules: [{to: web, matches: [{}, {path: {value: /a}}]}, {to: api, matchs: [{path: {value: /a/b}}], filters: *login}]
  requests: [{url: /a/b, status: 500}]
- name: so do misspelled rules
  rules: [{to: web, matches: [{}, {path: {value: /a}}]}]
  api:
    HTTPRoute z: {hostnames: [<host>], rule: [{filters: *login}]}
  requests: [{url: /a/b, status: 500}]

- name: a host with TLS asks for a password only over HTTPS
  rules: [{to: web}, {to: api, matches: [{path: {value: /admin}}], filters: *login}]
  requests:
  - url: /admin?a
    auth_reply: &challenge {status: 401, headers: {WWW-Authenticate: Basic realm="a"}}
    status: 308
    response: {Location: "https://<host>:<port1>/admin?a", WWW-Authenticate: null}
  - {reply: *challenge, status: 308, reached: web}
  - {url: "https://<host>/admin", auth_reply: *challenge, status: 401}
- name: a host without HTTPS routes still asks
  api:
    HTTPRoute main: {parentRefs: [{name: main, sectionName: http}], rules: [{to: web, filters: *login}]}
  requests: [{auth_reply: *challenge, status: 401}]
