{{- /* Refuses a bad configuration, or too few replicas, before anything is changed. */}}
{{- $events := "pre-install,pre-upgrade,pre-rollback" }}
{{- $annotations := dict
  "helm.sh/hook" $events
  "helm.sh/hook-weight" "-1"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded"
  "argocd.argoproj.io/hook" "PreSync" }}
{{- include "gorilla.hookAccount" (dict "metadata" (dict "name" "gorilla-check" "annotations" $annotations)) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: gorilla-check
  annotations:
    helm.sh/hook: {{ $events }}
    argocd.argoproj.io/hook: PreSync
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  {{- include "gorilla.hookRetries" . | nindent 2 }}
  activeDeadlineSeconds: {{ max 600 .Values.stepTimeoutSeconds }}
  template:
    metadata:
      annotations:
        {{- include "gorilla.configAnnotation" . | nindent 8 }}
    spec:
      {{- include "gorilla.hookPod" . | nindent 6 }}
      serviceAccountName: gorilla-check
      containers:
        - name: check
          {{- include "gorilla.hookContainer" . | nindent 10 }}
          command: [python, -c, {{ .Files.Get "hook.py" | quote }}]
          args: [check, {{ quote .Values.replicas }}, {{ dig "cluster" "name" "gorilla" .Values.config | quote }}]
          env:
            - {name: GORILLA_CONFIG, value: /run/gorilla/config/cluster.toml}
            {{- include "gorilla.databaseVariable" . | nindent 12 }}
          volumeMounts:
            {{- include "gorilla.configMounts" . | nindent 12 }}
      volumes:
        {{- include "gorilla.configVolumes" (dict "Values" .Values "isOptional" true) | nindent 8 }}
