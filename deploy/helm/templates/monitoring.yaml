{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: gorilla
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: gorilla
      app.kubernetes.io/component: nodes
  endpoints:
    - port: http
      {{- with .Values.tlsSecret }}
      scheme: https
      tlsConfig:
        # Prometheus connects to the pods' addresses, which are not in the certificate.
        serverName: gorilla.{{ $.Release.Namespace }}.svc
        ca:
          secret: {name: {{ quote . }}, key: ca.crt}
      {{- end }}
      relabelings: # otherwise the clusters of all namespaces are one job
        - sourceLabels: [__meta_kubernetes_namespace]
          targetLabel: job
          replacement: gorilla-$1
{{- end }}
