# An empty raw reply closes the connection without a response.
rows:
- name: an error is retried on up to three endpoints
  paths: [Prefix / quartet]
  requests: [{reply: {raw: ""}, status: 502, reached: quartet quartet quartet}]
  endpoints: {quartet: 3}
- name: a retry succeeds
  paths: [Prefix / trio]
  requests: [{reply: {raw: "", attempts: 1}, reached: trio trio}]
- name: a POST that was sent is not retried
  paths: [Prefix / trio]
  requests: [{size: 3, reply: {raw: ""}, status: 502, reached: trio}]
- name: a POST that was not sent is retried
  paths: [Prefix / half-refusing]
  requests: [{size: 3, repeat: 4, reached: half-refusing}]
- name: a buffered PUT is retried with its body
  class: nginx
  paths: [Prefix / trio]
  requests: [{method: PUT, size: 200000, reply: {raw: "", attempts: 1}, reached: trio trio}]
- name: an error status is not retried
  paths: [Prefix / trio]
  requests: [{reply: {status: 503}, status: 503, reached: trio}]
- {name: no endpoint accepts, paths: [Prefix / refusing], requests: [{status: 502}]}
- name: proxy-next-upstream off
  annotations: {proxy-next-upstream: off, proxy-read-timeout: 2}
  paths: [Prefix / trio, Prefix /half half-refusing]
  requests:
  - {reply: {hang: true}, status: 504, reached: trio}
  - {url: /half, repeat: 2, tally: {502 none: [1, 1], 200 half-refusing: [1, 1]}}
- name: proxy-next-upstream error
  annotations: {proxy-next-upstream: error, proxy-read-timeout: 2}
  paths: [Prefix / trio]
  requests: [{reply: {raw: "", attempts: 1}, reached: trio trio}, {reply: {hang: true}, status: 504, reached: trio}]
- name: proxy-next-upstream timeout
  annotations: {proxy-next-upstream: timeout, proxy-read-timeout: 2}
  paths: [Prefix / trio]
  requests: [{reply: {raw: ""}, status: 502, reached: trio}, {reply: {hang: true, attempts: 1}, reached: trio trio}]
- name: proxy-next-upstream invalid_header
  annotations: {proxy-next-upstream: invalid_header}
  paths: [Prefix / trio]
  requests: [{reply: {raw: "HTTP/1.1 200 OK\r\nNot A Name: 1\r\n\r\n", attempts: 1}, reached: trio trio}]
- name: proxy-next-upstream with statuses
  annotations: {proxy-next-upstream: http_500 http_502 http_503 http_504 http_403 http_404 http_429}
  paths: [Prefix / quartet]
  requests:
  - {reply: {status: 500, attempts: 1}, reached: quartet quartet}
  - {reply: {status: 502, attempts: 1}, reached: quartet quartet}
  - {reply: {status: 503, attempts: 1}, reached: quartet quartet}
  - {reply: {status: 504, attempts: 1}, reached: quartet quartet}
  - {reply: {status: 403, attempts: 1}, reached: quartet quartet}
  - {reply: {status: 404, attempts: 1}, reached: quartet quartet}
  - {reply: {status: 429, attempts: 1}, reached: quartet quartet}
  - {reply: {status: 501}, status: 501, reached: quartet}
  - {reply: {status: 503}, size: 3, status: 503, reached: quartet}
  - {reply: {status: 503}, status: 503, reached: quartet quartet quartet, response: {body: quartet}}
- name: proxy-next-upstream non_idempotent
  annotations: {proxy-next-upstream: error non_idempotent, proxy-request-buffering: on}
  paths: [Prefix / trio]
  requests: [{size: 200000, reply: {raw: "", attempts: 1}, reached: trio trio}]
- name: a streamed body is not sent again
  annotations: {proxy-next-upstream: error non_idempotent, proxy-request-buffering: off}
  paths: [Prefix / trio]
  requests: [{size: 500000, reply: {raw: ""}, status: 502, reached: trio}]
- name: an invalid proxy-next-upstream
  class: nginx
  rejected: {proxy-next-upstream: http_418}
  paths: [Prefix / trio]
  requests: [{reply: {raw: "", attempts: 1}, reached: trio trio}]
- name: proxy-next-upstream-tries 1
  annotations: {proxy-next-upstream-tries: 1}
  paths: [Prefix / quartet]
  requests: [{reply: {raw: ""}, status: 502, reached: quartet}]
- name: proxy-next-upstream-tries 4
  annotations: {proxy-next-upstream-tries: 4}
  paths: [Prefix / quartet]
  requests: [{reply: {raw: ""}, status: 502, reached: quartet quartet quartet quartet}]
- name: proxy-next-upstream-tries and -timeout 0 set no limit
  annotations: {proxy-next-upstream-tries: 0, proxy-next-upstream-timeout: 0}
  paths: [Prefix / quartet]
  requests: [{reply: {raw: "", attempts: 3}, reached: quartet quartet quartet quartet}]
- name: proxy-next-upstream-timeout
  annotations: {proxy-next-upstream-timeout: 1, proxy-read-timeout: 2}
  paths: [Prefix / trio]
  requests: [{reply: {hang: true}, status: 504, reached: trio}]
- name: invalid limits and timeouts
  class: nginx
  rejected: {proxy-next-upstream-tries: many, proxy-next-upstream-timeout: soon, proxy-connect-timeout: soon, proxy-send-timeout: soon, proxy-read-timeout: soon}
  paths: [Prefix / quartet]
  requests: [{reply: {raw: ""}, status: 502, reached: quartet quartet quartet}]
# With the default of 5 s, three attempts would outlast the test's deadline.
- {name: proxy-connect-timeout, annotations: {proxy-connect-timeout: 1}, paths: [Prefix / silent], requests: [{status: 504}]}
- name: proxy-read-timeout
  annotations: {proxy-read-timeout: 2}
  requests: [{size: 3, reply: {hang: true}, status: 504, reached: web}]
- name: proxy-read-timeout within a body
  annotations: {proxy-read-timeout: 2}
  requests: [{reply: {raw: "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf", hang: true}, status: error, reached: web}]
- name: proxy-read-timeout for gRPC
  annotations: {proxy-read-timeout: 2, backend-protocol: GRPC}
  paths: [Prefix / h2c]
  requests: [{url: "https://<host>/", http2: true, size: 3, reply: {hang: true}, status: 504, reached: h2c}]
- name: proxy-send-timeout
  annotations: {proxy-send-timeout: 1, proxy-body-size: 0, proxy-request-buffering: off}
  paths: [Prefix / stalled]
  requests: [{size: 16000000, status: 504}]
