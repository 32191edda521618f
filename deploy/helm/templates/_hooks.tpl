{{/* A hook is repeated only if its pod was evicted or its machine died. */}}
{{- define "gorilla.hookRetries" -}}
backoffLimit: 0
podFailurePolicy:
  rules:
    - action: Ignore
      onPodConditions: [{type: DisruptionTarget, status: "True"}]
{{- end }}

{{- define "gorilla.hookPod" -}}
{{ include "gorilla.pod" . }}
restartPolicy: Never
terminationGracePeriodSeconds: 1
{{- end }}

{{- define "gorilla.hookContainer" -}}
{{ include "gorilla.container" . }}
resources:
  requests: {cpu: 50m, memory: 128Mi}
  limits: {memory: 512Mi}
{{- end }}

{{/* An account that may read the nodes' state. Takes its metadata, and the pods that it may evict. */}}
{{- define "gorilla.hookAccount" -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{ toJson .metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ toJson .metadata }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [gorilla], verbs: [get]}
  {{- with .evictable }}
  - {apiGroups: [""], resources: [pods/eviction], resourceNames: {{ toJson . }}, verbs: [create]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ toJson .metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .metadata.name }}}
subjects: [{kind: ServiceAccount, name: {{ .metadata.name }}}]
{{- end }}
