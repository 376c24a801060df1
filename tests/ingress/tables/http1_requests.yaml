# RFC 9112 for requests. Where it allows a choice, the result is nginx's or either safe one.
# The runner fails if a backend gets anything but strict HTTP, or a refusal is not logged with a reason.
rows:
- name: Content-Length with Transfer-Encoding
  requests:
  - {raw: "POST / HTTP/1.1\r\n<head>Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\nGET /hidden HTTP/1.1\r\n<head>\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Content-Length: 0\r\ntransfer-encoding:\tchunked\r\n\r\n0\r\n\r\n", status: ~^(400|501)$, connection: closed}
- name: an invalid Content-Length
  requests:
  - {raw: "POST / HTTP/1.1\r\n<head>Content-Length: 1\r\nContent-Length: 2\r\n\r\nab", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Content-Length: 2\r\nContent-Length: 2\r\n\r\nab", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Content-Length: 2, 2\r\n\r\nab", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Content-Length: +2\r\n\r\nab", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Content-Length: -2\r\n\r\nab", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Content-Length: 0x2\r\n\r\nab", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Content-Length: 1 1\r\n\r\nab", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Content-Length:\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Content-Length: 18446744073709551618\r\n\r\nab", status: ~^(400|413)$, connection: closed}
- name: an invalid Transfer-Encoding
  requests:
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", status: &unknown ~^(400|501)$, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked, identity\r\n\r\n0\r\n\r\n", status: *unknown, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n", status: *unknown, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: \vchunked\r\n\r\n0\r\n\r\n", status: *unknown, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.0\r\n<head>Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n", status: 400, connection: closed}
- name: invalid header lines
  requests:
  - {raw: "GET / HTTP/1.1\r\n<head>X-A: 1\r\n folded\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding:\r\n\tchunked\r\n\r\n0\r\n\r\n", status: 400, connection: closed}
  - {raw: "GET / HTTP/1.1\r\n X-A: 1\r\n<head>\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Content-Length : 2\r\n\r\nab", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding\t: chunked\r\n\r\n0\r\n\r\n", status: 400, connection: closed}
  - {raw: "GET / HTTP/1.1\r\n<head>: 1\r\n\r\n", status: 400, connection: closed}
  - {raw: "GET / HTTP/1.1\r\n<head>X-A: 1\rX-B: 2\r\n\r\n", status: 400, connection: closed}
  - {raw: "GET / HTTP/1.1\r\n<head>X-A: 1\02\r\n\r\n", status: 400, connection: closed}
- name: a bare LF ends a line of the head
  requests:
  - {raw: "GET / HTTP/1.1\n<head>X-A: 1\nX-B: 2\n\n", backend: {X-A: 1, X-B: 2}, connection: open}
  - {raw: "POST / HTTP/1.1\r\n<head>X-A: 1\nTransfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n", status: 400, connection: closed}
- name: unusual but valid heads
  requests:
  - {raw: "\r\nGET / HTTP/1.1\r\n<head>\r\n"}
  - {raw: "GET / HTTP/1.1\r\n<head>X-A:1\r\nX-B:   a  b  \r\nX-C: é\r\n\r\n", backend: {X-A: 1, X-B: a  b, X-C: é}}
  - {raw: "POST / HTTP/1.1\r\n<head>content-LENGTH: 002\r\n\r\nab", backend: {body: ab}, connection: open}
  - {raw: "GET / HTTP/1.1\r\n<head>Content-Length: 2\r\n\r\nab", backend: {body: ab}, connection: open}
  - {method: POST, backend: {body: ""}, connection: open}
  - {method: PROPFIND, size: 2, backend: {method: PROPFIND}}
- name: invalid request lines
  requests:
  - {raw: "nonsense\r\n\r\n", status: 400, connection: closed}
  - {raw: "\x16\x03\x01\0\x05hello\r\n\r\n", status: 400, connection: closed}
  - {raw: "GET /a b HTTP/1.1\r\n<head>\r\n", status: 400, connection: closed}
  - {raw: "GET /a\tb HTTP/1.1\r\n<head>\r\n", status: 400, connection: closed}
  - {raw: "GET /a\x7f HTTP/1.1\r\n<head>\r\n", status: 400, connection: closed}
  - {raw: "GET a HTTP/1.1\r\n<head>\r\n", status: 400}
  - {raw: "GET * HTTP/1.1\r\n<head>\r\n", status: 400}
  - {raw: "GET / HTTP/1.1x\r\n<head>\r\n", status: 400, connection: closed}
  - {raw: "GET / HTTP/3.0\r\n<head>\r\n", status: ~^(400|505)$, connection: closed}
  - {raw: "CONNECT <host>:80 HTTP/1.1\r\n<head>\r\n", status: ~^(400|405)$}
  - {class: nginx, method: TRACE, status: 405}
- name: Host
  requests:
  - {raw: "GET / HTTP/1.1\r\n\r\n", status: 400}
  - {raw: "GET / HTTP/1.1\r\n<head>Host: other.test\r\n\r\n", status: 400}
  - {raw: "GET / HTTP/1.1\r\nHost: <host>/a\r\n\r\n", status: 400}
  - {raw: "GET / HTTP/1.1\r\nHost: <host> other.test\r\n\r\n", status: 400}
  - {raw: "GET / HTTP/1.0\r\n\r\n", status: 404}
- name: an absolute target replaces Host
  others: [{hosts: [other.<host>], paths: [Prefix / api]}]
  requests:
  - {raw: "GET http://other.<host>/a?b HTTP/1.1\r\n<head>\r\n", reached: api, backend: {target: "/a?b", Host: other.<host>}}
  - {raw: "GET HTTP://<host>:80 HTTP/1.1\r\n<head>\r\n", backend: {target: /}}
  - {raw: "GET https://<host>/ HTTP/1.1\r\n<head>\r\n", backend: {X-Forwarded-Proto: http}}
  - {raw: "GET http://<host>@other.<host>/ HTTP/1.1\r\n<head>\r\n", status: 400}
- name: chunk extensions and trailers
  requests:
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: Chunked\r\n\r\n002;a=b;c=\"d\"\r\nab\r\nA\r\n0123456789\r\n0;e\r\n\r\n", backend: {body: ab0123456789}, connection: open}
  - raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\nX-Sum: 1\r\nX-Real-IP: 203.0.113.9\r\n\r\n"
    backend: {body: ab, X-Sum: null, X-Real-IP: <client>}
    connection: open
- name: invalid chunks
  requests:
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\nz\r\nab\r\n0\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\n+2\r\nab\r\n0\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\n-2\r\nab\r\n0\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\n0x2\r\nab\r\n0\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\n 2\r\nab\r\n0\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\n\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\n10000000000000002\r\nab\r\n0\r\n\r\n", status: ~^(400|413)$, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\n2\r\nabcd0\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\n2\nab\r\n0\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\n2\r\nab\n0\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\n2;a\nxx\r\nab\r\n0\r\n\r\n", status: 400, connection: closed}
  - {raw: "POST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\n2\rxab\r\n0\r\n\r\n", status: 400, connection: closed}
