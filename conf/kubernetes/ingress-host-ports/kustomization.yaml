# Runs the Ingress controller on ports 80 and 443 of every node. List it after `ingress`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: Deployment, name: weft-ingress}
    options: {allowKindChange: true}
    patch: |
      - {op: replace, path: /kind, value: DaemonSet}
      - {op: remove, path: /spec/replicas}
      - {op: add, path: /spec/template/spec/containers/0/ports/0/hostPort, value: 80}
      - {op: add, path: /spec/template/spec/containers/0/ports/1/hostPort, value: 443}
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: --publish-nodes}
  - target: {kind: Service, name: weft-ingress}
    patch: |
      - {op: remove, path: /spec/type}
      - {op: remove, path: /spec/externalTrafficPolicy}
