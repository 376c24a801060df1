# RFC 9112 for responses. The requests are POSTs where a GET would be retried.
rows:
- name: HEAD
  paths: [Prefix / web, Prefix /empty empty]
  requests:
  - {method: HEAD, repeat: 2, response: {Content-Length: 3}, connection: open}
  - {method: HEAD, repeat: 2, reply: {chunked: true}, connection: open}
  - {method: HEAD, url: /empty, status: 503, connection: open}
- name: 204 and 304 have no body
  requests:
  - {reply: {raw: "HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n"}, status: 204, reached: web, response: {Transfer-Encoding: null}, connection: open}
  - {reply: {raw: "HTTP/1.1 204 No Content\r\nConnection: close\r\nContent-Length: 4\r\n\r\nbody"}, status: 204, reached: web, response: {Content-Length: null}, connection: open}
  - {reply: {raw: "HTTP/1.1 304 Not Modified\r\nConnection: close\r\nContent-Length: 4\r\nETag: \"a\"\r\n\r\n"}, status: 304, reached: web, response: {ETag: '"a"'}, connection: open}
  - {reply: {raw: "HTTP/1.1 304 Not Modified\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n"}, status: 304, reached: web, connection: open}
- name: interim responses
  requests:
  - {reply: &hints {raw: "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok"}, response: {body: ok, Link: null}, connection: open}
  - {size: 2, reply: {raw: "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 102 Processing\r\n\r\nHTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok"}, response: {body: ok}}
  - {raw: "GET / HTTP/1.0\r\n<head>\r\n", reply: *hints, response: {body: ok, interim: null}}
  - {url: "https://<host>/", http2: true, reply: *hints, response: {body: ok}}
- name: unusual but valid responses
  requests:
  - {reply: {raw: "HTTP/1.0 200 OK\r\n\r\nuntil the end"}, response: {body: until the end}, connection: open}
  - {reply: {raw: "HTTP/1.1 200\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok"}, response: {body: ok}}
  - {reply: {raw: "HTTP/1.1 200 OK\nConnection: close\nContent-Length: 2\n\nok"}, response: {body: ok}}
  - {reply: {raw: "HTTP/1.1 200 OK\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n2;a=b\r\nok\r\n0\r\nX-Sum: 1\r\n\r\n"}, response: {body: ok}, connection: open}
  - {reply: {raw: "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok and more"}, response: {body: ok}, connection: open}
  - {reply: {status: 599}, status: 599, reached: web}
  - {reply: {size: 0}, response: {Content-Length: 0}, connection: open}
- name: a truncated body with a length
  requests:
  - {reply: &short {raw: "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf"}, status: &broken ~^(error|502)$, reached: web}
  - {url: "https://<host>/", http2: true, reply: *short, status: *broken, reached: web}
- name: a truncated chunked body
  requests:
  - {reply: &open {raw: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n"}, status: *broken, reached: web}
  - {url: "https://<host>/", http2: true, reply: *open, status: *broken, reached: web}
  - {reply: {raw: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n9\r\nhalf"}, status: *broken, reached: web}
- {name: an invalid chunk, requests: [{size: 1, reply: {raw: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\nz\r\n0\r\n\r\n"}, status: *broken, reached: web}]}
- {name: a truncated head, requests: [{size: 1, reply: {raw: "HTTP/1.1 200 OK\r\nContent-Le"}, status: 502, reached: web}]}
- {name: only an interim response, requests: [{size: 1, reply: {raw: "HTTP/1.1 100 Continue\r\n\r\n"}, status: 502, reached: web}]}
- {name: no status line, requests: [{size: 1, reply: {raw: "SSH-2.0\r\n\r\n"}, status: 502, reached: web}]}
- {name: two lengths, requests: [{size: 1, reply: {raw: "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nok"}, status: 502, reached: web}]}
- {name: a signed length, requests: [{size: 1, reply: {raw: "HTTP/1.1 200 OK\r\nContent-Length: +2\r\n\r\nok"}, status: 502, reached: web}]}
- {name: a length with chunks, requests: [{size: 1, reply: {raw: "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"}, status: 502, reached: web}]}
- {name: an unknown coding, requests: [{size: 1, reply: {raw: "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\nok"}, status: 502, reached: web}]}
- {name: a bare CR in a header, requests: [{size: 1, reply: {raw: "HTTP/1.1 200 OK\r\nX-A: 1\rX-B: 2\r\nContent-Length: 0\r\n\r\n"}, status: 502, reached: web}]}
- {name: an upgrade that was not requested, requests: [{size: 1, reply: {raw: "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n"}, status: 502, reached: web}]}
