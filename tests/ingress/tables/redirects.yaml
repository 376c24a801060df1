rows:
- name: a host with TLS
  tls: site
  requests:
  - {class: nginx, url: "http://<host>:80/a?q=1", status: 308, response: {Location: "https://<host>/a?q=1", Strict-Transport-Security: null}}
  - {class: nginx, url: "https://<host>/", response: {Strict-Transport-Security: max-age=31536000; includeSubDomains}}
  - {class: weft}
  - {class: weft, url: "https://<host>/", response: {Strict-Transport-Security: null}}
- name: ssl-redirect true
  tls: site
  annotations: {ssl-redirect: true}
  requests:
  - {url: /a, size: 3, status: 308, response: {Location: "https://<host>/a"}}
  - {url: /a, headers: {X-Forwarded-Proto: https}, status: 308}
  - {class: nginx, url: /a/, status: 308, response: {Location: "https://<host>/a"}}
  - {url: "https://<host>/"}
- {name: ssl-redirect false, tls: site, annotations: {ssl-redirect: false}, requests: [{}]}
- {name: ssl-redirect needs TLS, annotations: {ssl-redirect: true}, requests: [{}]}
- {name: an invalid ssl-redirect, class: nginx, tls: site, rejected: {ssl-redirect: never}, requests: [{status: 308}]}
- {name: an invalid ssl-redirect, class: weft, tls: site, rejected: {ssl-redirect: never}, requests: [{status: 503}]}
- name: force-ssl-redirect true
  annotations: {force-ssl-redirect: true, ssl-redirect: false}
  requests: [{url: /a, status: 308, response: {Location: "https://<host>/a"}}, {url: "https://<host>/"}]
- {name: force-ssl-redirect false, annotations: {force-ssl-redirect: false}, requests: [{}]}
- {name: an invalid force-ssl-redirect, class: nginx, rejected: {force-ssl-redirect: always}, requests: [{}]}
- name: an ACME challenge is not redirected
  class: nginx
  annotations: {force-ssl-redirect: true}
  paths: [Prefix / web, ImplementationSpecific /.well-known/acme-challenge/token api]
  requests: [{url: /.well-known/acme-challenge/token, reached: api}, {status: 308}]
- name: preserve-trailing-slash true
  annotations: {force-ssl-redirect: true, preserve-trailing-slash: true}
  requests: [{url: /a/, status: 308, response: {Location: "https://<host>/a/"}}]
- name: preserve-trailing-slash false
  annotations: {force-ssl-redirect: true, preserve-trailing-slash: false}
  requests:
  - {url: /a/, status: 308, response: {Location: "https://<host>/a"}}
  - {url: "/a/?q", status: 308, response: {Location: "https://<host>/a/?q"}}
- name: an invalid preserve-trailing-slash
  class: nginx
  annotations: {force-ssl-redirect: true}
  rejected: {preserve-trailing-slash: keep}
  requests: [{url: /a/, status: 308, response: {Location: "https://<host>/a"}}]
- name: app-root
  annotations: {app-root: /app}
  requests:
  - {status: 302, response: {Location: "http://<host>/app"}}
  - {class: nginx, url: "https://<host>/?q=1", status: 302, response: {Location: "https://<host>/app"}}
  - {url: /other}
- name: app-root needs no rule for the root
  class: nginx
  annotations: {app-root: /app}
  paths: [Prefix /app web]
  requests: [{status: 302, response: {Location: "http://<host>/app"}}, {url: /app}]
- {name: an invalid app-root, class: nginx, rejected: {app-root: app}, requests: [{}]}
- name: permanent-redirect
  annotations: {permanent-redirect: "https://new.test/x"}
  requests: [{url: "/a?q=1", status: 301, response: {Location: "https://new.test/x"}}]
- name: permanent-redirect-code, with variables
  annotations: {permanent-redirect: "$scheme://new.$host$request_uri", permanent-redirect-code: 308}
  requests: [{url: "/a%20b?q=1", status: 308, response: {Location: "http://new.<host>/a%20b?q=1"}}]
