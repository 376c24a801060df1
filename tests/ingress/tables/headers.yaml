rows:
- name: names keep their spelling
  class: nginx
  requests:
  - headers: {SOAPAction: list, x-lower: 1}
    reply: {headers: {X-API-Version: 1}}
    backend: {head: "~(?s)\nSOAPAction: list.*\nx-lower: 1"}
    response: {head: "~\nX-API-Version: 1"}
  - {response: {head: "~\nContent-Length: 3"}, backend: {head: "~\nHost: "}}
- name: underscores
  requests:
  - {class: nginx, headers: {X_User: ann}, backend: {X_User: null}}
  - {class: weft, headers: {X_User: ann}, backend: {X_User: ann}}
  - {reply: {headers: {X_User: ann}}, response: {X_User: ann}}
- name: hop-by-hop headers
  requests:
  - {headers: {Keep-Alive: timeout=5, TE: gzip, Proxy: "http://other.test"}, backend: {Keep-Alive: null, TE: null, Proxy: null}}
  - {class: weft, headers: {Connection: X-Hop, X-Hop: 1}, backend: {X-Hop: null}}
  - {headers: {Connection: "X-Real-IP, X-Forwarded-For, Host"}, backend: {X-Real-IP: <client>, X-Forwarded-For: <client>, Host: <host>}}
  - {headers: {Connection: Content-Length}, size: 5}
  - {reply: {headers: {Connection: close, Keep-Alive: timeout=1}}, response: {Keep-Alive: null}, connection: open}
- name: repeated headers keep their order
  requests:
  - {raw: "GET / HTTP/1.1\r\n<head>X-A: 1\r\nX-B: 2\r\nX-A: 3\r\n\r\n", backend: {X-A: "1, 3"}}
  - reply: {raw: "HTTP/1.1 200 OK\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2\r\nContent-Length: 0\r\n\r\n"}
    response: {head: "~(?i)set-cookie: a=1\nset-cookie: b=2"}
- name: Date is set and Server is removed
  class: nginx
  requests: [{reply: {headers: {Server: Apache/2.4}}, response: {Server: null, Date: '~^\w{3}, .* GMT$'}}]
- name: Location is unchanged by default
  requests: [&unchanged {reply: {headers: {Location: "http://internal.test/a"}}, response: {Location: "http://internal.test/a"}}]
- name: proxy-redirect-from and -to
  annotations: {proxy-redirect-from: "http://internal.test/", proxy-redirect-to: "https://public.test/app/"}
  requests:
  - {reply: {status: 302, headers: {Location: "http://internal.test/a?b"}}, status: 302, reached: web, response: {Location: "https://public.test/app/a?b"}}
  - {reply: {headers: {Refresh: "3; url=http://internal.test/a"}}, response: {Refresh: "3; url=https://public.test/app/a"}}
  - {reply: {headers: {Location: "http://other.test/http://internal.test/"}}, response: {Location: "http://other.test/http://internal.test/"}}
- name: variables in proxy-redirect-to
  annotations: {proxy-redirect-from: "http://internal.test/", proxy-redirect-to: "$scheme://$host/"}
  requests: [{reply: {headers: {Location: "http://internal.test/a"}}, response: {Location: "http://<host>/a"}}]
- {name: proxy-redirect-from off, annotations: {proxy-redirect-from: off}, requests: [*unchanged]}
- {name: proxy-redirect-from default, annotations: {proxy-redirect-from: default}, check: {proxy-redirect-from: ~^(supported|without effect)}, requests: [*unchanged]}
- name: an invalid proxy-redirect
  class: nginx
  rejected: {proxy-redirect-from: "http://internal.test/\n;"}
  requests: [*unchanged]
- name: an invalid proxy-redirect-to
  annotations: {proxy-redirect-from: "http://internal.test/"}
  rejected: {proxy-redirect-to: "/a\n;"}
  requests: [*unchanged]
- name: proxy-cookie-domain
  annotations: {proxy-cookie-domain: internal.test public.test}
  requests:
  - {reply: {headers: {Set-Cookie: a=internal.test; Domain=internal.test; Secure}}, response: {Set-Cookie: a=internal.test; Domain=public.test; Secure}}
  - {reply: {headers: {Set-Cookie: a=1; domain=.INTERNAL.test}}, response: {Set-Cookie: '~^a=1; domain=\.?public.test$'}}
  - {reply: {headers: {Set-Cookie: a=1; Domain=x.internal.test}}, response: {Set-Cookie: a=1; Domain=x.internal.test}}
- name: proxy-cookie-path
  annotations: {proxy-cookie-path: /old/ /new/}
  requests:
  - {reply: {headers: {Set-Cookie: a=/old/; Path=/old/x; Secure}}, response: {Set-Cookie: a=/old/; Path=/new/x; Secure}}
  - {reply: {headers: {Set-Cookie: a=1; Path=/x/old/}}, response: {Set-Cookie: a=1; Path=/x/old/}}
- name: proxy-cookie-domain and -path off
  annotations: {proxy-cookie-domain: off, proxy-cookie-path: off}
  requests: [&cookie {reply: {headers: {Set-Cookie: a=1; Domain=a.test; Path=/a}}, response: {Set-Cookie: a=1; Domain=a.test; Path=/a}}]
- {name: an invalid proxy-cookie-domain and -path, class: nginx, rejected: {proxy-cookie-domain: a.test, proxy-cookie-path: "/a /b\n;"}, requests: [*cookie]}
---
configmap: {global-allowed-response-headers: "X-Frame-Options,X-Price"}
rows:
- name: custom-headers
  annotations: {custom-headers: <ns>/headers, denylist-source-range: 192.0.2.9}
  objects: [{apiVersion: v1, kind: ConfigMap, metadata: {name: headers}, data: {X-Frame-Options: DENY, X-Price: $host}}]
  requests:
  - {reply: {headers: {X-Frame-Options: SAMEORIGIN}}, response: {X-Frame-Options: DENY, X-Price: $host}, backend: {X-Price: null}}
  - {from: 192.0.2.9, status: 403, response: {X-Frame-Options: DENY}}
- name: custom-headers that the ConfigMap does not allow
  class: nginx
  annotations: {custom-headers: <ns>/headers}
  check: &either {custom-headers: ~^(supported|rejected)}
  objects: [{apiVersion: v1, kind: ConfigMap, metadata: {name: headers}, data: {X-Other: a}}]
  requests: [{status: 503}]
- name: custom-headers with an invalid value
  annotations: {custom-headers: <ns>/headers}
  check: *either
  objects: [{apiVersion: v1, kind: ConfigMap, metadata: {name: headers}, data: {X-Price: "1\r\nX-Injected: 1"}}]
  requests: [{status: 503, response: {X-Injected: null}}]
- {name: missing custom-headers, annotations: {custom-headers: <ns>/missing}, requests: [{status: 503}]}
---
configmap: {global-allowed-response-headers: X-Frame-Options, allow-snippet-annotations: true}
objects: [{apiVersion: v1, kind: ConfigMap, metadata: {name: headers}, data: {X-Frame-Options: DENY}}]
rows:
- {name: shared custom-headers, class: nginx, annotations: {custom-headers: shared/headers}, requests: [{response: {X-Frame-Options: DENY}}]}
- name: only the first matching replacement applies
  class: nginx
  annotations: {configuration-snippet: "proxy_cookie_path /in/ /app/; proxy_cookie_path / /app/;"}
  requests: [{reply: {headers: {Set-Cookie: a=b; Path=/in/}}, response: {Set-Cookie: a=b; Path=/app/}}]
