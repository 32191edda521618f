# Proves every month that the newest snapshot can be restored, and fails if not. It needs the database,
# but not the cluster, which it leaves alone; docs/operations/backup-and-restore.md explains it.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: gorilla-drill
  labels: &labels
    app.kubernetes.io/name: gorilla-drill # not that of the nodes: the services would find it
spec:
  schedule: "0 5 1 * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        metadata:
          labels: *labels
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: drill
              image: gorilla
              # A week, because a cluster stores no snapshot while it is idle.
              args: [snapshots, drill, --scratch, /scratch, --max-age, 7d]
              env:
                - name: GORILLA_DATABASE_URL
                  valueFrom:
                    secretKeyRef:
                      name: gorilla
                      key: database-url
              # Enough for 300,000 locks; a million take 4.5 GB.
              resources:
                requests:
                  cpu: 500m
                  memory: 512Mi
                limits:
                  memory: 2Gi
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - name: scratch
                  mountPath: /scratch
          volumes:
            - name: scratch
              emptyDir: {}
