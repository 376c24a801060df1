# The choice of the protocol and the endpoint.
rows:
- {name: round robin, paths: [Prefix / trio], requests: [{repeat: 3, reached: trio}], endpoints: {trio: 3}}
- {name: backend-protocol HTTP, annotations: {backend-protocol: HTTP}, requests: [{backend: {version: HTTP/1.1}}]}
- {name: backend-protocol in lower case, annotations: {backend-protocol: https}, paths: [Prefix / secure], requests: [{reached: secure}]}
- name: backend-protocol GRPC
  annotations: {backend-protocol: GRPC}
  paths: [Prefix / h2c]
  requests: [{url: "https://<host>/", http2: true, reached: h2c, backend: {version: HTTP/2}}]
- name: backend-protocol GRPCS
  annotations: {backend-protocol: GRPCS}
  paths: [Prefix / secure]
  requests: [{url: "https://<host>/", http2: true, reached: secure, backend: {version: HTTP/2}}]
- {name: an invalid backend-protocol, class: nginx, rejected: {backend-protocol: GOPHER}, requests: [{}]}
- name: service-upstream true
  annotations: {service-upstream: true}
  requests: [{reached: cluster-ip, backend: {endpoint: '~^10\.96\..*:8000$'}}]
- {name: service-upstream false, annotations: {service-upstream: false}, requests: [{}]}
- {name: an invalid service-upstream, class: nginx, rejected: {service-upstream: cluster}, requests: [{}]}
- name: an ExternalName Service with a targetPort
  paths: [Prefix / mapped]
  objects:
  - {apiVersion: v1, kind: Service, metadata: {name: mapped}, spec: {type: ExternalName, externalName: device.test, ports: [{port: 8000, targetPort: 8080}]}}
  requests: [{reached: api, backend: {endpoint: "198.18.0.2:8080"}}]
  class: nginx
- name: an ExternalName Service without a targetPort
  paths: [Prefix / same, Prefix /bare bare]
  objects:
  - {apiVersion: v1, kind: Service, metadata: {name: same}, spec: {type: ExternalName, externalName: device.test, ports: [{port: 8000}]}}
  - {apiVersion: v1, kind: Service, metadata: {name: bare}, spec: {type: ExternalName, externalName: device.test}}
  requests:
  - {reached: cluster-ip, backend: {endpoint: "198.18.0.2:8000"}}
  - {url: /bare, reached: cluster-ip, backend: {endpoint: "198.18.0.2:8000"}}
- name: upstream-hash-by keeps a key on one endpoint
  annotations: {upstream-hash-by: $http_x_user-$cookie_id}
  paths: [Prefix / trio]
  requests: [{url: /<n>, repeat: 8, headers: {X-User: ann, Cookie: a=b; id=7}, reached: trio}]
  endpoints: {trio: 1}
- name: upstream-hash-by spreads keys
  annotations: {upstream-hash-by: "${request_uri}-text"}
  paths: [Prefix / trio]
  requests: [{url: /<n>, repeat: 60, reached: trio}]
  endpoints: {trio: 3}
- name: upstream-hash-by the client address
  annotations: {upstream-hash-by: $binary_remote_addr}
  paths: [Prefix / trio]
  requests: [{url: /<n>, repeat: 8, reached: trio}]
  endpoints: {trio: 1}
- name: an invalid upstream-hash-by
  rejected: {upstream-hash-by: "${host"}
  paths: [Prefix / trio]
  class: nginx
  requests: [{repeat: 3, reached: trio}]
  endpoints: {trio: 3}
- name: upstream-hash-by-subset spreads a key over three endpoints
  annotations: {upstream-hash-by: $host, upstream-hash-by-subset: true}
  paths: [Prefix / quartet]
  requests: [{repeat: 60, reached: quartet}]
  endpoints: {quartet: 3}
- name: upstream-hash-by-subset-size
  annotations: {upstream-hash-by: $host, upstream-hash-by-subset: true, upstream-hash-by-subset-size: 2}
  paths: [Prefix / quartet]
  requests: [{repeat: 40, reached: quartet}]
  endpoints: {quartet: 2}
- name: load-balance round_robin
  annotations: {load-balance: round_robin}
  paths: [Prefix / trio]
  requests: [{repeat: 3, reached: trio}]
  endpoints: {trio: 3}
- name: load-balance ewma tries the endpoints that it has not measured
  annotations: {load-balance: ewma}
  paths: [Prefix / trio]
  requests: [{repeat: 30, reached: trio}]
  endpoints: {trio: 3}
- {name: an invalid load-balance, rejected: {load-balance: least_conn}, requests: [{}]}
- name: proxy-http-version 1.0
  annotations: {proxy-http-version: "1.0", proxy-request-buffering: off}
  requests:
  - {backend: {version: HTTP/1.0, Host: <host>}, connection: open}
  - {size: 20000, chunked: true, backend: {version: HTTP/1.0, Content-Length: 20000}}
- {name: proxy-http-version 1.1, annotations: {proxy-http-version: "1.1"}, requests: [{backend: {version: HTTP/1.1}}]}
- {name: an invalid proxy-http-version, class: nginx, rejected: {proxy-http-version: "3"}, requests: [{backend: {version: HTTP/1.1}}]}
- name: connection-proxy-header keep-alive
  annotations: {connection-proxy-header: keep-alive}
  requests: [{backend: {Connection: keep-alive}}]
- name: connection-proxy-header close
  annotations: {connection-proxy-header: close}
  requests: [{repeat: 2, size: 1, backend: {Connection: close}, connection: open}]
- {name: an invalid connection-proxy-header, class: nginx, rejected: {connection-proxy-header: "a\nb"}, requests: [{backend: {Connection: null}}]}
- name: endpoints whose port has another name
  paths: [Prefix / renamed]
  objects:
  - {apiVersion: v1, kind: Service, metadata: {name: renamed}, spec: {ports: [{name: main, port: 8000, targetPort: 8080}]}}
  - {apiVersion: v1, kind: Endpoints, metadata: {name: renamed}, subsets: [{addresses: [{ip: 198.18.0.2}], ports: [{name: other, port: 1}]}]}
  requests: [{class: nginx, reached: api}, {class: weft, status: 503}]
