{{- /* Renders ingress/ingress.yaml with the values substituted. */ -}}

{{- $ingress := .Values.ingress }}
{{- if and $ingress.enabled (not .Values.remove) }}
{{- $tag := .Values.image.tag | default .Chart.AppVersion }}
{{- $tag = kindIs "string" $tag | ternary $tag (int64 $tag) }}
{{- $args := concat (list (print "--nginx=" ($ingress.nginx | default "off"))) $ingress.extraArgs }}
{{- if $ingress.hostPorts }}
  {{- $args = append $args "--publish-nodes" }}
{{- end }}
{{- range $text := splitList "\n---\n" (.Files.Get "ingress/ingress.yaml") }}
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
    {{- if $ingress.hostPorts }}
      {{- $_ = set $object "kind" "DaemonSet" }}
      {{- $_ = unset $spec "replicas" }}
      {{- $_ = set (index $container.ports 0) "hostPort" 80 }}
      {{- $_ = set (index $container.ports 1) "hostPort" 443 }}
    {{- end }}
  {{- end }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}
