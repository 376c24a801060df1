# Backends have a certificate for backend.test and auth.test.
rows:
- name: certificates and misdirected requests
  rules: [{to: web}]
  api:
    Gateway main:
      listeners:
      - {name: any, port: <port1>, protocol: HTTPS, tls: {certificateRefs: [{name: proxy}, {name: expired}, {name: site}]}}
      - {name: a, port: <port1>, protocol: HTTPS, hostname: a.<host>, tls: {certificateRefs: [{name: site}]}}
      - {name: b, port: <port1>, protocol: HTTPS, hostname: b.<host>, tls: {certificateRefs: [{name: garbage}]}}
  requests:
  - {url: "https://<host>/", http2: true, response: {peer: site}, backend: {X-Forwarded-Proto: https}}
  - {url: "https://<host>/", sni: other.test, response: {peer: proxy}}
  - {url: "https://a.<host>/", sni: <host>, status: 421}
  - {url: "https://b.<host>/", status: error}
  - {port: <port1>, status: 400}
  status:
    Gateway main ResolvedRefs: false ListenersNotResolved
    Gateway main a OverlappingTLSConfig: true OverlappingCertificates
    Gateway main b OverlappingTLSConfig: true OverlappingHostnames
    Gateway main b ResolvedRefs: false InvalidCertificateRef
    Gateway main b Programmed: false Invalid
- name: client certificates
  rules: [{to: web}]
  api:
    Gateway main: {tls: {frontend: {default: {validation: {caCertificateRefs: [{kind: Secret, name: ca}]}}}}}
  requests:
  - {}
  - {url: "https://<host>/", certificate: depth-2, backend: {ssl-client-verify: SUCCESS, ssl-client-subject-dn: ~CN=depth-2}}
  - {url: "https://<host>/", status: error}
  - {url: "https://<host>/", certificate: stranger, status: error}
  - {url: "https://<host>/", certificate: expired, tls12: true, status: error}
  status: {Gateway main InsecureFrontendValidationMode: null}
- name: insecure fallback on one port
  rules: [{to: web}]
  api:
    Gateway main:
      tls:
        frontend:
          default: {}
          perPort: [{port: <port1>, tls: {validation: {mode: AllowInsecureFallback, caCertificateRefs: [{kind: Secret, name: ca}]}}}]
  requests:
  - {url: "https://<host>/", headers: {ssl-client-verify: SUCCESS}, backend: {ssl-client-verify: NONE}}
  - {url: "https://<host>/", certificate: stranger, backend: {ssl-client-verify: ~^FAILED}}
  status: {Gateway main InsecureFrontendValidationMode: true ConfigurationChanged}
- name: unusable authorities for clients
  rules: [{to: web}]
  api:
    Gateway main: {tls: {frontend: {default: {validation: {caCertificateRefs: [{kind: ConfigMap, name: missing}]}}}}}
    Gateway other: {tls: {frontend: {default: {validation: {caCertificateRefs: [{kind: Service, name: web}]}}}}}
  requests: [{}, {url: "https://<host>/", certificate: proxy, status: error}]
  status:
    Gateway main https Accepted: false NoValidCACertificate
    Gateway main https ResolvedRefs: false InvalidCACertificateRef
    Gateway other https ResolvedRefs: false InvalidCACertificateKind
- name: BackendTLSPolicy
  rules: [{to: secure}, {matches: [{path: {value: /name}}], to: tls12}, {matches: [{path: {value: /system}}], to: depth-2}]
  api:
    Gateway main: {tls: {backend: {clientCertificateRef: {name: proxy}}}}
    BackendTLSPolicy a: {targetRefs: [{name: secure}, {name: tls12}], validation: {hostname: wrong.test, caCertificateRefs: &ca [{kind: Secret, name: ca}]}}
    BackendTLSPolicy b: {targetRefs: [{name: secure, sectionName: main}], validation: &valid {hostname: backend.test, caCertificateRefs: *ca}}
    BackendTLSPolicy c: {targetRefs: [{name: tls12}], validation: *valid}
    BackendTLSPolicy d: {targetRefs: [{name: tls12, sectionName: missing}], validation: *valid}
    BackendTLSPolicy e: {targetRefs: [{name: depth-2}], validation: {hostname: backend.test, wellKnownCACertificates: System}}
  requests:
  - {reached: secure, backend: {sni: backend.test, peer: proxy}}
  - {url: /name, status: 502}
  - {url: /system, status: 502}
  status:
    BackendTLSPolicy b Accepted: true Accepted
    BackendTLSPolicy b ResolvedRefs: true ResolvedRefs
    BackendTLSPolicy c Accepted: false Conflicted
    BackendTLSPolicy d Accepted: false TargetNotFound
- name: subjectAltNames replace the host name
  rules: [{to: secure}, {matches: [{path: {value: /uri}}], to: tls12}]
  api:
    BackendTLSPolicy a:
      targetRefs: [{name: secure}]
      validation: {hostname: a.test, caCertificateRefs: *ca, subjectAltNames: [{type: Hostname, hostname: auth.test}]}
    BackendTLSPolicy b:
      targetRefs: [{name: tls12}]
      validation: {<<: *valid, subjectAltNames: [{type: URI, uri: "spiffe://backend.test"}]}
  requests: [{reached: secure, backend: {sni: a.test, peer: null}}, {url: /uri, status: 502}]
