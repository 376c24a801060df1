rows:
- name: request headers
  rules:
  - filters:
    - type: RequestHeaderModifier
      requestHeaderModifier:
        set: [{name: X-Set, value: $host}, {name: x-set, value: ignored}, {name: Content-Length, value: "1"}]
        add: [{name: X-Add, value: b}]
        remove: [x-remove, Host]
    backendRefs:
    - name: web
      port: 8000
      filters: [{type: RequestHeaderModifier, requestHeaderModifier: {add: [{name: X-Add, value: c}]}}]
  requests:
  - headers: {X-Set: a, X_Set: a, X-Add: a, X-Remove: a}
    backend: {X-Set: $host, X_Set: null, X-Add: "a, b, c", X-Remove: null, Host: <host>, Content-Length: null}
  status: {HTTPRoute main warnings: ~manages the header Content-Length}
- name: Envoy's variables
  rules:
  - to: web
    filters:
    - type: RequestHeaderModifier
      requestHeaderModifier:
        set:
        - {name: X-Client, value: "for=%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%"}
        - {name: X-Old, value: "%REQ(x-old)% %REQ(X-Forwarded-For)% %REQ(:METHOD)% %REQ(:authority)%%REQ(:path)%"}
        - {name: X-Time, value: "%START_TIME%"}
    - {type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: X-Echo, value: "%REQ(X-Old)%"}]}}
  requests:
  - url: /a?b
    headers: {X-Old: old, X-Forwarded-For: 192.0.2.1}
    backend: {X-Client: for=<client>, X-Old: "old <client> GET <host>/a?b", X-Time: "%START_TIME%"}
    response: {X-Echo: old}
  status: {HTTPRoute main warnings: ~%START_TIME% is not supported}
- name: response headers
  rules:
  - to: web
    filters:
    - type: ResponseHeaderModifier
      responseHeaderModifier: {set: [{name: X-Set, value: b}], add: [{name: X-Add, value: b}], remove: [X-Remove]}
  requests:
  - {reply: {headers: {X-Set: a, X-Add: a, X-Remove: a}}, response: {X-Set: b, X-Add: "a, b", X-Remove: null}}
- name: redirects
  rules:
  - filters: [{type: RequestRedirect, requestRedirect: {hostname: a.test}}]
  - matches: [{path: {value: /scheme}}]
    filters: [{type: RequestRedirect, requestRedirect: {scheme: https, statusCode: 301}}]
  - matches: [{path: {value: /port}}]
    filters: [{type: RequestRedirect, requestRedirect: {port: 443, statusCode: 303}}]
  - matches: [{path: {value: /full}}]
    filters: [{type: RequestRedirect, requestRedirect: {port: 80, statusCode: 307, path: {type: ReplaceFullPath, replaceFullPath: /new}}}]
  - matches: [{path: {value: /prefix}}]
    filters: [{type: RequestRedirect, requestRedirect: {port: 80, statusCode: 308, path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}}}]
  requests:
  - {url: "/x?y", status: 302, response: {Location: "http://a.test:<port0>/x?y"}}
  - {url: "http://<host>:81/scheme", status: 301, response: {Location: "https://<host>/scheme"}}
  - {url: /port, status: 303, response: {Location: "http://<host>:443/port"}}
  - {url: "https://<host>/port", status: 303, response: {Location: "https://<host>/port"}}
  - {url: "/full/x?y", status: 307, response: {Location: "http://<host>/new?y"}}
  - {url: /prefix/x, status: 308, response: {Location: "http://<host>/new/x"}}
