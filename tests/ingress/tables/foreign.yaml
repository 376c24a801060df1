# The access controls of other proxies.
rows:
- name: an annotation closes its Ingress
  class: weft
  others: [{paths: [Prefix /api api], rejected: {traefik.ingress.kubernetes.io/router.middlewares: login@file}}]
  without_effect: {traefik.ingress.kubernetes.io/router.entrypoints: web}
  requests: [{}, {url: /api, status: 503}]
- name: ingress-nginx has ignored it
  class: nginx
  without_effect: {konghq.com/plugins: key-auth}
  requests: [{}]
- name: a policy for a route
  rules: [{to: web}]
  api:
    HTTPRoute admin: {rules: [{matches: [{path: {value: /admin}}], to: api}]}
    LoginPolicy a: {targetRefs: [{kind: HTTPRoute, name: admin}]}
    LoginPolicy elsewhere/a: {targetRefs: [{kind: HTTPRoute, name: main}]}
  requests: [{}, {url: /admin, status: 500}, {url: /admin%2Fx, status: 500}]
  status:
    HTTPRoute main ResolvedRefs: true ResolvedRefs
    HTTPRoute admin ResolvedRefs: false InvalidKind
- name: a policy for a rule
  rules: [{to: web}, {name: admin, matches: [{path: {value: /admin}}], to: api}]
  api:
    LoginPolicy a: {targetRef: {kind: HTTPRoute, name: main, sectionName: admin}}
  requests: [{}, {url: /admin, status: 500}]
- name: a policy for a backend
  rules: [{to: web}, {matches: [{path: {value: /admin}}], to: api}]
  api:
    LoginPolicy a: {targetRef: {kind: Service, name: api}}
  requests: [{}, {url: /admin, status: 500}]
- name: a policy for another listener
  rules: [{to: web}]
  api:
    LoginPolicy a: {targetRefs: [{kind: Gateway, name: main, sectionName: https}]}
  requests: [{}]
- name: a policy for the listener
  rules: [{to: web}]
  api:
    LoginPolicy a: {targetRefs: [{kind: Gateway, name: main, sectionName: http}]}
  requests: [{status: 500}]
- name: a policy for the class
  rules: [{to: web}]
  api:
    GatewayClass guarded: {controllerName: weft.io/gateway}
    Gateway main: {gatewayClassName: guarded}
    LoginPolicy a: {targetRefs: [{kind: GatewayClass, name: guarded}]}
  requests: [{status: 500}]
- name: a selector covers its kind in the namespace
  rules: [{to: web}]
  api:
    LoginPolicy a: {targetSelectors: [{kind: HTTPRoute, matchLabels: {a: b}}]}
  requests: [{status: 500}]
- name: a policy for the pods of a Gateway
  rules: [{to: web}]
  api:
    LoginPolicy a: {selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: main}}}
  requests: [{status: 500}]
