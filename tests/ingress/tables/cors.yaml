rows:
- name: defaults and preflight
  annotations: {enable-cors: true}
  requests:
  - headers: &app {Origin: "https://app.test"}
    backend: {Origin: "https://app.test"}
    response: {Access-Control-Allow-Origin: "*", Access-Control-Allow-Credentials: true, Access-Control-Expose-Headers: null}
  - method: OPTIONS
    headers: &preflight {Origin: "https://app.test", Access-Control-Request-Method: PUT}
    status: 204
    connection: open
    response:
      Access-Control-Allow-Origin: "*"
      Access-Control-Allow-Methods: GET, PUT, POST, DELETE, PATCH, OPTIONS
      Access-Control-Allow-Headers: DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization
      Access-Control-Max-Age: 1728000
  - {class: nginx, method: OPTIONS, status: 204}
  - {headers: *app, reply: {status: 500}, status: 500, reached: web, response: {Access-Control-Allow-Origin: "*"}}
- name: a list of origins
  annotations: {enable-cors: true, cors-allow-origin: "https://app.test, https://*.apps.test,http://dev.test:8080"}
  requests:
  - {headers: *app, response: {Access-Control-Allow-Origin: "https://app.test"}}
  - {headers: {Origin: "https://a-1.apps.test"}, response: {Access-Control-Allow-Origin: "https://a-1.apps.test"}}
  - {headers: {Origin: "http://dev.test:8080"}, response: {Access-Control-Allow-Origin: "http://dev.test:8080"}}
  - {headers: {Origin: "https://a.b.apps.test"}, response: &none {Access-Control-Allow-Origin: null, Access-Control-Allow-Credentials: null}}
  - {headers: {Origin: "https://apps.test"}, response: *none}
  - {headers: {Origin: "https://app.test.other.test"}, response: *none}
  - {headers: {Origin: "https://appxtest"}, response: *none}
  - {headers: {Origin: "http://app.test"}, response: *none}
  - {headers: {Origin: "http://dev.test"}, response: *none}
  - {headers: {Origin: "null"}, response: *none}
  - {response: *none}
- name: OPTIONS from other origins reaches the backend
  annotations: {enable-cors: true, cors-allow-origin: "https://app.test"}
  requests:
  - {method: OPTIONS, headers: *preflight, status: 204}
  - {method: OPTIONS, url: /dav, backend: {method: OPTIONS}}
  - {class: nginx, method: OPTIONS, headers: {Origin: "https://other.test", Access-Control-Request-Method: PUT}, response: *none}
- name: the backend's own header is replaced or removed
  annotations: {enable-cors: true, cors-allow-origin: "https://app.test"}
  requests:
  - {headers: *app, reply: &open {headers: {Access-Control-Allow-Origin: "*"}}, response: {Access-Control-Allow-Origin: "https://app.test"}}
  - {headers: {Origin: "https://other.test"}, reply: *open, response: *none}
  - {method: OPTIONS, headers: {Origin: "https://other.test"}, reply: *open, response: *none}
- name: the origin null
  annotations: {enable-cors: true, cors-allow-origin: "null"}
  requests: [{headers: {Origin: "null"}, response: {Access-Control-Allow-Origin: "null"}}, {headers: *app, response: *none}]
- name: every setting
  annotations:
    enable-cors: true
    cors-allow-origin: "*"
    cors-allow-methods: GET, PUT
    cors-allow-headers: X-A, X-B
    cors-expose-headers: "*, X-C"
    cors-allow-credentials: false
    cors-max-age: 600
  requests:
  - method: OPTIONS
    headers: *preflight
    status: 204
    response: {Access-Control-Allow-Methods: "GET, PUT", Access-Control-Allow-Headers: "X-A, X-B", Access-Control-Max-Age: 600, Access-Control-Allow-Credentials: null}
  - {headers: *app, response: {Access-Control-Expose-Headers: "*, X-C", Access-Control-Allow-Credentials: null}}
- name: a preflight needs no password, and a refusal has the headers
  annotations: {enable-cors: true, cors-allow-credentials: true, auth-type: basic, auth-secret: users}
  requests:
  - {method: OPTIONS, headers: *preflight, status: 204}
  - {headers: *app, status: 401, response: {Access-Control-Allow-Origin: "*", Access-Control-Allow-Credentials: true}}
- name: enable-cors false
  annotations: {enable-cors: false}
  requests: [{method: OPTIONS, headers: *preflight, response: *none}, {headers: *app, reply: *open, response: {Access-Control-Allow-Origin: "*"}}]
- {name: an invalid enable-cors, class: nginx, rejected: {enable-cors: always}, requests: [{headers: *app, response: *none}]}
- name: invalid lists and ages
  class: nginx
  annotations: {enable-cors: true}
  rejected: {cors-allow-methods: "GET\nPUT;", cors-allow-headers: "a\nb;", cors-expose-headers: "a\nb;", cors-max-age: long}
  requests:
  - method: OPTIONS
    headers: *preflight
    status: 204
    response: {Access-Control-Allow-Methods: "~^GET, PUT, POST", Access-Control-Allow-Headers: ~^DNT, Access-Control-Expose-Headers: null, Access-Control-Max-Age: 1728000}
- name: an invalid cors-allow-origin admits no origin
  annotations: {enable-cors: true}
  rejected: {cors-allow-origin: "app test;"}
  requests: [{headers: *app, status: ~^(200|503)$, reached: ~^(web|none)$, response: *none}]
- name: an invalid cors-allow-credentials
  annotations: {enable-cors: true, cors-allow-origin: "https://other.test"}
  rejected: {cors-allow-credentials: never}
  requests: [{headers: *app, status: ~^(200|503)$, reached: ~^(web|none)$, response: *none}]
