# What the variables and guards of snippets see.
flags: [--allow-snippets]
rows:
- name: guards see the decoded path
  annotations:
    configuration-snippet: 'if ($uri ~ "^/admin/users|:export") { return 403; }'
    server-snippet: 'location ~ "^/(büro|my files)" { deny all; } location /private/ { deny all; }'
  requests:
  - {url: /admin%2Fusers, status: 403}
  - {url: /a%3Aexport, status: 403}
  - {url: /b%C3%BCro/%E9, status: 403}
  - {url: /my%20files, status: 403}
  - {url: /private%2Fa, status: 403}
  - {url: /a/..%2Fprivate/a, status: 400}
  - {url: /admin%2Fgroups}
- name: time and connection
  tls: site
  annotations:
    configuration-snippet: |
      proxy_set_header X-Time "t=${msec} $time_iso8601 $time_local";
      proxy_set_header X-Connection "$remote_port $server_addr $ssl_protocol $ssl_cipher";
      proxy_set_header X-Line "$request";
      add_header X-Served "$hostname $upstream_addr $request_time $upstream_response_time [$upstream_cache_status]";
  requests:
  - url: "https://<host>/a?b"
    backend:
      X-Time: '~^t=[0-9]{10}\.[0-9]{3} [0-9-]{10}T[0-9:]{8}\+00:00 [0-9]{2}/[A-Z][a-z]{2}/[0-9:]{13} \+0000$'
      X-Connection: '~^[0-9]+ 192\.0\.2\.1 TLSv1\.3 TLS_[A-Z0-9_]+$'
      X-Line: "GET /a?b HTTP/1.1"
    response: {X-Served: '~^[^ ]+ [0-9.]+:8080 [0-9]+\.[0-9]{3} [0-9]+\.[0-9]{3} \[\]$'}
- name: the client certificate
  tls: site
  annotations:
    auth-tls-secret: <ns>/ca
    configuration-snippet: proxy_set_header X-Certificate "$ssl_client_v_start, $ssl_client_v_end, $ssl_client_cert";
  requests: [{url: "https://<host>/", certificate: alice, backend: {X-Certificate: "~^[A-Z][a-z]{2} .* GMT, .* GMT, -----BEGIN CERTIFICATE----- M"}}]
- name: server_name is not an alias
  annotations: {server-alias: alias.<host>, server-snippet: "if ($host != $server_name) { return 301 http://$server_name/; }"}
  requests: [{}, {url: "http://alias.<host>/", status: 301, response: {Location: "http://<host>/"}}]
- name: variables reflect changed input headers
  annotations:
    configuration-snippet: |
      more_clear_input_headers X-User;
      more_set_input_headers "X-Forwarded-Prefix: /app";
      proxy_set_header X-Remote "[$http_x_user]";
  requests: [{headers: {X-User: root}, backend: {X-User: null, X-Remote: "[]", X-Forwarded-Prefix: /app}}]
- name: underscores in a header name
  annotations: {configuration-snippet: 'proxy_set_header X-Key "[$http_api_key]";'}
  requests:
  - {class: weft, headers: {api_key: k}, backend: {X-Key: "[k]"}}
  - {class: nginx, headers: {api_key: k}, backend: {X-Key: "[]"}}
- name: the extension gives a return its type
  annotations: {server-snippet: "location = /c.json { return 200 '{}'; }"}
  requests: [{url: /c.json, status: 200, response: {Content-Type: application/json}}]
- name: limit_except
  annotations: {configuration-snippet: "limit_except GET PUT { deny all; } auth_basic off; proxy_pass_request_headers on;"}
  requests: [{}, {method: HEAD}, {method: PUT}, {method: DELETE, status: 403}]
- name: satisfy
  annotations: {auth-type: basic, auth-secret: users, configuration-snippet: "satisfy any; allow <client>; deny all;"}
  requests: [{}, {from: 192.0.2.70, status: 401}]
- name: more_set_headers without a colon sets nothing
  annotations: {configuration-snippet: 'more_set_headers "X-From $remote_addr";'}
  requests: [{response: {X-From: null}}]
- name: a wildcard alias covers any number of labels
  annotations: {server-alias: "*.<host>"}
  requests: [{url: "http://a.<host>/"}, {url: "http://a.b.<host>/"}]
---
configmap: {server-snippet: "location = /lb { return 200 up; }", block-cidrs: 192.0.2.70}
rows:
- name: the ConfigMap covers unknown hosts
  requests:
  - {url: "http://unknown.test/lb", status: 200, response: {body: up}}
  - {url: "http://unknown.test/", status: 404}
  - {url: "http://unknown.test/", from: 192.0.2.70, status: 403}
