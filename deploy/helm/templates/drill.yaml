{{- if .Values.drill.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: gorilla-drill
  labels: &labels
    app.kubernetes.io/name: gorilla-drill # not that of the nodes: the services would find it
spec:
  schedule: {{ quote .Values.drill.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        metadata:
          labels: *labels
        spec:
          {{- include "gorilla.pod" . | nindent 10 }}
          restartPolicy: Never
          automountServiceAccountToken: false
          containers:
            - name: drill
              {{- include "gorilla.container" . | nindent 14 }}
              # A week, because a cluster stores no snapshot while it is idle.
              args: [snapshots, drill, --scratch, /scratch, --max-age, 7d]
              env:
                {{- include "gorilla.databaseVariable" . | nindent 16 }}
                {{- with dig "cluster" "name" "" .Values.config }}
                - {name: GORILLA_CLUSTER_NAME, value: {{ quote . }}}
                {{- end }}
              resources: {{ toJson .Values.drill.resources }}
              volumeMounts:
                - {name: scratch, mountPath: /scratch}
                {{- include "gorilla.filesMount" . | nindent 16 }}
          volumes:
            - {name: scratch, emptyDir: {}}
            {{- include "gorilla.filesVolume" . | nindent 12 }}
{{- end }}
