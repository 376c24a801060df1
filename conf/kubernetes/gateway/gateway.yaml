apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: weft-gateway}
rules:
  - {apiGroups: [""], resources: [namespaces], verbs: [list, watch]}
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: [gatewayclasses.gateway.networking.k8s.io]
    verbs: [list, watch]
  - apiGroups: [gateway.networking.k8s.io]
    resources: [gatewayclasses, gateways, listenersets, referencegrants, backendtlspolicies,
      httproutes, grpcroutes, tlsroutes, tcproutes, udproutes]
    verbs: [get, list, watch]
  - apiGroups: [gateway.networking.k8s.io]
    resources: [gatewayclasses/status, gateways/status, listenersets/status, backendtlspolicies/status,
      httproutes/status, grpcroutes/status, tlsroutes/status, tcproutes/status, udproutes/status]
    verbs: [patch]
  # Other implementations' access controls close their routes.
  - apiGroups: [gateway.envoyproxy.io]
    resources: [clienttrafficpolicies, envoyextensionpolicies, securitypolicies]
    verbs: [list, watch]
  - apiGroups: [gateway.kgateway.dev]
    resources: [trafficpolicies]
    verbs: [list, watch]
  - apiGroups: [kuadrant.io]
    resources: [authpolicies]
    verbs: [list, watch]
  - apiGroups: [networking.gke.io]
    resources: [gcpbackendpolicies]
    verbs: [list, watch]
  - apiGroups: [security.istio.io]
    resources: [authorizationpolicies]
    verbs: [list, watch]
  # The proxy creates its class, because the CRDs may be installed after Weft.
  - {apiGroups: [gateway.networking.k8s.io], resources: [gatewayclasses], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: weft-gateway}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weft-gateway}
subjects: [{kind: ServiceAccount, name: weft-ingress, namespace: weft-ingress}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: weft-gateway, namespace: weft-ingress}
rules:
  - {apiGroups: [""], resources: [services], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: weft-gateway, namespace: weft-ingress}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: weft-gateway}
subjects: [{kind: ServiceAccount, name: weft-ingress, namespace: weft-ingress}]
---
# With externalIPs, a compromised proxy could intercept the cluster's traffic to any address.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: weft-gateway}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [services]}
  matchConditions:
    - name: proxy
      expression: request.userInfo.username == "system:serviceaccount:weft-ingress:weft-ingress"
  validations:
    - expression: >-
        object.spec.?externalIPs.orValue([]).all(ip,
          oldObject != null && ip in oldObject.spec.?externalIPs.orValue([]))
      reason: Forbidden
      message: the proxy may not add externalIPs to a Service
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: weft-gateway}
spec:
  policyName: weft-gateway
  validationActions: [Deny]
