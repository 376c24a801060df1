rows:
- name: no compression by default
  requests: [{headers: {Accept-Encoding: gzip}, reply: {size: 5000, headers: {Content-Type: text/html}}, response: {Content-Encoding: null}}]
---
flags: [--compress]
rows:
- name: text is compressed
  requests:
  - {headers: &gzip {Accept-Encoding: "br, gzip"}, reply: &html {size: 5000, headers: {Content-Type: text/html}}, response: {Content-Encoding: gzip, Vary: Accept-Encoding}, connection: open}
  - {headers: *gzip, reply: {size: 256, headers: {Content-Type: application/json; charset=utf-8}}, response: &compressed {Content-Encoding: gzip}}
  - {headers: *gzip, reply: {size: 500000, chunked: true, headers: {Content-Type: text/css}}, response: *compressed}
  - {headers: *gzip, url: "https://<host>/", http2: true, reply: *html, response: *compressed}
  - {headers: *gzip, reply: {size: 5000, headers: {Content-Type: text/plain, ETag: '"v1"', Accept-Ranges: bytes}}, response: {ETag: W/"v1", Accept-Ranges: null}}
- name: other responses are not
  requests:
  - {reply: *html, response: {Content-Encoding: null, Vary: Accept-Encoding}}
  - {headers: {Accept-Encoding: gzip;q=0}, reply: *html, response: &plain {Content-Encoding: null}}
  - {headers: *gzip, reply: {size: 255, headers: {Content-Type: text/html}}, response: *plain}
  - {headers: *gzip, reply: {size: 5000, headers: {Content-Type: image/png}}, response: *plain}
  - {headers: *gzip, reply: {size: 5000, headers: {Content-Type: text/event-stream}}, response: *plain}
  - {headers: *gzip, reply: {size: 5000, headers: {Content-Type: text/html, Content-Encoding: br}}, response: {Content-Encoding: br}}
  - {headers: *gzip, reply: {status: 206, size: 5000, headers: {Content-Type: text/html}}, status: 206, reached: web, response: *plain}
  - {headers: *gzip, raw: "GET / HTTP/1.0\r\n<head>\r\n", reply: *html, response: *plain}
- name: a truncated response stays an error
  requests:
  - {headers: *gzip, reply: {raw: "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 5000\r\n\r\nhalf"}, status: ~^(error|502)$, reached: web}
---
configmap: {use-gzip: true, gzip-types: text/csv application/x-custom, gzip-min-length: 1000, gzip-level: 6}
rows:
- name: use-gzip
  requests:
  - {class: nginx, headers: &gzip {Accept-Encoding: gzip}, reply: &csv {size: 1000, headers: {Content-Type: text/csv}}, response: {Content-Encoding: gzip}}
  - {class: nginx, headers: *gzip, reply: {size: 1000, headers: {Content-Type: text/html}}, response: {Content-Encoding: gzip}}
  - {class: weft, headers: *gzip, reply: *csv, response: &plain {Content-Encoding: null}}
  - {headers: *gzip, reply: {size: 999, headers: {Content-Type: text/csv}}, response: *plain}
  - {headers: *gzip, reply: {size: 1000, headers: {Content-Type: application/json}}, response: *plain}