- name: rewrites
  rules:
  - to: web
    filters: [{type: URLRewrite, urlRewrite: {hostname: a.test, path: {type: ReplaceFullPath, replaceFullPath: /new}}}]
  - to: web
    matches: [{path: {value: /a/}}]
    filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}}}]
  - to: web
    matches: [{path: {value: /b/c}}]
    filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: ""}}}]
  requests:
  - {url: "/x?y", backend: {target: "/new?y", Host: a.test, X-Forwarded-Host: <host>}}
  - {url: /a, backend: {target: /new}}
  - {url: /a/, backend: {target: /new/}}
  - {url: "/%61/x%2Fy//z?q", backend: {target: "/new/x%2Fy//z?q"}}
  - {url: /b/c, backend: {target: /}}
  - {url: //b%2fc/x, backend: {target: /x}}
- name: mirrors
  rules:
  - to: web
    filters:
    - {type: RequestMirror, requestMirror: {backendRef: {name: api, port: 8000}, fraction: {numerator: 3, denominator: 3}}}
    - {type: RequestMirror, requestMirror: {backendRef: {name: canary, port: 8000}, percent: 0}}
    - {type: RequestMirror, requestMirror: {backendRef: {name: stalled, port: 8000}}}
    - {type: RequestMirror, requestMirror: {backendRef: {name: missing, port: 8000}}}
  requests:
  - {size: 300000}
  - &mirrored {copies: 1, reached: ~^(web api|api web)$, response: {body: web}}
  - {<<: *mirrored, size: 100000, chunked: true}
  - {<<: *mirrored, size: 100000, http2: true}
  status: {HTTPRoute main ResolvedRefs: false BackendNotFound}
- name: timeouts
  rules:
  - {to: stalled, timeouts: {request: 200ms}}
  - {to: stalled, matches: [{path: {value: /backend}}], timeouts: {request: 0s, backendRequest: 200ms}}
  - {to: web, matches: [{path: {value: /body}}], timeouts: {request: 3s}}
  - {to: web, matches: [{path: {value: /off}}], timeouts: {request: 0s}}
  requests:
  - {status: 504}
  - {url: /backend, status: 504}
  - {url: /body, reply: {raw: "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf", hang: true}, status: error, reached: web}
  - {url: /off}
- name: each timeout ejects an endpoint after three requests
  rules:
  - {to: half-silent, timeouts: {request: 1s}}
  - {to: half-stalled, matches: [{path: {value: /backend}}], timeouts: {backendRequest: 1s}}
  requests:
  - {repeat: 12, tally: {504 none: [3, 4], 200 half-silent: [8, 9]}}
  - {url: /backend, repeat: 12, tally: {504 none: [3, 4], 200 half-stalled: [8, 9]}}
- name: retries
  rules:
  - {to: web, retry: {codes: [503], backoff: 10ms}}
  - {to: trio, matches: [{path: {value: /slow}}], retry: {attempts: 1}, timeouts: {backendRequest: 2s}}
  - {to: trio, matches: [{path: {value: /never}}], retry: {attempts: 0}}
  requests:
  - {reply: {status: 503, attempts: 2}, reached: web web web}
  - {reply: {status: 503}, status: 503, reached: web web web}
  - {reply: {status: 500}, status: 500, reached: web}
  - {size: 3, reply: {status: 503}, status: 503, reached: web}
  - {url: /slow, reply: {hang: true, attempts: 1}, reached: trio trio}
  - {url: /never, reply: {raw: ""}, status: 502, reached: trio}
- name: a session keeps its endpoint
  rules: [{to: trio, sessionPersistence: {sessionName: visit, absoluteTimeout: 1h, cookieConfig: {lifetimeType: Permanent}}}]
  cookies: true
  requests:
  - {reached: trio, response: {Set-Cookie: "~^visit=[^;]+; Path=/; Max-Age=3600; HttpOnly$"}}
  - {repeat: 6, reached: trio, response: {Set-Cookie: null}}
  endpoints: {trio: 1}
- name: a session takes precedence over weights
  rules: [{backendRefs: [{name: web, port: 8000}, {name: api, port: 8000}], sessionPersistence: {}}]
  cookies: true
  requests:
  - {reached: ~., response: {Set-Cookie: ~^weft-session-}}
  - {repeat: 20, reached: ~., response: {Set-Cookie: null}}
- name: a session in a header expires
  rules: [{to: trio, sessionPersistence: {type: Header, sessionName: X-Session, absoluteTimeout: 1h}}]
  requests:
  - {reached: trio, response: {X-Session: "~^[0-9a-f|]+$", Set-Cookie: null}}
  - {headers: {X-Session: 1|2|1000}, reached: trio, response: {X-Session: ~.}}
- name: a preflight finds the rule of its method
  rules:
  - {to: web, matches: [{method: PUT}], filters: [{type: CORS, cors: {allowOrigins: ["https://a.test"], allowMethods: [PUT]}}]}
  - {to: api, matches: [{method: DELETE}]}
  requests:
  - {method: OPTIONS, headers: {Origin: "https://a.test", Access-Control-Request-Method: PUT}, status: 204, response: {Access-Control-Allow-Methods: PUT}}
  - {method: OPTIONS, headers: {Origin: "https://a.test", Access-Control-Request-Method: DELETE}, status: 404}
  - {method: OPTIONS, headers: {Access-Control-Request-Method: PUT}, status: 404}
- name: CORS
  rules:
  - to: web
    filters:
    - type: CORS
      cors:
        allowOrigins: ["https://*.a.test", "http://b.test:80"]
        allowMethods: [PUT, GET]
        allowHeaders: ["*"]
        exposeHeaders: [X-A]
        allowCredentials: true
  requests:
  - method: OPTIONS
    headers: {Origin: "https://x.y.a.test", Access-Control-Request-Method: PUT, Access-Control-Request-Headers: x-b}
    status: 204
    response:
      Access-Control-Allow-Origin: https://x.y.a.test
      Access-Control-Allow-Methods: PUT, GET
      Access-Control-Allow-Headers: x-b
      Access-Control-Allow-Credentials: true
      Access-Control-Max-Age: 5
  - method: OPTIONS
    headers: {Origin: "http://b.test"}
    response: {Access-Control-Allow-Origin: "http://b.test", Access-Control-Expose-Headers: X-A, Vary: Origin}
  - headers: {Origin: "https://xa.test"}
    reply: {headers: {Access-Control-Allow-Origin: "*"}}
    response: {Access-Control-Allow-Origin: null}
- name: external authentication
  rules:
  - to: web
    filters:
    - type: ExternalAuth
      externalAuth:
        protocol: HTTP
        backendRef: {name: auth, port: 8000}
        http: {path: /check/, allowedHeaders: [X-Test-Row], allowedResponseHeaders: [X-User]}
    - {type: RequestHeaderModifier, requestHeaderModifier: {remove: [Authorization]}}
  requests:
  - url: /a?b
    size: 10
    headers: {Authorization: token, Cookie: a=b, X-User: forged}
    auth_reply: {headers: {X-User: ada, X-Other: a}}
    auth: {method: POST, target: "/check/a?b", Host: <host>, Authorization: token, Cookie: null, Content-Length: 0}
    backend: {X-User: ada, X-Other: null, Authorization: null}
  - {headers: {X-User: forged, X_User: forged}, backend: {X-User: null, X_User: null}}
  - {auth_reply: {status: 302, headers: {Location: /login, Set-Cookie: a=b}}, status: 302, response: {Location: /login, Set-Cookie: a=b}}
  - {auth_reply: {status: 401}, status: 401, response: {body: auth}}
  - {auth_reply: {status: 202}, status: 403}
  - {auth_reply: {raw: garbage}, status: 500}
  - {auth_reply: {size: 262144}}
  - {auth_reply: {size: 262145}, status: 500}
- name: external authentication with the body and no response headers
  rules:
  - to: web
    filters:
    - type: ExternalAuth
      externalAuth: {protocol: HTTP, backendRef: {name: auth, port: 8000}, http: {allowedHeaders: [X-Test-Row]}, forwardBody: {maxSize: 100}}
  requests:
  - size: 100
    chunked: true
    auth_reply: {headers: {X-User: ada, Host: a.test, Content-Type: a/b}}
    auth: {Content-Length: 100}
    backend: {X-User: null, Host: <host>, Content-Type: null}
  - {size: 101, status: 413}
- name: an unresolved filter closes only its rule
  rules:
  - {to: web}
  - to: web
    matches: [{path: {value: /ungranted}}]
    filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: auth, namespace: shared, port: 8000}}}]
  - to: web
    matches: [{path: {value: /down}}]
    filters: [{type: ExternalAuth, externalAuth: {protocol: GRPC, backendRef: {name: refusing, port: 8000}}}]
  - to: web
    matches: [{path: {value: /extension}}]
    filters: [{type: ExtensionRef, extensionRef: {group: example.com, kind: Login, name: a}}]
  - {to: web, matches: [{path: {value: /unknown}}], filters: [{type: Login}]}
  - {to: web, matches: [{path: {value: /misspelled}}], filtres: []}
  - {to: api, matches: [{pth: {value: /a}}]}
  requests:
  - {}
  - {url: /ungranted, status: 500}
  - {url: /down, status: 500}
  - {url: /extension, status: 500}
  - {url: /unknown, status: 500}
  - {url: /misspelled, status: 500}
  status:
    HTTPRoute main Accepted: true Accepted
    HTTPRoute main ResolvedRefs: false RefNotPermitted
    HTTPRoute main PartiallyInvalid: true UnsupportedValue
