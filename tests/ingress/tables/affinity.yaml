rows:
- name: the cookie keeps one endpoint
  annotations: {affinity: cookie}
  paths: [Prefix /app trio]
  cookies: true
  requests:
  - {url: /app/x, reached: trio, response: {Set-Cookie: "~^INGRESSCOOKIE=[^;]+; Path=/app; HttpOnly$"}}
  - {url: /app/<n>, repeat: 6, reached: trio, response: {Set-Cookie: null}}
  endpoints: {trio: 1}
- name: new sessions spread
  annotations: {affinity: cookie, affinity-mode: balanced}
  paths: [Prefix / trio]
  requests: [{repeat: 60, reached: trio, response: {Set-Cookie: "!~198\\.18\\."}}]
  endpoints: {trio: 3}
- name: affinity-mode persistent
  annotations: {affinity: cookie, affinity-mode: persistent}
  paths: [Prefix / trio]
  cookies: true
  requests: [{repeat: 6, reached: trio}]
  endpoints: {trio: 1}
- name: one cookie serves two Services
  annotations: &root {affinity: cookie, session-cookie-path: /}
  paths: [Prefix / trio]
  others: [{annotations: *root, paths: [Prefix /api quartet]}]
  cookies: true
  requests: [&site {reached: trio}, &api {url: /api, reached: quartet}, *site, *api, *site, *api, *site, *api]
  endpoints: {trio: 1, quartet: 1}
- name: the backend's cookie is kept, and HTTPS makes the cookie secure
  annotations: {affinity: cookie}
  requests:
  - {reply: {headers: {Set-Cookie: own=1}}, response: {Set-Cookie: "~own=1.*INGRESSCOOKIE|INGRESSCOOKIE.*own=1"}}
  - {url: "https://<host>/", response: {Set-Cookie: ~; Secure}}
- {name: session-cookie-name, annotations: {affinity: cookie, session-cookie-name: route}, requests: [{response: {Set-Cookie: ~^route=}}]}
- {name: session-cookie-path, annotations: {affinity: cookie, session-cookie-path: /a}, requests: [{response: {Set-Cookie: ~; Path=/a(;|$)}}]}
- {name: session-cookie-domain, annotations: {affinity: cookie, session-cookie-domain: shop.test}, requests: [{response: {Set-Cookie: ~; Domain=shop.test(;|$)}}]}
- {name: session-cookie-secure true, annotations: {affinity: cookie, session-cookie-secure: true}, requests: [{response: {Set-Cookie: ~; Secure}}]}
- {name: session-cookie-secure false, annotations: {affinity: cookie, session-cookie-secure: false}, requests: [{response: {Set-Cookie: "!~Secure"}}]}
- {name: session-cookie-max-age, annotations: {affinity: cookie, session-cookie-max-age: 100}, requests: [{response: {Set-Cookie: ~; Max-Age=100(;|$)}}]}
- name: session-cookie-expires
  annotations: {affinity: cookie, session-cookie-expires: 100}
  requests: [{response: {Set-Cookie: '~; Expires=\w{3}, \d\d.\w{3}.\d+ [\d:]{8} GMT'}}]
- {name: session-cookie-samesite Lax, annotations: {affinity: cookie, session-cookie-samesite: Lax}, requests: [{response: {Set-Cookie: ~; SameSite=Lax}}]}
- {name: session-cookie-samesite Strict, annotations: {affinity: cookie, session-cookie-samesite: Strict}, requests: [{response: {Set-Cookie: ~; SameSite=Strict}}]}
- name: session-cookie-conditional-samesite-none false
  annotations: {affinity: cookie, session-cookie-samesite: None, session-cookie-conditional-samesite-none: false}
  requests: [{headers: &old {User-Agent: Mozilla/5.0 Chrome/60.0.3112.113 Safari/537.36}, response: {Set-Cookie: ~; SameSite=None}}]
- name: session-cookie-conditional-samesite-none true
  annotations: {affinity: cookie, session-cookie-samesite: None, session-cookie-conditional-samesite-none: true}
  requests:
  - {headers: *old, response: {Set-Cookie: "!~SameSite"}}
  - {headers: {User-Agent: Mozilla/5.0 (iPhone; CPU iPhone OS 12_4 like Mac OS X) AppleWebKit/605.1.15}, response: {Set-Cookie: "!~SameSite"}}
  - {headers: {User-Agent: Mozilla/5.0 Chrome/120.0.0.0 Safari/537.36}, response: {Set-Cookie: ~; SameSite=None}}
  - {response: {Set-Cookie: ~; SameSite=None}}
- name: session-cookie-change-on-failure true
  annotations: {affinity: cookie, session-cookie-change-on-failure: true}
  paths: [Prefix / trio]
  cookies: true
  requests:
  - {reached: trio}
  - {reply: &failing {raw: "", at_previous_endpoint: true}, reached: ~^trio trio, response: {Set-Cookie: ~^INGRESSCOOKIE=}}
  - {repeat: 4, reached: trio, response: {Set-Cookie: null}}
  endpoints: {trio: 2}
- name: session-cookie-change-on-failure false
  annotations: {affinity: cookie, session-cookie-change-on-failure: false}
  paths: [Prefix / trio]
  cookies: true
  requests: [{reached: trio}, {reply: *failing, status: 502, reached: ~^trio, response: {Set-Cookie: null}}]
  endpoints: {trio: 1}
- {name: an invalid affinity, class: nginx, rejected: {affinity: ip}, requests: [{response: {Set-Cookie: null}}]}
- name: invalid cookie settings
  class: nginx
  annotations: {affinity: cookie}
  rejected:
    affinity-mode: glued
    session-cookie-name: a;b
    session-cookie-path: /a;b
    session-cookie-domain: a;b
    session-cookie-samesite: Loose
    session-cookie-secure: very
    session-cookie-max-age: long
    session-cookie-expires: late
    session-cookie-change-on-failure: often
    session-cookie-conditional-samesite-none: often
  requests: [{response: {Set-Cookie: "~^INGRESSCOOKIE=[^;]+; Path=/; HttpOnly$"}}]
- name: affinity-canary-behavior sticky
  annotations: {affinity: cookie}
  others: [{paths: [Prefix / canary], annotations: {canary: true, canary-by-header: X-Beta, affinity-canary-behavior: sticky}}]
  cookies: true
  requests: [{headers: {X-Beta: always}, reached: canary, response: {Set-Cookie: ~^INGRESSCOOKIE=}}, {repeat: 3, reached: canary}]
- name: a session stays with the main Service
  annotations: {affinity: cookie}
  others: [{paths: [Prefix / canary], annotations: {canary: true, canary-by-header: X-Beta, canary-weight: 100}}]
  cookies: true
  requests: [{headers: {X-Beta: never}}, {repeat: 3}]
- name: affinity-canary-behavior legacy
  annotations: {affinity: cookie}
  others: [{paths: [Prefix / canary], annotations: {canary: true, canary-by-header: X-Beta, affinity-canary-behavior: legacy}}]
  cookies: true
  requests: [{headers: {X-Beta: always}, reached: canary}, {}]
- name: affinity covers another Ingress for the same Service
  class: nginx
  annotations: {affinity: cookie}
  paths: [Prefix / trio]
  others: [{paths: [Prefix /socket trio]}]
  cookies: true
  requests: [{reached: trio}, {url: /socket, repeat: 6, reached: trio, response: {Set-Cookie: null}}]
  endpoints: {trio: 1}
