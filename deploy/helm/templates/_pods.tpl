{{/* The fields that all pods share. */}}
{{- define "gorilla.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with pick .Values.scheduling "nodeSelector" "tolerations" "priorityClassName" }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "gorilla.container" -}}
image: {{ required "name the image that you have built: --set image=REGISTRY/gorilla:TAG" .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{- define "gorilla.databaseVariable" -}}
- name: GORILLA_DATABASE_URL
  valueFrom:
    secretKeyRef:
      name: {{ .Values.database.secret | default .Values.clusterSecret | quote }}
      key: {{ .Values.database.key | quote }}
      optional: {{ not .Values.database.secret }}
{{- end }}

{{- define "gorilla.filesMount" -}}
{{- if .Values.filesConfigMap -}}
- {name: files, mountPath: /run/gorilla/files, readOnly: true}
{{- end }}
{{- end }}

{{- define "gorilla.filesVolume" -}}
{{- with .Values.filesConfigMap -}}
- {name: files, configMap: {name: {{ quote . }}}}
{{- end }}
{{- end }}

{{/*
cluster.toml is an annotation of the pod. A ConfigMap would change under the pods that an update has
not reached, and a bad setting would then take each of them down at its next restart.
*/}}
{{- define "gorilla.configAnnotation" -}}
gorilla/cluster.toml: |
  {{- include "gorilla.config" . | nindent 2 }}
{{- end }}

{{- define "gorilla.configMounts" -}}
- {name: config, mountPath: /run/gorilla/config, readOnly: true}
- {name: secret, mountPath: /run/secrets/cluster, readOnly: true}
{{- if .Values.tlsSecret }}
- {name: tls, mountPath: /run/secrets/tls, readOnly: true}
{{- end }}
{{ include "gorilla.filesMount" . }}
{{- end }}

{{/* Takes Values, and isOptional: whether the pod starts even if a Secret is missing. */}}
{{- define "gorilla.configVolumes" -}}
- name: config
  downwardAPI:
    items:
      - path: cluster.toml
        fieldRef:
          fieldPath: metadata.annotations['gorilla/cluster.toml']
{{- range $volume, $secret := dict "secret" .Values.clusterSecret "tls" .Values.tlsSecret }}
{{- if $secret }}
- name: {{ $volume }}
  secret:
    secretName: {{ quote $secret }}
    defaultMode: 0440
    optional: {{ $.isOptional }}
{{- end }}
{{- end }}
{{ include "gorilla.filesVolume" . }}
{{- end }}
