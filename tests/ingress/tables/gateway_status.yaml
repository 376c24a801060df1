rows:
- name: all is well
  rules: [{to: web, sessionPersistence: {idleTimeout: 1h}}]
  requests: [{}]
  status:
    Gateway main Accepted: true Accepted
    Gateway main Programmed: true Programmed
    Gateway main ResolvedRefs: true ResolvedRefs
    Gateway main https Accepted: true Accepted
    Gateway main https Programmed: true Programmed
    Gateway main https ResolvedRefs: true ResolvedRefs
    Gateway main https Conflicted: false NoConflicts
    Gateway main https OverlappingTLSConfig: null
    Gateway main https attached_routes: 1
    Gateway main https supported_kinds: '["HTTPRoute","GRPCRoute"]'
    HTTPRoute main Accepted: true Accepted
    HTTPRoute main PartiallyInvalid: null
    HTTPRoute main warnings: "~idleTimeout: not supported"
- name: classes and Gateways
  rules: [{to: web}]
  api:
    GatewayClass own: {controllerName: weft.io/gateway}
    GatewayClass foreign: {controllerName: example.com/gateway}
    GatewayClass tuned: {controllerName: weft.io/gateway, parametersRef: &parameters {group: "", kind: ConfigMap, name: a}}
    Gateway main: {gatewayClassName: own}
    Gateway a: {gatewayClassName: foreign}
    Gateway b: {gatewayClassName: tuned}
    Gateway c: {infrastructure: {parametersRef: *parameters}}
    Gateway d: {addresses: [{type: Hostname, value: a.test}]}
    Gateway e: {addresses: [{value: 192.0.2.1}]}
    Gateway f: {tsl: {}}
    Gateway g: {infrastructure: {annotations: {service.beta.kubernetes.io/load-balancer-source-ranges: 192.0.2.0/24}}}
    HTTPRoute a: {parentRefs: [{name: a}]}
  requests: [{}]
  status:
    GatewayClass own Accepted: true Accepted
    GatewayClass foreign Accepted: null
    GatewayClass tuned Accepted: false InvalidParameters
    Gateway a Accepted: null
    Gateway b Accepted: false InvalidParameters
    Gateway c Accepted: false InvalidParameters
    Gateway d Accepted: false UnsupportedAddress
    Gateway e Accepted: false UnsupportedAddress
    Gateway f Accepted: false Invalid
    Gateway f Programmed: false Invalid
    Gateway g Accepted: false Invalid
    HTTPRoute a Accepted: null
- name: listeners
  api:
    Gateway main:
      listeners:
      - {name: a, port: <port0>, protocol: HTTP, allowedRoutes: {kinds: [{kind: HTTPRoute}, {kind: TCPRoute}]}}
      - {name: b, port: <port0>, protocol: UDP}
      - {name: c, port: <port1>, protocol: example.com/QUIC}
      - {name: d, port: <port2>, protocol: HTTP}
      - {name: e, port: <port2>, protocol: TCP}
      - {name: f, port: 8080, protocol: HTTP}
      - {name: g, port: 80, protocol: TCP}
      - {name: h, port: <port0>, protocol: HTTP, hostname: a.test}
      - {name: i, port: <port0>, protocol: HTTP, hostname: a.test}
    Gateway other: {listeners: [{name: a, port: <port0>, protocol: HTTP}]}
  requests: [{status: 404}, {url: "http://a.test/", status: 503}]
  status:
    Gateway main h Conflicted: true HostnameConflict
    Gateway main Accepted: true ListenersNotValid
    Gateway main a ResolvedRefs: false InvalidRouteKinds
    Gateway main a supported_kinds: '["HTTPRoute"]'
    Gateway main b Programmed: true Programmed
    Gateway main c Accepted: false UnsupportedProtocol
    Gateway main d Conflicted: true ProtocolConflict
    Gateway main e Conflicted: true ProtocolConflict
    Gateway main f Accepted: false PortUnavailable
    Gateway main g Accepted: false PortUnavailable
    Gateway other a Accepted: false PortUnavailable
    Gateway other Accepted: false ListenersNotValid
    Gateway other Programmed: false Invalid
