# Gateway API; see docs/gateway.md. List it after `ingress`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - gateway.yaml
patches:
  - target: {group: apps, name: weft-ingress}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: --gateway-namespace=weft-ingress}
