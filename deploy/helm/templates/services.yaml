# For clients: the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: gorilla
  labels: &labels
    app.kubernetes.io/name: gorilla
spec:
  ipFamilyPolicy: PreferDualStack # an address of each family that the cluster has
  selector: *labels
  ports:
    - name: http
      port: 4000
      targetPort: http
      {{- include "gorilla.appProtocol" . | nindent 6 }}
---
# Gives each node a name, such as gorilla-0.gorilla-nodes. Nodes need it before they are ready, and
# Prometheus finds them all by it.
apiVersion: v1
kind: Service
metadata:
  name: gorilla-nodes
  labels:
    app.kubernetes.io/name: gorilla
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: gorilla
  ports:
    - name: http
      port: 4000
      targetPort: http
      {{- include "gorilla.appProtocol" . | nindent 6 }}
    - name: peer
      port: 4100
      targetPort: peer