- name: an invalid policy never means plaintext
  rules: [{to: web}, {matches: [{path: {value: /b}}], to: api}, {matches: [{path: {value: /c}}], to: canary}]
  api:
    BackendTLSPolicy a: {targetRefs: [{name: web}], validation: {hostname: a.test, caCertificateRefs: [{kind: Secret, name: garbage}]}}
    BackendTLSPolicy b: {targetRefs: [{name: api}], validation: {hostname: a.test, caCertificateRefs: [{kind: Pod, name: a}]}}
    BackendTLSPolicy c: {targetRef: [{name: canary}], validaton: {}}
  requests: [{status: 500}, {url: /b, status: 500}, {url: /c, status: 500}]
  status:
    BackendTLSPolicy a Accepted: false NoValidCACertificate
    BackendTLSPolicy a ResolvedRefs: false InvalidCACertificateRef
    BackendTLSPolicy b ResolvedRefs: false InvalidKind
    BackendTLSPolicy c Accepted: false Invalid
    HTTPRoute main ResolvedRefs: false InvalidBackendTLS
- name: an invalid client certificate closes only TLS backends
  rules: [{to: web}, {matches: [{path: {value: /tls}}], to: secure}]
  api:
    Gateway main: {tls: {backend: {clientCertificateRef: {name: missing}}}}
    BackendTLSPolicy a: {targetRefs: [{name: secure}], validation: *valid}
  requests: [{}, {url: /tls, status: 500}]
  status: {Gateway main ResolvedRefs: false InvalidClientCertificateRef}
- name: TLSRoutes beside HTTPS
  rules: [{to: api}]
  api:
    Gateway main:
      listeners:
      - {name: pass, port: <port1>, protocol: TLS, tls: {mode: Passthrough}}
      - {name: end, port: <port1>, protocol: TLS, hostname: "*.<host>", tls: {certificateRefs: [{name: site}]}}
      - {name: https, port: <port1>, protocol: HTTPS, hostname: <host>, tls: {certificateRefs: [{name: site}]}}
    TLSRoute a: {hostnames: [a.test, a.<host>], rules: [{to: secure}]}
    TLSRoute b: {hostnames: [b.<host>], rules: [{to: web}]}
    TLSRoute c: {hostnames: [c.test], rules: [{to: missing}]}
    BackendTLSPolicy a: {targetRefs: [{name: secure}], validation: *valid}
  requests:
  - {url: "https://<host>/", reached: api}
  - {url: "https://a.test/", reached: secure, response: {peer: backend}, backend: {sni: a.test}}
  - {url: "https://a.<host>/", reached: secure, response: {peer: site}, backend: {sni: backend.test}}
  - {url: "https://b.<host>/", backend: {X-Forwarded-For: null}}
  - {url: "https://b.<host>/", sni: <host>, status: 421}
  - {url: "https://c.test/", status: error}
  - {url: "https://d.test/", status: error}
- name: the oldest TCPRoute gets the connections
  api:
    Gateway main: {listeners: [{name: tcp, port: <port0>, protocol: TCP}]}
    TCPRoute a: {rules: [{to: half-refusing}]}
    TCPRoute b: {rules: [{to: api}]}
  requests: [{repeat: 4, size: 300000, reached: half-refusing}]
  status: {Gateway main tcp attached_routes: 2, TCPRoute b Accepted: true Accepted}
- name: a policy for an unknown port closes its Service
  rules: [{to: web}]
  api: {BackendTLSPolicy a: {targetRefs: [{name: web, sectionName: renamed}], validation: *valid}}
  requests: [{status: 500}]
- name: TCPRoutes with TLS on either side
  api:
    Gateway main:
      listeners: [{name: a, port: <port0>, protocol: TCP}, {name: b, port: <port1>, protocol: TLS, tls: {certificateRefs: [{name: site}]}}]
      tls: {frontend: {default: {}, perPort: [{port: <port1>, tls: {validation: {caCertificateRefs: *ca}}}]}}
    TCPRoute a: {rules: [{to: secure}]}
    BackendTLSPolicy a: {targetRefs: [{name: secure}], validation: *valid}
  requests:
  - {reached: secure}
  - {url: "https://<host>/", certificate: proxy, reached: secure}
  - {url: "https://<host>/", status: error}
- name: ALPN for a backend that declares HTTP/2
  objects:
  - {apiVersion: v1, kind: Service, metadata: {name: rpc}, spec: {ports: [{port: 8000, appProtocol: GRPC}]}}
  - {apiVersion: v1, kind: Endpoints, metadata: {name: rpc}, subsets: [{addresses: [{ip: 198.18.0.13}], ports: [{port: 8081}]}]}
  api:
    Gateway main: {listeners: [{name: a, port: <port1>, protocol: TLS, tls: {certificateRefs: [{name: site}]}}]}
    TLSRoute a: {rules: [{to: rpc}]}
  requests: [{url: "https://<host>/", http2: true, reached: h2c}]
- name: ALPN for any protocol that the backend declares and the client offers
  objects:
  - {apiVersion: v1, kind: Service, metadata: {name: own}, spec: {ports: [{port: 8000, appProtocol: h2}]}}
  - {apiVersion: v1, kind: Endpoints, metadata: {name: own}, subsets: [{addresses: [{ip: 198.18.0.13}], ports: [{port: 8081}]}]}
  api:
    Gateway main: {listeners: [{name: a, port: <port1>, protocol: TLS, tls: {certificateRefs: [{name: site}]}}]}
    TLSRoute a: {rules: [{to: own}]}
  requests: [{url: "https://<host>/", http2: true, reached: h2c}]
