# Limits each node's token to the network condition of its own Node. Needs Kubernetes 1.30.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: weft-own-node
  labels: {app.kubernetes.io/name: weft}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes/status]}
  matchConditions:
    - name: weft
      expression: request.userInfo.username == "system:serviceaccount:kube-system:weft"
  variables:
    # The prefix of the annotations that a node may change. No key starts with a space.
    - {name: writable, expression: '" "'}
    - {name: before, expression: "oldObject.metadata.?annotations.orValue({})"}
    - {name: after, expression: "object.metadata.?annotations.orValue({})"}
  validations:
    - expression: >-
        request.userInfo.?extra[?"authentication.kubernetes.io/node-name"].orValue([]) == [object.metadata.name]
      reason: Forbidden
      message: a Weft token may update only the Node that its pod runs on
    # The status subresource also accepts changes to metadata.
    - expression: >-
        variables.before.all(key, key in variables.after) &&
        variables.after.all(key, key.startsWith(variables.writable) ||
          key in variables.before && variables.before[key] == variables.after[key]) &&
        ["labels", "ownerReferences", "finalizers"].all(field,
          dyn(object.metadata)[?field] == dyn(oldObject.metadata)[?field]) &&
        dyn(object.status).all(field, field == "conditions" || field in dyn(oldObject.status)) &&
        dyn(oldObject.status).all(field, field == "conditions" ||
          dyn(object.status)[?field] == dyn(oldObject.status)[?field]) &&
        object.status.?conditions.orValue([]).filter(it, it.type != "NetworkUnavailable") ==
          oldObject.status.?conditions.orValue([]).filter(it, it.type != "NetworkUnavailable")
      reason: Forbidden
      message: a Weft token may change only the NetworkUnavailable condition
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: weft-own-node
  labels: {app.kubernetes.io/name: weft}
spec:
  policyName: weft-own-node
  validationActions: [Deny]