- name: a variable cannot add a header to a redirect
  annotations: {permanent-redirect: "https://new.test$uri"}
  requests: [{url: "/a%0d%0aX-Injected:1", status: ~^(301|400)$, response: {X-Injected: null}}]
- name: an invalid permanent-redirect-code
  class: nginx
  annotations: {permanent-redirect: "https://new.test/"}
  rejected: {permanent-redirect-code: 200}
  requests: [{status: 301}]
- {name: an invalid permanent-redirect, rejected: {permanent-redirect: "https://a.test/\nb"}, requests: [{status: 503}]}
- name: temporal-redirect comes before permanent-redirect
  annotations: {temporal-redirect: "https://soon.test/", permanent-redirect: "https://new.test/"}
  check: {permanent-redirect: ~^(supported|without effect)}
  requests: [{status: 302, response: {Location: "https://soon.test/"}}]
- name: temporal-redirect-code
  annotations: {temporal-redirect: "https://soon.test/", temporal-redirect-code: 307}
  requests: [{status: 307, response: {Location: "https://soon.test/"}}]
- name: an invalid temporal-redirect-code
  class: nginx
  annotations: {temporal-redirect: "https://soon.test/"}
  rejected: {temporal-redirect-code: 404}
  requests: [{status: 302}]
- {name: an invalid temporal-redirect, rejected: {temporal-redirect: "https://a.test/\nb"}, requests: [{status: 503}]}
- name: a host without paths takes the annotations
  class: nginx
  paths: []
  annotations: {permanent-redirect: "https://new.test$request_uri"}
  requests: [{url: /a, status: 301, response: {Location: "https://new.test/a"}}]
- {name: a host without paths or annotations, paths: [], requests: [{status: 404}]}
- name: a redirect needs no Service
  paths: [Prefix / missing]
  annotations: {permanent-redirect: "https://new.test/"}
  requests: [{status: 301}]
- name: relative-redirects true
  annotations: {permanent-redirect: /new, relative-redirects: true}
  requests: [{status: 301, response: {Location: /new}}]
- name: relative-redirects false
  annotations: {permanent-redirect: /new, relative-redirects: false}
  requests: [{status: 301, response: {Location: "http://<host>/new"}}]
- name: relative-redirects and the added slash
  class: nginx
  annotations: {relative-redirects: true}
  paths: [ImplementationSpecific /a/ web]
  requests: [{url: /a, status: 301, response: {Location: /a/}}]
- name: an invalid relative-redirects
  rejected: {relative-redirects: perhaps}
  requests: [{status: ~^(200|503)$, reached: ~^(web|none)$, response: {Location: null}}]
# ingress-nginx spells out the default port, which names the same resource.
- name: from-to-www-redirect from www
  tls: site
  tls_hosts: [<host>, www.<host>]
  annotations: {from-to-www-redirect: true, ssl-redirect: false}
  requests:
  - {url: "http://www.<host>/a?q=1", status: 308, response: {Location: '~^http://<host>(:80)?/a\?q=1$'}}
  - {url: "https://www.<host>/a", status: 308, response: {Location: "~^https://<host>(:443)?/a$", peer: site}}
  - {}
- name: from-to-www-redirect to www
  hosts: [www.<host>]
  annotations: {from-to-www-redirect: true}
  requests: [{url: /a, status: 308, response: {Location: "~^http://www.<host>(:80)?/a$"}}, {url: "http://www.<host>/"}]
- name: from-to-www-redirect yields to a rule
  annotations: {from-to-www-redirect: true}
  others: [{hosts: [www.<host>], paths: [Prefix / api]}]
  requests: [{url: "http://www.<host>/", reached: api}]
- {name: from-to-www-redirect false, annotations: {from-to-www-redirect: false}, requests: [{url: "http://www.<host>/", status: 404}]}
- {name: an invalid from-to-www-redirect, rejected: {from-to-www-redirect: www}, requests: [{url: "http://www.<host>/", status: 404}]}
