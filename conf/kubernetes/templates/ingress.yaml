{{- /* Renders ingress/ingress.yaml and gateway/gateway.yaml with the values substituted. */ -}}

{{- $ingress := .Values.ingress }}
{{- /* An upgrade with --reuse-values may lack the key. */ -}}
{{- $gateway := (.Values.gateway | default dict).enabled }}
{{- if and (or $ingress.enabled $gateway) (not .Values.remove) }}
{{- $tag := .Values.image.tag | default .Chart.AppVersion }}
{{- $tag = kindIs "string" $tag | ternary $tag (int64 $tag) }}
{{- $args := concat (list (print "--nginx=" ($ingress.nginx | default "off"))) $ingress.extraArgs }}
{{- $hostPorts := and $ingress.enabled $ingress.hostPorts }}
{{- if $hostPorts }}
  {{- $args = append $args "--publish-nodes" }}
{{- end }}
{{- $texts := splitList "\n---\n" (.Files.Get "ingress/ingress.yaml") }}
{{- $omitted := list }}
{{- if $gateway }}
  {{- $args = prepend $args "--gateway-namespace=weft-ingress" }}
  {{- $texts = concat $texts (splitList "\n---\n" (.Files.Get "gateway/gateway.yaml")) }}
{{- end }}
{{- if not $ingress.enabled }}
  {{- $args = concat (list "--http=off" "--https=off") $args }}
  {{- $omitted = list "IngressClass" "Service" }}
{{- end }}
{{- if not .Values.admissionPolicy }}
  {{- $omitted = concat $omitted (list "ValidatingAdmissionPolicy" "ValidatingAdmissionPolicyBinding") }}
{{- end }}
{{- range $text := $texts }}
  {{- $object := fromYaml $text }}
  {{- $spec := $object.spec }}
  {{- if and (eq $object.kind "IngressClass") $ingress.defaultClass }}
    {{- $_ := set $object.metadata "annotations" (dict "ingressclass.kubernetes.io/is-default-class" "true") }}
  {{- else if and (eq $object.kind "Service") $ingress.hostPorts }}
    {{- $_ := unset (unset $spec "type") "externalTrafficPolicy" }}
  {{- else if and (eq $object.kind "Service") $ingress.loadBalancerIP }}
    {{- $_ := set $spec "loadBalancerIP" $ingress.loadBalancerIP }}
  {{- else if eq $object.kind "Deployment" }}
    {{- $container := first $spec.template.spec.containers }}
    {{- $_ := set $container "image" (printf "%s:%v" $.Values.image.repository $tag) }}
    {{- $_ = set $container "imagePullPolicy" $.Values.image.pullPolicy }}
    {{- $_ = set $container "args" (concat $container.args $args) }}
    {{- $_ = set $spec.template.spec "imagePullSecrets" $.Values.imagePullSecrets }}
    {{- $_ = set $spec.template.spec "tolerations" (concat $spec.template.spec.tolerations ($ingress.tolerations | default list)) }}
    {{- $_ = set $spec "replicas" $ingress.replicas }}
    {{- if $hostPorts }}
      {{- $_ = set $object "kind" "DaemonSet" }}
      {{- $_ = unset $spec "replicas" }}
      {{- $_ = set (index $container.ports 0) "hostPort" 80 }}
      {{- $_ = set (index $container.ports 1) "hostPort" 443 }}
    {{- end }}
  {{- end }}
{{- if not (has $object.kind $omitted) }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}
{{- end }}
