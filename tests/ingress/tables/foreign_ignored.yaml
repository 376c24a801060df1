flags: ["--ignore-foreign=LoginPolicy,konghq.com/plugins"]
rows:
- {name: an annotation, class: weft, rejected: {konghq.com/plugins: key-auth}, requests: [{}]}
- {name: another annotation, class: weft, rejected: {haproxy.org/allow-list: 192.0.2.0/24}, requests: [{status: 503}]}
- name: a policy
  rules: [{to: web}]
  api:
    LoginPolicy a: {targetRefs: [{kind: HTTPRoute, name: main}]}
  requests: [{}]
  status:
    HTTPRoute main ResolvedRefs: true ResolvedRefs
    HTTPRoute main warnings: "~served without it"
