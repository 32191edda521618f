# Runs after the pods are replaced, and not in a rollback, so a database outage holds up neither.
apiVersion: batch/v1
kind: Job
metadata:
  name: gorilla-migrate
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
    argocd.argoproj.io/hook: PostSync
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  {{- include "gorilla.hookRetries" . | nindent 2 }}
  activeDeadlineSeconds: {{ max 3600 .Values.stepTimeoutSeconds }}
  template:
    spec:
      {{- include "gorilla.hookPod" . | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: migrate
          {{- include "gorilla.hookContainer" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              [ -z "$GORILLA_DATABASE_URL" ] || exec gorillad migrate
              echo "there is no database, so the cluster stores no snapshots and no history"
          env:
            {{- include "gorilla.databaseVariable" . | nindent 12 }}
          volumeMounts:
            {{- include "gorilla.filesMount" . | nindent 12 }}
      volumes:
        {{- include "gorilla.filesVolume" . | nindent 8 }}
