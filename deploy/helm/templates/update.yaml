{{- /* Replaces the outdated pods one at a time, and succeeds once all run the new revision. */}}
{{- $pods := list }}
{{- range until (int .Values.replicas) }}
  {{- $pods = append $pods (printf "gorilla-%d" .) }}
{{- end }}
{{- include "gorilla.hookAccount" (dict "metadata" (dict "name" "gorilla-update") "evictable" $pods) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: gorilla-update
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    # PostSync would wait for healthy pods, and so never replace a broken one.
    argocd.argoproj.io/hook: Sync
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- include "gorilla.hookRetries" . | nindent 2 }}
  activeDeadlineSeconds: {{ mul (add .Values.replicas 2) .Values.stepTimeoutSeconds }}
  template:
    spec:
      {{- include "gorilla.hookPod" . | nindent 6 }}
      serviceAccountName: gorilla-update
      containers:
        - name: update
          {{- include "gorilla.hookContainer" . | nindent 10 }}
          command: [python, -c, {{ .Files.Get "hook.py" | quote }}]
          args: [update, {{ quote .Values.stepTimeoutSeconds }}]