- name: an invalid match does not expose what its rule protects
  rules:
  - {to: web, matches: [{}, {path: {type: RegularExpression, value: /c.*}}]}
  - to: web
    matches:
    - path: {type: Prefix, value: /a}
    - path: {value: b}
    - path: {type: RegularExpression, value: ^/c/(}
    - {path: {value: /d}, headers: [{name: a, type: RegularExpression, value: (}]}
    filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: api, port: 8000}}}]
  requests: [{}, {url: /a, status: 500}, {url: /b, status: 500}, {url: /c/x, status: 500}, {url: /d, status: 500}]
- name: neither reading of an escaped slash skips authentication
  rules:
  - {matches: [{}, {path: {value: /b/public}}], to: web}
  - matches: [{path: {type: RegularExpression, value: "/a/[^/]+/settings"}}, {path: {value: /b}}]
    filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: auth, port: 8000}, http: {allowedHeaders: [X-Test-Row]}}}]
    to: api
  - {matches: [{path: {value: /b/closed}}]}
  requests:
  - {url: /a/x%2Fy}
  - {url: /a/x%2Fy/settings, reached: api}
  - {url: /b%2Fx, reached: api}
  - {url: /b/public%2Fx, reached: api}
  - {url: /b/closed%2Fx, status: 400}
  - {url: /b/x;a=1, reached: api}
  - {url: /b;a=1/x, status: 400}
