{{- /* Renders the plain manifest, weft.yaml, with the values substituted. */ -}}

{{- $values := .Values }}
{{- $pods := $values.podRanges | default (list (ternary "10.42.0.0/16" "10.244.0.0/16" $values.k3s)) }}
{{- $services := $values.serviceRanges | default (list (ternary "10.43.0.0/16" "10.96.0.0/12" $values.k3s)) }}
{{- $tenth := regexReplaceAll "::/[0-9]+$" (regexReplaceAll "[.]0/[0-9]+$" (first $services) ".10") "::a" }}
{{- $dns := $values.dnsAddress | default $tenth }}
{{- $kubeconfig := ternary "/var/lib/rancher/k3s/agent/kubelet.kubeconfig" "/etc/kubernetes/kubelet.conf" $values.k3s }}
{{- $tag := $values.image.tag | default .Chart.AppVersion }}
{{- $tag = kindIs "string" $tag | ternary $tag (int64 $tag) }}
{{- $image := printf "%s:%v" $values.image.repository $tag }}
{{- if contains "/" $dns }}
  {{- fail "this serviceRanges also needs dnsAddress, the kubelet's clusterDNS" }}
{{- end }}

{{- /* The values that stand for settings join extraConfig. */}}
{{- $own := dict }}
{{- /* YAML reads an unquoted `off` as false. */}}
{{- with kindIs "bool" $values.fastPath | ternary "off" $values.fastPath }}
  {{- $_ := set $own "fast_path" (printf "mode = %q" .) }}
{{- end }}
{{- if $values.directRouting }}
  {{- $_ := set $own "routing" "direct = true" }}
{{- end }}
{{- /* YAML reads a bare `off` as false. The default is left out, because release 0.1.3 rejects "auto". */}}
{{- $encryption := eq (toString $values.encryption) "false" | ternary "off" ($values.encryption | default "auto") }}
{{- if ne $encryption "auto" }}
  {{- if and $values.directRouting (ne $encryption "off") }}
    {{- fail "encryption excludes directRouting" }}
  {{- end }}
  {{- $_ := set $own "encryption" (printf "mode = %q" $encryption) }}
{{- end }}
{{- with ($values.bgp).routers }}
  {{- $asn := $values.bgp.asn | default nil | required "bgp.routers also needs bgp.asn" }}
  {{- $_ := set $own "bgp" (printf "asn = %d\nrouters = %s" (int64 $asn) (toJson .)) }}
{{- end }}
{{- if ($values.bgp).passwordSecret }}
  {{- $_ := set $own "bgp" (print (get $own "bgp") "\npassword_file = \"/etc/weft-keys/bgp-password\"") }}
{{- end }}
{{- $extra := deepCopy $values.extraConfig }}
{{- range $table, $settings := $own }}
  {{- $_ := set $extra $table (print $settings "\n" (get $extra $table)) }}
{{- end }}

{{- /* [dns] is the last table of weft.toml. JSON strings and arrays are valid TOML. */}}
{{- $configEnd := printf "addresses = %s" (list $dns | toJson) }}
{{- with $values.clusterDomain }}
  {{- $configEnd = printf "%s\n    domain = %s" $configEnd (toJson .) }}
{{- end }}

{{- /* Extra settings follow the header of their table, which is appended if necessary. */}}
{{- $manifest := .Files.Get "weft.yaml" }}
{{- $additions := list }}
{{- range $table, $settings := $extra }}
  {{- $header := printf "\n    [%s]" $table }}
  {{- $text := print $header (trim $settings | nindent 4) }}
  {{- if contains $header $manifest }}
    {{- $additions = append $additions (list $header $text) }}
  {{- else }}
    {{- $configEnd = print $configEnd "\n" $text }}
  {{- end }}
{{- end }}
{{- with $values.imagePullSecrets }}
  {{- $account := "serviceAccountName: weft" }}
  {{- $additions = append $additions (list $account (printf "%s\n      imagePullSecrets: %s" $account (toJson .))) }}
{{- end }}

