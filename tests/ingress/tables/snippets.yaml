flags: [--allow-snippets]
rows:
- name: proxy_ignore_headers
  annotations: {configuration-snippet: "proxy_ignore_headers Expires X-Accel-Redirect;"}
  requests: [{reply: {headers: {X-Accel-Redirect: /files}}, response: {X-Accel-Redirect: /files}}]
- name: internal
  class: nginx
  annotations: {configuration-snippet: "internal;"}
  paths: [Prefix /files api]
  others: [{paths: [Prefix / web]}]
  requests:
  - {url: /files/a, status: 404}
  - {reply: {attempts: 1, headers: {X-Accel-Redirect: /files/a}}, reached: web api}
- name: proxy_set_header
  annotations:
    configuration-snippet: |
      # A comment; with "punctuation" {
      proxy_set_header X-Text "a; b #c";  proxy_set_header X-Escaped 'it\'s';
      proxy_set_header X-Removed "";
      proxy_set_header X-Empty $http_x_absent;
  requests: [{headers: {X-Text: forged, X-Removed: 1, X-Empty: 1}, backend: {X-Text: "a; b #c", X-Escaped: it's, X-Removed: null, X-Empty: null}}]
- name: variables
  annotations:
    configuration-snippet: |
      proxy_set_header X-Request "$request_method $scheme $host $http_host $request_uri $uri$is_args$args $server_port $server_protocol";
      proxy_set_header X-Client "$remote_addr ${http_x_user}_$cookie_id $arg_q $req_id";
      proxy_set_header X-Route "$namespace $ingress_name $service_name $service_port $location_path";
  paths: [Prefix /a web]
  requests:
  - url: "http://<host>:81/a/%62?xq=0&q=1"
    headers: {X-User: ann, Cookie: xid=0; id=7, X-Request-ID: mine}
    backend:
      X-Request: GET http <host> <host>:81 /a/%62?xq=0&q=1 /a/b?xq=0&q=1 80 HTTP/1.1
      X-Client: <client> ann_7 1 mine
      X-Route: <ns> main web 8000 /a
- name: a variable cannot add a header
  annotations: {configuration-snippet: 'proxy_set_header X-Path $uri; more_set_headers "X-Path: $uri";'}
  requests: [{url: "/a%0d%0aX-Injected:1", status: ~^(200|400|500)$, reached: ~^(web|none)$, backend: {X-Injected: null}, response: {X-Injected: null}}]
- name: grpc_set_header
  annotations: {backend-protocol: GRPC, configuration-snippet: grpc_set_header X-A $host;}
  paths: [Prefix / h2c]
  requests: [{url: "https://<host>/", http2: true, reached: h2c, backend: {X-A: <host>}}]
- name: more_set_headers and more_clear_headers
  annotations:
    denylist-source-range: 192.0.2.9
    configuration-snippet: |
      more_set_headers "X-A: 1" "X-B: $host";
      more_set_headers "X-C:";
      more_set_headers -s '404 500' "X-Error: 1";
      more_clear_headers X-Powered-By "X-Debug-*";
  requests:
  - reply: {headers: {X-A: own, X-C: own, X-Powered-By: PHP, X-Debug-Time: 1, X-Kept: 1}}
    response: {X-A: 1, X-B: <host>, X-C: null, X-Error: null, X-Powered-By: null, X-Debug-Time: null, X-Kept: 1}
  - {reply: {status: 404}, status: 404, reached: web, response: {X-A: 1, X-Error: 1}}
  - {from: 192.0.2.9, status: 403, response: {X-A: 1}}
- name: more_set_input_headers and more_clear_input_headers
  annotations: {configuration-snippet: 'more_set_input_headers "X-A: $host"; more_clear_input_headers Cookie X-B;'}
  requests: [{headers: {X-A: own, X-B: own, Cookie: a=1}, backend: {X-A: <host>, X-B: null, Cookie: null}}]
- name: add_header and proxy_hide_header
  annotations: {configuration-snippet: add_header X-A 1; add_header X-B 2 always; proxy_hide_header X-C; add_header X-C 3;}
  requests:
  - {reply: {headers: {X-A: own, X-C: own}}, response: {X-A: "own, 1", X-B: 2, X-C: 3}}
  - {reply: {status: 302}, status: 302, reached: web, response: {X-A: 1}}
  - {reply: {status: 404}, status: 404, reached: web, response: {X-A: null, X-B: 2}}
- {name: client_max_body_size, annotations: {configuration-snippet: client_max_body_size 1k;}, requests: [{size: 1024}, {size: 1025, status: 413}]}
- name: proxy timeouts
  annotations: {configuration-snippet: proxy_read_timeout 1s; proxy_send_timeout 1m; proxy_connect_timeout 300ms;}
  paths: [Prefix / silent]
  others: [{paths: [Prefix /slow web], annotations: {configuration-snippet: proxy_read_timeout 1;}}]
  requests: [{status: 504}, {url: /slow, size: 1, reply: {hang: true}, status: 504, reached: web}]
- name: gRPC timeouts
  annotations: {backend-protocol: GRPC, configuration-snippet: grpc_read_timeout 2s; grpc_send_timeout 1h; grpc_connect_timeout 10s;}
  paths: [Prefix / h2c]
  requests: [{url: "https://<host>/", http2: true, size: 1, reply: {hang: true}, status: 504, reached: h2c}]
- name: tuning directives
  annotations: {configuration-snippet: proxy_buffer_size 16k; proxy_buffers 4 16k; client_body_buffer_size 1m;}
  check: {configuration-snippet: ~^(supported|without effect)}
  requests: [{}]
- name: return
  annotations:
    configuration-snippet: |
      if ($uri = /text) { return 200 "hello $arg_name"; }
      if ($uri = /moved) { return 301 https://new.test$request_uri; }
      if ($uri = /url) { return https://new.test/; }
      if ($uri = /local) { return 307 /new; }
      if ($uri = /close) { return 444; }
      return 410;
  requests:
  - {url: "/text?name=ann", status: 200, response: {body: hello ann}, connection: open}
  - {url: "/moved?a", status: 301, response: {Location: "https://new.test/moved?a"}}
  - {url: /url, status: 302, response: {Location: "https://new.test/"}}
  - {class: nginx, url: /local, status: 307, response: {Location: "http://<host>/new"}}
  - {url: /close, status: error}
  - {status: 410}
- name: rewrite
  annotations:
    configuration-snippet: |
      rewrite ^/break/(.*)$ /api/$1 break;
      rewrite ^/last/(.*)$ /api/$1 last;
      rewrite ^/found/(.*)$ /new/$1 redirect;
      rewrite ^/moved/(.*)$ https://new.test/$1 permanent;
      rewrite ^/absolute$ https://new.test/;
      rewrite ^/query/(.*)$ /q?id=$1 break;
      rewrite ^/bare$ /q? break;
      rewrite "^/chain/([0-9]{2})$" /step/$1;
      rewrite ^/step/(.*)$ /done/$1 break;
      rewrite ^/loop /loop last;
  others: [{paths: [Prefix /api api], annotations: {denylist-source-range: 192.0.2.9}}]
  requests:
  - {url: "/break/x?a=1", backend: {target: "/api/x?a=1"}}
  - {url: /BREAK/x, backend: {target: /BREAK/x}}
  - {url: /last/x, reached: api, backend: {target: /api/x}}
  - {url: /last/x, from: 192.0.2.9, status: 403}
  - {class: nginx, url: "/found/x?a=1", status: 302, response: {Location: "http://<host>/new/x?a=1"}}
  - {url: /moved/x, status: 301, response: {Location: "https://new.test/x"}}
  - {url: /absolute, status: 302, response: {Location: "https://new.test/"}}
  - {url: "/query/7?a=1", backend: {target: "/q?id=7&a=1"}}
  - {url: "/bare?a=1", backend: {target: /q}}
  - {url: /chain/12, backend: {target: /done/12}}
  - {url: /loop, status: 500}
- name: the first matching allow or deny decides
  annotations: {configuration-snippet: deny 192.0.2.9; allow 192.0.2.8/30; deny all;}
  requests: [{from: 192.0.2.8}, {from: 192.0.2.9, status: 403}, {status: 403}]
- name: a snippet cannot widen an allowlist
  annotations: {allowlist-source-range: 192.0.2.8, configuration-snippet: allow all;}
  requests: [{from: 192.0.2.8}, {status: 403}]
- name: set and if
  annotations:
    configuration-snippet: |
      set $flags "";
      if ($http_x_a) { set $flags "${flags}a"; }
      if ($request_method != GET) { set $flags "${flags}m"; }
      if ($http_user_agent ~* "bot/([0-9]+)") { set $flags "${flags}$1"; }
      if ($uri !~ ^/public) { set $flags "${flags}p"; }
      if ($flags = amp) { return 403; }
      if ($arg_debug = 1) { more_set_headers "X-Debug: on"; }
      proxy_set_header X-Flags "[$flags]";
  requests:
  - {url: /public, backend: {X-Flags: "[]"}, response: {X-Debug: null}}
  - {url: /public, headers: {X-A: 0}, backend: {X-Flags: "[]"}}
  - {url: /Public, headers: {X-A: 1, User-Agent: BOT/42}, backend: {X-Flags: "[a42p]"}}
  - {method: DELETE, headers: {X-A: 1}, status: 403}
  - {url: "/?debug=1", response: {X-Debug: on}}
- name: locations in a server-snippet
  annotations:
    server-snippet: |
      location = /robots.txt { return 200 "exact"; }
      location /private { deny all; }
      location ^~ /static/ { add_header X-A 1; return 200 "static"; }
      location ~ \.php$ { return 200 "php"; }
      location ~* \.(bak|php)$ { return 404; }
  others: [{paths: [Prefix /api api, Prefix /private/open api]}]
  requests:
  - {url: /robots.txt, status: 200, response: {body: exact}}
  - {url: /robots.txt2}
  - {url: /privateer, status: 403}
  - {url: //x/../%70rivate, status: 403}
  - {url: /private/open/x, reached: api}
  - {url: /static/a.php, status: 200, response: {body: static, X-A: 1}}
  - {url: "/api/a.php?b", status: 200, response: {body: php}}
  - {url: /a%2Ephp, status: 200, response: {body: php}}
  - {url: /a.PHP, status: 404}
  - {url: /api/a.Bak, status: 404}
  - {url: /api, reached: api}
- name: no spelling skips a location that rejects
  annotations:
    server-snippet: |
      location /admin { deny all; }
      location = /report { return 404; }
      location ~ ^/Files/.*\.key$ { return 410; }
      location = /docs { return 302 /docs/; }
  requests:
  - {url: /admin%2Fusers, status: 403}
  - {url: //admin, status: 403}
  - {url: /x/../admin, status: 403}
  - {url: /ADMIN, status: 400}
  - {url: /;a/admin, status: 400}
  - {url: /%5Cadmin, status: 400}
  - {url: //host/admin, status: 400}
  - {url: /report/, status: 400}
  - {url: /report;a, status: 400}
  - {url: /files/a.KEY, status: 400}
  - {url: /docs/}
  - {url: /DOCS;a}
  - {url: "//a/B%2Fc;d", backend: {target: "//a/B%2Fc;d"}}
- name: no spelling skips an if that rejects
  annotations:
    configuration-snippet: |
      if ($request_uri ~ "^/admin/") { return 403; }
      if ($uri = /report) { return 404; }
      if ($uri !~ ^/(admin|report|Public/|docs)) { return 410; }
      if ($uri = /docs) { return 302 /docs/; }
  requests:
  - {url: /admin/users, status: 403}
  - {url: /x/../admin/users, status: 403}
  - {url: /admin%2Fusers, status: 400}
  - {url: //admin/users, status: 400}
  - {url: /%61dmin/users, status: 400}
  - {url: /admin;a/users, status: 400}
  - {url: "/report/?a", status: 400}
  - {url: /Public/..%2Fadmin/users, status: 400}
  - {url: /Public/}
  - {url: /docs/}
- name: no spelling skips a redirect to a login
  annotations:
    server-snippet: |
      set $state "";
      if ($uri ~ ^/admin) { set $state closed; }
      if ($cookie_session = secret) { set $state ""; }
      if ($state) { return 302 /login; }
  requests:
  - {url: /admin, status: 302}
  - {url: /Admin, status: 400}
  - {url: /Admin, headers: {Cookie: session=secret}}
  - {url: /login}
- name: no spelling skips the snippet of another route
  others: [{paths: [Prefix /admin api], annotations: {configuration-snippet: "if ($http_x_token != secret) { return 401; }"}}]
  requests:
  - {url: /admin, status: 401}
  - {url: /ADMIN, status: 400}
  - {url: /admin;a/users, status: 400}
  - {url: /admin%2Fusers, status: ~^40(0|1)$}
  - {url: /admin/a%2Fb, headers: {X-Token: secret}, reached: api}
  - {url: /Administrator}
- name: a location in a configuration-snippet
  annotations: {configuration-snippet: "location ~ ^/app/secret { deny all; }"}
  paths: [Prefix /app web]
  requests: [{url: /app/x}, {url: /app/secret, status: 403}]
- name: a server-snippet covers every Ingress of the host
  annotations:
    server-snippet: |
      deny 192.0.2.9;
      more_set_headers "X-A: 1";
      if ($http_user_agent ~ Mobile) { return 301 https://m.test; }
      rewrite ^/v1/(.*) /api/$1;
  others: [{paths: [Prefix /api api]}, {hosts: [other.<host>]}]
  requests:
  - {url: /api, reached: api, response: {X-A: 1}}
  - {url: /api, from: 192.0.2.9, status: 403}
  - {url: /api, headers: {User-Agent: Mobile}, status: 301}
  - {url: /v1/x, reached: api, backend: {target: /api/x}}
  - {url: "http://other.<host>/", from: 192.0.2.9, response: {X-A: null}}
- name: auth-snippet
  annotations: {auth-url: "http://auth.test:8080/", auth-snippet: proxy_set_header X-For $host;}
  requests: [{auth: {X-For: <host>}, backend: {X-For: null}}]
- name: an unknown directive in auth-snippet
  annotations: {auth-url: "http://auth.test:8080/"}
  rejected: {auth-snippet: "proxy_pass http://device.test:8080;"}
  check: {auth-snippet: ~^rejected.*line 1}
  requests: [{status: 503}]
- name: proxy_pass closes the route
  others:
  - paths: [Prefix /api api]
    rejected: {configuration-snippet: "add_header X-A 1;\n\nproxy_pass http://device.test:8080;\n"}
    check: {configuration-snippet: ~^rejected.*line 3}
  requests: [{}, {url: /api, status: 503}]
- name: Lua in a server-snippet closes the host
  rejected: {server-snippet: "# Access control\naccess_by_lua_block { ngx.exit(403) }"}
  check: {server-snippet: ~^rejected.*line 2}
  others: [{paths: [Prefix /api api]}]
  requests: [{status: 503}, {url: /api, status: 503}]
- name: an unknown directive closes its location
  rejected: {server-snippet: "location /admin {\n  auth_request /check;\n}"}
  check: {server-snippet: ~^rejected.*line 2}
  requests: [{url: /admin, status: 503}]
- {name: defaults of nginx, annotations: {server-snippet: ssl_verify_client off; ssl_early_data off;}, requests: [{}]}
- {name: a missing semicolon, rejected: {configuration-snippet: deny all}, requests: [{status: 503}]}
- {name: an open quote, rejected: {configuration-snippet: 'return 403 "no;'}, requests: [{status: 503}]}
- {name: a stray brace, rejected: {configuration-snippet: "} location /x { deny all;"}, requests: [{status: 503}]}
- {name: an invalid address, rejected: {configuration-snippet: deny office;}, requests: [{status: 503}]}
- {name: an invalid expression, rejected: {configuration-snippet: 'if ($uri ~ "(") { return 403; }'}, requests: [{status: 503}]}
- {name: an unknown variable, rejected: {configuration-snippet: "if ($geoip2_country_code != DE) { return 403; }"}, requests: [{status: 503}]}
---
configmap: {allow-snippet-annotations: true, annotations-risk-level: Critical}
check: {annotations-risk-level: ~^(supported|without effect)}
rows:
- name: allow-snippet-annotations
  class: nginx
  annotations: {configuration-snippet: add_header X-A 1;}
  requests: [{response: {X-A: 1}}]
- name: allow-snippet-annotations does not cover the class weft
  class: weft
  rejected: {configuration-snippet: add_header X-A 1;}
  requests: [{status: 503}]