- name: pipelining
  paths: [Prefix / web, Prefix /api api]
  requests:
  - {raw: "GET / HTTP/1.1\r\n<head>\r\nGET /api HTTP/1.1\r\n<head>\r\n", status: 200 200, reached: web api, response: {body: api}, connection: open}
  - raw: "POST / HTTP/1.1\r\n<head>Content-Length: 2\r\n\r\nabPOST / HTTP/1.1\r\n<head>Transfer-Encoding: chunked\r\n\r\n2\r\ncd\r\n0\r\n\r\nPUT /api HTTP/1.1\r\n<head>Content-Length: 2\r\n\r\nef"
    status: 200 200 200
    reached: web web api
    backend: {body: ef}
  - {raw: "GET / HTTP/1.1\r\n<head>\r\nnonsense\r\n\r\n", status: 200 400, reached: web, connection: closed}
  - {raw: "GET / HTTP/1.1\r\n<head>Connection: close\r\n\r\nGET /api HTTP/1.1\r\n<head>\r\n", response: {Connection: close}, connection: closed}
- name: the body of a refused request is not a request
  others: [{paths: [Prefix /closed api], annotations: {denylist-source-range: <client>}}]
  requests:
  - raw: "POST /closed HTTP/1.1\r\n<head>Content-Length: 22\r\n\r\nGET /hidden HTTP/1.1\r\nGET /next HTTP/1.1\r\n<head>\r\n"
    status: 403 200
    reached: web
    backend: {target: /next}
- name: HTTP/1.0
  requests:
  - {raw: &old "GET / HTTP/1.0\r\n<head>\r\n", response: {body: web}, connection: closed}
  - {raw: &persistent "GET / HTTP/1.0\r\n<head>Connection: Keep-Alive\r\n\r\n", response: {Connection: keep-alive}, connection: open}
  - {raw: *old, reply: {size: 50000, chunked: true}, response: {Transfer-Encoding: null}, connection: closed}
  - {raw: *persistent, reply: {size: 50000, chunked: true}, response: {Transfer-Encoding: null}, connection: closed}
  - {raw: "POST / HTTP/1.0\r\n<head>Expect: 100-continue\r\nContent-Length: 2\r\n\r\nab", response: {interim: null}, backend: {body: ab}}
- name: Expect with a body that does not wait
  requests: [{headers: {Expect: 100-continue}, size: 5000, connection: open}]
- name: an upgrade to h2c opens no tunnel
  requests: [{headers: {Connection: "Upgrade, HTTP2-Settings", Upgrade: h2c, HTTP2-Settings: AAMAAABk}, connection: open}]
