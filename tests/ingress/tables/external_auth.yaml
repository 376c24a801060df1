objects: [{apiVersion: v1, kind: Service, metadata: {name: pods}, spec: {clusterIP: None}}]
rows:
- name: only 2xx admits a request
  annotations: {auth-url: &auth "http://auth.test:8080/verify?a=1"}
  requests:
  - {auth: {target: "/verify?a=1"}}
  - {auth_reply: {status: 202}}
  - {auth_reply: {status: 401, headers: {WWW-Authenticate: Bearer}}, status: 401, response: {WWW-Authenticate: Bearer}}
  - {auth_reply: {status: 403}, status: 403}
  - {auth_reply: {status: 302, headers: {Location: /login}}, status: 500}
  - {auth_reply: {status: 404}, status: 500}
  - {auth_reply: {status: 503}, status: 500}
  - {auth_reply: {raw: "nonsense\r\n\r\n"}, status: 500}
- {name: an unreachable service, annotations: {auth-url: "http://auth.test:9000/"}, requests: [{status: 500}]}
- name: the request to the service
  annotations: {auth-url: *auth}
  requests:
  - url: "/a?q=1"
    size: 100
    headers: {Cookie: id=7, Authorization: Bearer x, X-Original-URL: forged, X-Original-Method: forged, X-Auth-Request-Redirect: forged}
    auth:
      method: GET
      body: ""
      Cookie: id=7
      Authorization: Bearer x
      X-Original-URL: "http://<host>/a?q=1"
      X-Original-Method: POST
      X-Auth-Request-Redirect: "/a?q=1"
      X-Real-IP: <client>
      X-Forwarded-For: <client>
      X-Request-ID: ~.
  - {size: 100, chunked: true, auth: {body: "", Transfer-Encoding: null}}
  - {class: nginx, auth: {Host: auth.test, X-Sent-From: nginx-ingress-controller}}
- name: variables in auth-url
  annotations: {auth-url: "http://auth.test:8080/$namespace?host=$host&id=$cookie_id&q=$arg_q&user=$http_x_user&ip=$remote_addr"}
  requests: [{url: "/?q=1", headers: {Cookie: id=7, X-User: ann}, auth: {target: "/<ns>?host=<host>&id=7&q=1&user=ann&ip=<client>"}}]
- {name: an invalid auth-url, rejected: {auth-url: auth.test/verify}, requests: [{status: 503}]}
- name: auth-method
  annotations: {auth-url: *auth, auth-method: POST}
  requests: [{url: /a, auth: {method: POST, X-Original-Method: GET}}, {class: nginx, url: /a, auth: {X-Original-URI: /a, X-Scheme: http}}]
- {name: auth-method HEAD, annotations: {auth-url: *auth, auth-method: HEAD}, requests: [{repeat: 2, auth: {method: HEAD}}]}
- {name: an invalid auth-method, annotations: {auth-url: *auth}, rejected: {auth-method: GET IT}, requests: [{status: 503}]}
- name: auth-response-headers
  annotations: {auth-url: *auth, auth-response-headers: "X-User, X-Groups"}
  requests:
  - headers: {X-User: forged, X-Groups: forged}
    auth_reply: {headers: {X-User: ann, X-Other: 1}}
    backend: {X-User: ann, X-Groups: null, X-Other: null}
    response: {X-User: null}
  - {headers: {Connection: X-User}, auth_reply: {headers: {X-User: ann}}, backend: {X-User: ann}}
- name: auth-response-headers cannot be forged when a range admits the request
  annotations: {auth-url: *auth, auth-response-headers: X-User, satisfy: any, allowlist-source-range: <client>}
  requests: [{headers: {X-User: forged}, backend: {X-User: null}}]
- {name: an invalid auth-response-headers, annotations: {auth-url: *auth}, rejected: {auth-response-headers: "X:User"}, requests: [{status: 503}]}
# The patterns accept every escaping of the same parameter value.
- name: auth-signin
  annotations: {auth-url: *auth, auth-signin: "https://$host/login"}
  requests:
  - url: "/a?b=1&c"
    auth_reply: {status: 401}
    status: 302
    response: {Location: '~(?i)^https://<host>/login\?rd=http(://|%3A%2F%2F)<host>%2Fa%3Fb%3D1%26c$'}
  - {auth_reply: {status: 401, headers: {Set-Cookie: state=1}}, status: 302, response: {Set-Cookie: state=1}}
  - {auth_reply: {status: 403}, status: 403}
  - {}
- name: auth-signin with its own parameter
  annotations: {auth-url: *auth, auth-signin: "https://login.test/?rd=$escaped_request_uri"}
  requests: [{url: /a, auth_reply: {status: 401}, status: 302, response: {Location: "https://login.test/?rd=%2Fa"}}]
