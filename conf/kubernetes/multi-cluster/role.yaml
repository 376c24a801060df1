# The permissions for the Multi-Cluster Services API. See docs/multi-cluster.md.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: weft-multi-cluster
  labels: {app.kubernetes.io/name: weft}
rules:
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceexports, serviceimports]
    verbs: [list, watch]
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceexports/status, serviceimports/status]
    verbs: [patch]
  - apiGroups: [multicluster.x-k8s.io]
    resources: [serviceimports]
    verbs: [create, patch, delete]
  # The policy below limits these to the objects of imports.
  - apiGroups: [""]
    resources: [services]
    verbs: [create, patch, delete]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [create, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: weft-multi-cluster
  labels: {app.kubernetes.io/name: weft}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weft-multi-cluster}
subjects:
  - {kind: ServiceAccount, name: weft, namespace: kube-system}
---
# Without this, the token of any node could redirect every Service. It needs Kubernetes 1.30.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: weft-multi-cluster
  labels: {app.kubernetes.io/name: weft}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [services]}
      - {apiGroups: [discovery.k8s.io], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [endpointslices]}
  matchConditions:
    - name: weft
      expression: request.userInfo.username == "system:serviceaccount:kube-system:weft"
  validations:
    - message: Weft may change only the objects of imports
      expression: >-
        [object, oldObject].all(it, it == null || (
          it.metadata.name.startsWith("import-")
          && has(it.metadata.labels)
          && "multicluster.kubernetes.io/service-name" in it.metadata.labels
          && (!("kubernetes.io/service-name" in it.metadata.labels)
            || it.metadata.labels["kubernetes.io/service-name"].startsWith("import-"))))
    - message: A derived Service has only a cluster IP
      expression: >-
        object == null || request.resource.resource != "services"
        || (object.spec.type == "ClusterIP" && !has(object.spec.externalIPs) && !has(object.spec.selector))
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: weft-multi-cluster
  labels: {app.kubernetes.io/name: weft}
spec:
  policyName: weft-multi-cluster
  validationActions: [Deny]
