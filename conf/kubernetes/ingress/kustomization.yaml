# The Ingress controller, behind a LoadBalancer Service; see docs/ingress.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - ingress.yaml
