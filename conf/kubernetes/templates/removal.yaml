{{- /* Hooks that only delete: Helm removes an existing object before it creates a hook's. */ -}}

{{- if .Values.remove }}
{{- $policy := "before-hook-creation,hook-succeeded" }}
{{- if .Values.ingress.enabled }}
---
# The proxy's pods can terminate only while the CNI plugin is installed.
apiVersion: v1
kind: Namespace
metadata:
  name: weft-ingress
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: {{ quote $policy }}}
{{- end }}
---
# The daemons create this Lease themselves.
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata:
  name: weft
  namespace: kube-system
  annotations: {helm.sh/hook: post-delete, helm.sh/hook-delete-policy: {{ quote $policy }}}
{{- end }}