{{- with ($values.bgp).passwordSecret }}
  {{- $token := "- secret: {name: weft-token, items: [{key: token, path: token}], optional: true}" }}
  {{- $password := printf "- secret: {name: %q, items: [{key: password, path: bgp-password}]}" . }}
  {{- $additions = append $additions (list $token (print $token (nindent 14 $password))) }}
{{- end }}

{{- with $values.loadBalancerPool }}
  {{- $additions = append $additions (list "    # Must match the API server's" (printf "    load_balancer_pool = %s\n    # Must match the API server's" (toJson .))) }}
{{- end }}

{{- /* Only a node that allocates LoadBalancer IPs writes the status of Services. */}}
{{- $hasNamedPool := regexMatch "(^| )pools(\\.| |$)" (keys $values.extraConfig | join " ") }}
{{- if not (or $values.loadBalancerPool $hasNamedPool (regexMatch "(?m)^\\s*load_balancer_pool" (get $values.extraConfig "services"))) }}
  {{- $additions = append $additions (list "[nodes/status, services/status]" "[nodes/status]") }}
{{- end }}
{{- if not $values.privileged }}
  {{- $container := first (.Files.Get "unprivileged/patch.yaml" | fromYaml).spec.template.spec.containers }}
  {{- $additions = append $additions (list "[/usr/local/bin/weftd]" (toJson $container.command)) }}
  {{- $additions = append $additions (list "privileged: true" (toJson $container.securityContext)) }}
{{- end }}

{{- /* The checksum annotation rolls the pods when one of their values changes. */}}
{{- $checksum := printf "      annotations: {checksum/values: %q}\n" (omit $values "ingress" | toJson | sha256sum) }}

{{- $replacements := list
  (list "ranges = [\"10.244.0.0/16\"]" (printf "ranges = %s" (toJson $pods)))
  (list "ranges = [\"10.96.0.0/12\"]" (printf "ranges = %s" (toJson $services)))
  (list "api_servers = []" (printf "api_servers = %s" (toJson $values.apiServers)))
  (list "addresses = [\"10.96.0.10\"]" $configEnd)
  (list "clusterIP: 10.96.0.10" (printf "clusterIP: %q" $dns))
  (list (printf "image: localhost/weft:%s" .Chart.AppVersion) (printf "image: %q" $image))
  (list "imagePullPolicy: Never" (printf "imagePullPolicy: %s" $values.image.pullPolicy))
  (list "hostPath: {path: /etc/kubernetes/kubelet.conf}" (printf "hostPath: {path: %s}" $kubeconfig))
  (list "  template:\n    metadata:\n" (print "  template:\n    metadata:\n" $checksum))
}}

{{- /* Two passes, so that one replacement cannot match the result of another. */}}
{{- $replacements = concat $replacements $additions }}
{{- range $index, $pair := $replacements }}
  {{- if not (contains (first $pair) $manifest) }}
    {{- fail (printf "weft.yaml does not contain %q: set values instead of editing it" (first $pair)) }}
  {{- end }}
  {{- $manifest = replace (first $pair) (printf "<<%d>>" $index) $manifest }}
{{- end }}
{{- range $index, $pair := $replacements }}
  {{- $manifest = replace (printf "<<%d>>" $index) (last $pair) $manifest }}
{{- end }}
{{- /* To remove Weft, the DaemonSet of remove.yaml takes the daemons' place. */}}
{{- if $values.remove }}
  {{- $removal := .Files.Get "remove.yaml" | fromYaml }}
  {{- $pod := $removal.spec.template.spec }}
  {{- $_ := set $pod "imagePullSecrets" $values.imagePullSecrets }}
  {{- range concat $pod.initContainers $pod.containers }}
    {{- $_ := set . "image" $image }}
    {{- $_ = set . "imagePullPolicy" $values.image.pullPolicy }}
  {{- end }}
  {{- $others := splitList "\n---\napiVersion: apps/v1\nkind: DaemonSet\n" $manifest | first }}
  {{- $manifest = print $others "\n---\n" (toYaml $removal) }}
{{- end }}
{{ $manifest }}
{{- if $values.admissionPolicy }}
---
{{ .Files.Get "admission.yaml" }}
{{- end }}