- name: attachment
  objects: [{apiVersion: v1, kind: Namespace, metadata: {name: labelled, labels: {edge: open}}}]
  api:
    Gateway main:
      listeners:
      - {name: same, port: <port0>, protocol: HTTP, hostname: <host>}
      - {name: some, port: <port1>, protocol: HTTP, allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {edge: open}}}}}
    HTTPRoute a: {parentRefs: [{name: main, sectionName: same, port: <port1>}]}
    HTTPRoute b: {hostnames: [other.test]}
    HTTPRoute c: {parentRefs: [{name: missing}]}
    HTTPRoute d: {hostname: other.test}
    HTTPRoute e: {rules: [{matches: [{path: {type: RegularExpression, value: (}}]}]}
    HTTPRoute f:
      rules:
      - matches: [{path: {value: /f}}]
        filters: [{type: URLRewrite, urlRewrite: {}}, {type: RequestRedirect, requestRedirect: {}}]
    TCPRoute a: {rules: [{to: web}]}
    HTTPRoute labelled/a: {parentRefs: [{name: main, namespace: <ns>}]}
    HTTPRoute unlabelled/a: {parentRefs: [{name: main, namespace: <ns>}]}
  requests: [{status: 404}, {url: /f, status: 500}]
  status:
    HTTPRoute a Accepted: false NoMatchingParent
    HTTPRoute b Accepted: false NoMatchingListenerHostname
    HTTPRoute c warnings: ~does not exist
    HTTPRoute d Accepted: false UnsupportedValue
    HTTPRoute e Accepted: false UnsupportedValue
    HTTPRoute f Accepted: false IncompatibleFilters
    TCPRoute a Accepted: false NotAllowedByListeners
    HTTPRoute labelled/a Accepted: true Accepted
    HTTPRoute unlabelled/a Accepted: false NotAllowedByListeners
    Gateway main same attached_routes: 0
    Gateway main some attached_routes: 1
- name: backends and grants
  objects: [{apiVersion: v1, kind: Service, metadata: {name: alias}, spec: {type: ExternalName, externalName: pod-0.auth.shared.svc.cluster.local}}]
  api:
    ReferenceGrant shared/backends:
      from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: <ns>}]
      to: [{group: "", kind: Service, name: errors}]
    ReferenceGrant shared/misspelled:
      from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: <ns>}]
      to: [{group: "", kind: Service, nmae: errors}]
    HTTPRoute a: &granted {rules: [{backendRefs: [{name: errors, namespace: shared, port: 8000}]}]}
    GRPCRoute a: *granted
    HTTPRoute b: {rules: [{backendRefs: [{name: auth, namespace: shared, port: 8000}]}]}
    HTTPRoute c: {rules: [{backendRefs: [{name: web, port: 1}]}]}
    HTTPRoute d: {rules: [{backendRefs: [{name: web, group: example.com, kind: Bucket}]}]}
    HTTPRoute e: {rules: [{to: alias}]}
    UDPRoute a: {rules: [{to: web}]}
  requests: [{reached: errors}]
  status:
    HTTPRoute a ResolvedRefs: true ResolvedRefs
    GRPCRoute a ResolvedRefs: false RefNotPermitted
    HTTPRoute b ResolvedRefs: false RefNotPermitted
    HTTPRoute c ResolvedRefs: false BackendNotFound
    HTTPRoute d ResolvedRefs: false InvalidKind
    HTTPRoute e ResolvedRefs: false RefNotPermitted
    UDPRoute a ResolvedRefs: false UnsupportedProtocol
- name: ExternalName Services
  objects:
  - {apiVersion: v1, kind: Service, metadata: {name: device}, spec: {type: ExternalName, externalName: device.test}}
  - {apiVersion: v1, kind: Service, metadata: {name: short}, spec: {type: ExternalName, externalName: auth.shared}}
  - {apiVersion: v1, kind: Service, metadata: {name: pod}, spec: {type: ExternalName, externalName: 10-1-2-3.shared.pod.cluster.local}}
  api:
    HTTPRoute a: {rules: [{backendRefs: [{name: device, port: 8080}]}]}
    HTTPRoute b: {rules: [{to: short}]}
    HTTPRoute c: {rules: [{to: pod}]}
    UDPRoute a: {rules: [{to: device}]}
  requests: [{reached: api}]
  status:
    HTTPRoute a ResolvedRefs: true ResolvedRefs
    HTTPRoute b ResolvedRefs: false RefNotPermitted
    HTTPRoute c ResolvedRefs: false InvalidKind
    UDPRoute a ResolvedRefs: false InvalidKind
- name: ListenerSets
  rules: [{to: web}]
  api:
    Gateway main: {allowedListeners: {namespaces: {from: Same}}}
    Gateway closed: {allowedListeners: {namespaces: {from: All}}, addresses: [{type: Hostname}]}
    ListenerSet a: &set {listeners: [{name: a, port: <port0>, protocol: HTTP, hostname: a.test}]}
    ListenerSet b: *set
    ListenerSet c: {<<: *set, parentRef: {name: closed}}
    ListenerSet d:
      listeners: [{name: a, port: <port2>, protocol: HTTPS, tls: {certificateRefs: [{name: site, namespace: shared}]}}]
    ListenerSet foreign/a: {<<: *set, parentRef: {name: main, namespace: <ns>}}
    ReferenceGrant shared/certificates:
      from: [{group: gateway.networking.k8s.io, kind: Gateway, namespace: <ns>}]
      to: [{group: "", kind: Secret}]
    HTTPRoute a: {parentRefs: [{kind: ListenerSet, name: a}], rules: [{to: api}]}
    HTTPRoute c: {parentRefs: [{kind: ListenerSet, name: c}]}
  requests: [{}, {url: "http://a.test/", reached: api}]
  status:
    Gateway main attached_listener_sets: 1
    ListenerSet a Programmed: true Programmed
    ListenerSet a a attached_routes: 1
    ListenerSet b Accepted: false ListenersNotValid
    ListenerSet b a Conflicted: true HostnameConflict
    ListenerSet c Accepted: false ParentNotAccepted
    ListenerSet d a ResolvedRefs: false RefNotPermitted
    ListenerSet foreign/a Accepted: false NotAllowed
    HTTPRoute c Accepted: false NoMatchingParent
