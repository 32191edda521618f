# docs/operations/kubernetes.md explains these values.

# The image that you have built and pushed, with its tag or digest.
image: ""
imagePullSecrets: []

# 1 for a trial, or 3, 5 or 7. Each node needs a machine of its own.
replicas: 3

# Existing Secrets; secrets.sh creates both.
clusterSecret: gorilla # with the key cluster-secret
tlsSecret: gorilla-tls # with tls.crt, tls.key and ca.crt; "" turns TLS off

# The sections of cluster.toml (docs/reference/configuration.md).
config:
  access:
    mode: enforce
  log:
    format: json

# An existing ConfigMap with files that settings name. They appear in /run/gorilla/files.
filesConfigMap: ""

# The Secret and key with the database's URL. By default, clusterSecret may have that key.
database:
  secret: ""
  key: database-url

# Kubernetes refuses to change these after the installation.
storage:
  size: 10Gi
  className: ""

# No limit on the processor: a node that is paused loses its leadership.
resources:
  requests:
    cpu: 500m
    memory: 512Mi
  limits:
    memory: 2Gi

# nodeSelector, tolerations and priorityClassName for all pods. affinity and
# topologySpreadConstraints replace the rules that spread the nodes over machines and zones.
scheduling: {}

# A ServiceMonitor for the Prometheus Operator, with the labels that your Prometheus selects.
monitoring:
  enabled: false
  labels: {}

# Proves that the database's newest snapshot can be restored.
drill:
  enabled: false
  schedule: "0 5 1 * *"
  # Enough for 300,000 locks; a million take 4.5 GB.
  resources:
    requests:
      cpu: 500m
      memory: 512Mi
    limits:
      memory: 2Gi

# How long an update waits for each pod before it fails.
stepTimeoutSeconds: 600
