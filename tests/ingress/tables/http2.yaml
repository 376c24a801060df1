rows:
- name: an HTTP/2 client and an HTTP/1 backend
  requests:
  - {url: "https://<host>/a?b", http2: true, backend: {version: HTTP/1.1, target: "/a?b", Host: <host>, Transfer-Encoding: null}, response: {body: web}}
  - {url: &root "https://<host>/", http2: true, size: 1000000, reply: {size: 2000000, chunked: true}, backend: {Content-Length: 1000000}}
  - {url: *root, http2: true, size: 700000, chunked: true}
  - {url: *root, http2: true, method: HEAD, response: {Content-Length: 3, body: ""}}
  - {url: *root, http2: true, headers: {cookie: a=1, Cookie: b=2}, backend: {Cookie: b=2; a=1}}
  - {url: *root, http2: true, reply: {headers: {Connection: keep-alive, Keep-Alive: timeout=5}}, response: {Connection: null, Keep-Alive: null}}
  - {url: "https://other.<host>/", http2: true, status: 404}
- name: 204 with a length
  requests:
  - url: *root
    http2: true
    reply: {raw: "HTTP/1.1 204 No Content\r\nContent-Length: 4\r\nConnection: close\r\n\r\n"}
    status: 204
    reached: web
    response: {Content-Length: null}
- name: an HTTP/1 client and an HTTP/2 backend
  annotations: &grpc {backend-protocol: GRPC}
  paths: &h2c [Prefix / h2c]
  requests:
  - {url: "/a?b", headers: {Connection: keep-alive, Keep-Alive: timeout=5}, reached: h2c, backend: {version: HTTP/2, target: "/a?b", authority: <host>}, connection: open}
  - {size: 1000000, reply: {size: 2000000}, reached: h2c, connection: open}
  - {size: 700000, chunked: true, reply: {trailers: {grpc-status: 0}}, reached: h2c, response: {body: h2c}, connection: open}
- name: a gRPC call keeps its trailers
  annotations: *grpc
  paths: *h2c
  requests:
  - url: https://<host>/shop.Cart/Add
    http2: true
    headers: {Content-Type: application/grpc, TE: trailers}
    size: 700000
    chunked: true
    reply: {size: 700000, trailers: {grpc-status: 5, grpc-message: missing}}
    reached: h2c
    backend: {TE: trailers, X-Real-IP: <client>}
    response: {grpc-status: 5, grpc-message: missing}
  - {url: *root, http2: true, size: 5, reply: {size: 0, headers: {grpc-status: 12}}, reached: h2c, response: {grpc-status: 12}}
# The backend allows two streams per connection.
- name: calls beyond the backend's stream limit do not wait
  annotations: *grpc
  paths: *h2c
  requests: [{reached: h2c}, {repeat: 2, reply: {hold: true}}, {reached: h2c}, {repeat: 3, reply: {hold: true}}, {reached: h2c}]
# RFC 9113, section 8.7. The error code 7 is REFUSED_STREAM, and 2 is INTERNAL_ERROR.
- name: only a refused stream is repeated
  annotations: *grpc
  paths: *h2c
  requests:
  - {reached: h2c}
  - {url: *root, http2: true, size: 60000, chunked: true, reply: {reset: 7, attempts: 1}, reached: h2c h2c}
  - {size: 100, reply: {reset: 7, attempts: 1}, reached: h2c h2c}
  - {size: 70000, reply: {reset: 7, attempts: 1}, status: 502, reached: h2c}
  - {size: 100, reply: {reset: 2, attempts: 1}, status: 502, reached: h2c}
