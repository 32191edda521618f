apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: gorilla
  labels: &labels
    app.kubernetes.io/name: gorilla
spec:
  replicas: {{ .Values.replicas }}
  serviceName: gorilla-nodes
  # The first start needs all nodes.
  podManagementPolicy: Parallel
  # The hook gorilla-update replaces the pods. A rolling update of Kubernetes would delete a pod
  # while another one is down, and so take the majority away.
  updateStrategy:
    type: OnDelete
  # An update does not go on to the next node if this one fails shortly after it was ready.
  minReadySeconds: 10
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
      annotations:
        {{- include "gorilla.configAnnotation" . | nindent 8 }}
    spec:
      {{- include "gorilla.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- if hasKey .Values.scheduling "affinity" }}
      affinity: {{ toJson .Values.scheduling.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: *labels
      {{- end }}
      {{- if hasKey .Values.scheduling "topologySpreadConstraints" }}
      topologySpreadConstraints: {{ toJson .Values.scheduling.topologySpreadConstraints }}
      {{- else }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: *labels
      {{- end }}
      # More than preStop and twice node.stop_deadline_s.
      terminationGracePeriodSeconds: {{ dig "node" "stop_deadline_s" 10 .Values.config | mul 2 | add 20 }}
      containers:
        - name: gorilla
          {{- include "gorilla.container" . | nindent 10 }}
          args: [run]
          env:
            - name: GORILLA_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - {name: GORILLA_CONFIG, value: /run/gorilla/config/cluster.toml}
            {{- include "gorilla.databaseVariable" . | nindent 12 }}
            {{- if .Values.tlsSecret }}
            # For gorilla under kubectl exec.
            - {name: GORILLA_ENDPOINTS, value: "https://$(GORILLA_NODE):4000"}
            - {name: GORILLA_CA_FILE, value: /run/secrets/tls/ca.crt}
            {{- end }}
          ports:
            - name: http
              containerPort: 4000
            - name: peer
              containerPort: 4100
          # A node without a majority lives but is not ready: a restart would not help it.
          livenessProbe:
            httpGet:
              path: /_health
              port: http
              {{- if .Values.tlsSecret }}
              scheme: HTTPS
              {{- end }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /_ready
              port: http
              {{- if .Values.tlsSecret }}
              scheme: HTTPS
              {{- end }}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # A stopping pod serves until clients have learnt that it left the service.
            preStop:
              sleep:
                seconds: 5
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/gorilla}
            {{- include "gorilla.configMounts" . | nindent 12 }}
      volumes:
        {{- include "gorilla.configVolumes" (dict "Values" .Values "isOptional" false) | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
