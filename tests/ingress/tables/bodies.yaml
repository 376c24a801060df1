rows:
- name: the default limit
  requests:
  - {size: 1048576}
  - {class: nginx, size: 1048577, status: 413}
  - {class: weft, size: 1048577}
  - {raw: "POST / HTTP/1.1\r\n<head>Content-Length: 2000000000\r\n\r\n", status: 413}
- name: proxy-body-size in kilobytes
  annotations: {proxy-body-size: 1k}
  requests:
  - {size: 1024}
  - {size: 1025, status: 413}
  - {size: 1024, chunked: true}
  - {size: 1025, chunked: true, status: 413}
  - {url: "https://<host>/", http2: true, size: 1025, status: 413}
  - {url: "https://<host>/", http2: true, size: 1025, chunked: true, status: 413}
  - {raw: "POST / HTTP/1.1\r\n<head>Expect: 100-continue\r\nContent-Length: 1025\r\n\r\n", status: 413, response: {interim: null}}
- {name: proxy-body-size in bytes, annotations: {proxy-body-size: 10}, requests: [{size: 10}, {size: 11, status: 413}]}
- {name: proxy-body-size in megabytes, annotations: {proxy-body-size: 2M}, requests: [{size: 2097152}, {size: 2097153, status: 413}]}
- {name: proxy-body-size in gigabytes, annotations: {proxy-body-size: 1g}, requests: [{size: 2097153}]}
- {name: an invalid proxy-body-size, class: nginx, rejected: {proxy-body-size: lots}, requests: [{size: 3}, {size: 1048577, status: 413}]}
- name: large bodies in both directions
  annotations: {proxy-body-size: 0}
  requests:
  - {size: 12000000, reply: {size: 12000000}, connection: open}
  - {size: 6000000, chunked: true, reply: {size: 6000000, chunked: true}, connection: open}
  - {url: "https://<host>/", size: 3000000, chunked: true, reply: {size: 3000000}}
- name: buffering by default
  requests:
  - {class: nginx, size: 3, chunked: true, backend: {Content-Length: 3, Transfer-Encoding: null}}
  - {class: nginx, size: 0, chunked: true, backend: {Content-Length: 0}}
  - {class: weft, size: 500000, chunked: true, backend: {Transfer-Encoding: chunked}}
- name: proxy-request-buffering on
  annotations: {proxy-request-buffering: on, proxy-body-size: 8m}
  requests:
  - {size: 3, chunked: true, backend: {Content-Length: 3}}
  - {size: 3000000, chunked: true, backend: {Content-Length: 3000000}}
  - {url: "https://<host>/", http2: true, size: 100000, chunked: true, backend: {Content-Length: 100000}}
- name: proxy-request-buffering off
  annotations: {proxy-request-buffering: off}
  requests: [{size: 500000, chunked: true, backend: {Transfer-Encoding: chunked}}, {size: 3, backend: {Content-Length: 3}}]
- name: an invalid proxy-request-buffering
  class: nginx
  rejected: {proxy-request-buffering: sometimes}
  requests: [{size: 3, chunked: true, backend: {Content-Length: 3}}]