- name: auth-signin-redirect-param
  annotations: {auth-url: *auth, auth-signin: "https://login.test/?app=1", auth-signin-redirect-param: next}
  requests: [{url: /a, auth_reply: {status: 401}, status: 302, response: {Location: '~^https://login.test/\?app=1&next=http[^&]*%2Fa$'}}]
- name: an invalid auth-signin
  annotations: {auth-url: *auth}
  rejected: {auth-signin: "https://a.test/\nb", auth-signin-redirect-param: "a\nb"}
  requests: [&refused {auth_reply: {status: 401}, status: ~^(401|503)$}]
- name: auth-request-redirect
  annotations: {auth-url: *auth, auth-request-redirect: "https://back.test/"}
  requests: [{auth: {X-Auth-Request-Redirect: "https://back.test/"}}]
- {name: an invalid auth-request-redirect, annotations: {auth-url: *auth}, rejected: {auth-request-redirect: "/a\nb"}, requests: [*refused]}
- name: auth-proxy-set-headers
  annotations: {auth-url: *auth, auth-proxy-set-headers: <ns>/headers}
  objects: [{apiVersion: v1, kind: ConfigMap, metadata: {name: headers}, data: {X-Tenant: shop, X-For: $host}}]
  requests: [{headers: {X-Tenant: client}, auth: {X-Tenant: shop, X-For: <host>}, backend: {X-Tenant: client, X-For: null}}]
- {name: a missing auth-proxy-set-headers, annotations: {auth-url: *auth, auth-proxy-set-headers: <ns>/missing}, requests: [{status: 503}]}
- name: auth-proxy-set-headers of another namespace
  annotations: {auth-url: *auth}
  rejected: {auth-proxy-set-headers: shared/<ns>}
  objects: [{apiVersion: v1, kind: ConfigMap, metadata: {name: <ns>, namespace: shared}, data: {X-Tenant: shop}}]
  requests: [{status: 503}]
- name: auth-always-set-cookie false
  annotations: {auth-url: *auth, auth-always-set-cookie: false}
  requests:
  - {auth_reply: &cookie {headers: {Set-Cookie: id=7}}, response: {Set-Cookie: id=7}}
  - {auth_reply: *cookie, reply: {status: 302, headers: {Set-Cookie: own=1}}, status: 302, reached: web, response: {Set-Cookie: "own=1, id=7"}}
  - {auth_reply: *cookie, reply: {status: 404}, status: 404, reached: web, response: {Set-Cookie: null}}
- name: auth-always-set-cookie true
  annotations: {auth-url: *auth, auth-always-set-cookie: true}
  requests:
  - {auth_reply: *cookie, reply: {status: 404}, status: 404, reached: web, response: {Set-Cookie: id=7}}
  - {auth_reply: {status: 403, headers: {Set-Cookie: id=7}}, status: 403, response: {Set-Cookie: id=7}}
- {name: an invalid auth-always-set-cookie, annotations: {auth-url: *auth}, rejected: {auth-always-set-cookie: always}, requests: [*refused]}
- {name: an unknown authority, annotations: {auth-url: &https "https://auth.test:8443/"}, requests: [{status: 500}]}
- {name: auth-ca-secret, annotations: {auth-url: *https, weft.io/auth-ca-secret: ca}, requests: [{auth: {sni: auth.test}}]}
- {name: auth-ca-secret with another authority, annotations: {auth-url: *https, weft.io/auth-ca-secret: other-ca}, requests: [{status: 500}]}
- {name: auth-ca-secret with another name, annotations: {auth-url: "https://misnamed.test:8443/", weft.io/auth-ca-secret: ca}, requests: [{status: 500}]}
- {name: a missing auth-ca-secret, annotations: {auth-url: *https, weft.io/auth-ca-secret: missing}, requests: [{status: 503}]}
- name: a Service as auth-url
  annotations: {auth-url: "http://auth.shared.svc.cluster.local:8000/"}
  requests: [{auth_reply: {status: 403}, status: 403}, {}]
- name: auth-url with the target port of a Service
  annotations: {auth-url: "http://login.<ns>.svc.cluster.local:8080/"}
  objects:
  - {apiVersion: v1, kind: Service, metadata: {name: login}, spec: {clusterIP: None, ports: [{port: 80, targetPort: 8080}]}}
  - apiVersion: discovery.k8s.io/v1
    kind: EndpointSlice
    metadata: {name: login, labels: {kubernetes.io/service-name: login}}
    addressType: IPv4
    ports: [{port: 8080}]
    endpoints: [{addresses: [198.18.0.5]}]
  requests: [{auth_reply: {status: 403}, status: 403}, {}]
- name: auth-url with a port that a headless Service does not list
  annotations: {auth-url: "http://pods.shared.svc:8080/"}
  requests: [{auth_reply: {status: 403}, status: 403}, {}]
