{{/* The nodes' cluster.toml. */}}
{{- define "gorilla.config" -}}
{{- $remedies := dict
  "cluster.secret" "put it into the Secret that clusterSecret names"
  "cluster.secret_previous" "put it into the Secret that clusterSecret names, and set secret_previous_file"
  "database.url" "put it into a Secret, and set database.secret"
  "node.data_dir" "the data is on each pod's volume"
  "tls.cert_file" "set tlsSecret"
  "tls.key_file" "set tlsSecret" }}
{{- range $setting, $remedy := $remedies }}
  {{- $path := splitList "." $setting }}
  {{- if dig (first $path) (last $path) "" $.Values.config }}
    {{- fail (printf "config.%s can't be set: %s" $setting $remedy) }}
  {{- end }}
{{- end }}
{{- $config := dict "cluster" (dict "secret_file" "/run/secrets/cluster/cluster-secret") }}
{{- if .Values.tlsSecret }}
  {{- $_ := set $config "tls" (dict
    "cert_file" "/run/secrets/tls/tls.crt"
    "key_file" "/run/secrets/tls/tls.key"
    "peer_ca_file" "/run/secrets/tls/ca.crt"
    "required" true) }}
{{- end }}
{{- $config = mergeOverwrite $config (deepCopy .Values.config) }}
{{- include "gorilla.restoreIntegers" $config }}
{{- toToml $config }}
{{- /* A starting node can't resolve its own name yet, so it listens on all addresses. */}}
{{- range until (int .Values.replicas) }}
[[member]]
  name = "gorilla-{{ . }}"
  http = "gorilla-{{ . }}.gorilla-nodes.{{ $.Release.Namespace }}.svc:4000"
  peer = "gorilla-{{ . }}.gorilla-nodes.{{ $.Release.Namespace }}.svc:4100"
  bind_http = "*:4000"
  bind_peer = "*:4100"
{{- end }}
{{- end }}

{{/* Helm reads each number of a file or an earlier revision as a float, such as 5e+06. */}}
{{- define "gorilla.restoreIntegers" -}}
{{- range $key, $value := . }}
  {{- if or (kindIs "map" $value) (kindIs "slice" $value) }}
    {{- include "gorilla.restoreIntegers" $value }}
  {{- else if and (kindIs "map" $) (kindIs "float64" $value) (eq (floor $value) $value) }}
    {{- $_ := set $ $key (int64 $value) }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "gorilla.scheme" -}}
{{ if .Values.tlsSecret }}https{{ else }}http{{ end }}
{{- end }}

{{/* A mesh takes a port named http for plain text. Unless TLS is required, the port serves both. */}}
{{- define "gorilla.appProtocol" -}}
{{- if .Values.tlsSecret -}}
appProtocol: {{ if dig "tls" "required" true .Values.config }}https{{ else }}tcp{{ end }}
{{- end }}
{{- end }}
