{{- /* A budget would forbid the eviction of a single node that is broken. */}}
{{- if gt (int .Values.replicas) 1 }}
# Kubernetes evicts only one node at a time, and only if the others are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: gorilla
  labels: &labels
    app.kubernetes.io/name: gorilla
spec:
  maxUnavailable: 1
  selector:
    matchLabels: *labels
{{- end }}
---
# Everybody in the cluster may use the API; only the nodes reach each other's peer port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: gorilla
  labels: &labels
    app.kubernetes.io/name: gorilla
spec:
  podSelector:
    matchLabels: *labels
  policyTypes: [Ingress]
  # Without the default protocol, this list would conflict with that of an adopted installation.
  ingress:
    - ports:
        - port: http
          protocol: TCP
    - from:
        - podSelector:
            matchLabels: *labels
      ports:
        - port: peer
          protocol: TCP
