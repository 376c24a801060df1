# The access controls of ingress-nginx's ConfigMap.
configmap: {whitelist-source-range: "192.0.2.8/30,192.0.2.20", denylist-source-range: 192.0.2.9}
rows:
- name: default source ranges
  requests: [{from: 192.0.2.8}, {class: nginx, from: 192.0.2.9, status: 403}, {class: nginx, status: 403}, {class: weft}]
- name: an annotation replaces the allowlist
  class: nginx
  annotations: {allowlist-source-range: "<client>,192.0.2.9"}
  requests: [{}, {from: 192.0.2.8, status: 403}, {from: 192.0.2.9, status: 403}]
- name: an annotation replaces the denylist
  class: nginx
  annotations: {denylist-source-range: 192.0.2.8}
  requests: [{from: 192.0.2.9}, {from: 192.0.2.8, status: 403}]
---
configmap:
  block-cidrs: "192.0.2.8/30, 192.0.2.20"
  block-user-agents: "BadBot, ~*crawler, ~^Scan"
  block-referers: "http://spam.test/,~*casino"
rows:
- name: block lists
  class: nginx
  requests:
  - {}
  - {from: 192.0.2.9, status: 403}
  - {from: 192.0.2.20, status: 403}
  - {headers: {User-Agent: BadBot}, status: 403}
  - {headers: {User-Agent: badbot}, status: 403}
  - {headers: {User-Agent: BadBot/2}}
  - {headers: {User-Agent: My CRAWLER/1}, status: 403}
  - {headers: {User-Agent: Scanner}, status: 403}
  - {headers: {User-Agent: scanner}}
  - {headers: {Referer: "http://spam.test/"}, status: 403}
  - {headers: {Referer: "http://a.test/Casino"}, status: 403}
  - {headers: {Referer: "http://a.test/"}}
- {name: block lists leave the class weft alone, class: weft, requests: [{from: 192.0.2.9, headers: {User-Agent: BadBot, Referer: "http://spam.test/"}}]}
---
configmap:
  global-auth-url: http://auth.test:8080/global
  global-auth-method: POST
  global-auth-signin: https://login.test/
  global-auth-signin-redirect-param: next
  global-auth-response-headers: X-User
  global-auth-request-redirect: https://back.test/
  global-auth-snippet: proxy_set_header X-Tenant shop;
  global-auth-always-set-cookie: true
  no-auth-locations: /open,/.well-known/acme-challenge
rows:
- name: global authentication
  class: nginx
  requests:
  - headers: {X-User: forged}
    auth_reply: {headers: {X-User: ann}}
    auth: {target: /global, method: POST, X-Auth-Request-Redirect: "https://back.test/", X-Tenant: shop}
    backend: {X-User: ann}
  - {auth_reply: {status: 401}, status: 302, response: {Location: '~^https://login.test/\?next=http'}}
  - {auth_reply: {headers: {Set-Cookie: id=7}}, reply: {status: 404}, status: 404, reached: web, response: {Set-Cookie: id=7}}
  - &denied {auth_reply: {status: 403}, status: 403}
- {name: global authentication leaves the class weft alone, class: weft, requests: [&open {auth_reply: {status: 403}}]}
- {name: enable-global-auth false, annotations: {enable-global-auth: false}, requests: [*open]}
- {name: enable-global-auth true, class: nginx, annotations: {enable-global-auth: true}, requests: [*denied]}
- {name: an invalid enable-global-auth, class: nginx, rejected: {enable-global-auth: never}, requests: [{auth_reply: {status: 403}, status: ~^(403|503)$}]}
- name: auth-url replaces all global settings
  annotations: {auth-url: "http://auth.test:8080/own"}
  requests: [{auth: {target: /own, method: GET, X-Tenant: null}}, {auth_reply: {status: 401}, status: 401}]
- name: no-auth-locations is compared with the rule's path
  class: nginx
  paths: [Prefix / web, Prefix /open/docs api]
  others: [{paths: [Prefix /open/basic api], annotations: {auth-type: basic, auth-secret: users}}]
  requests:
  - {url: /open/docs, auth_reply: {status: 403}, reached: api}
  - {url: /open/basic, auth_reply: {status: 403}, reached: api}
  - {url: /open/x, auth_reply: {status: 403}, status: 403}
  - {url: /open/docs/../../x, auth_reply: {status: 403}, status: 403}
---
configmap: {enable-modsecurity: true}
check: {enable-modsecurity: ~^rejected}
rows: [{name: ModSecurity, requests: [{class: nginx, status: 503}, {class: weft}]}]
---
configmap: {whitelist-source-range: office}
check: {whitelist-source-range: ~^rejected}
rows: [{name: an invalid allowlist, requests: [{class: nginx, status: 503}, {class: weft}]}]
---
configmap: {global-auth-url: auth.test}
check: {global-auth-url: ~^rejected}
rows: [{name: an invalid global-auth-url, requests: [{class: nginx, status: 503}, {class: weft}]}]
---
configmap: {location-snippet: "access_by_lua_block { ngx.exit(403) }"}
check: {location-snippet: ~^rejected.*line 1}
rows: [{name: Lua in location-snippet, requests: [{class: nginx, status: 503}, {class: weft}]}]
---
configmap: {allow-snippet-annotations: true, server-snippet: "allow 192.0.2.8/31; deny all; add_header X-All 1;"}
rows:
- name: the server snippets of an Ingress and of the ConfigMap form one block
  class: nginx
  annotations: {server-snippet: "deny 192.0.2.9; add_header X-Own 1; ssl_protocols TLSv1.2 TLSv1.3;"}
  requests: [{from: 192.0.2.8, response: {X-All: 1, X-Own: 1}}, {from: 192.0.2.9, status: 403}, {from: 192.0.2.10, status: 403}]
