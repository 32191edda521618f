# Three nodes in Kubernetes 1.30 or later; docs/operations/kubernetes.md explains them:
#
#     kubectl apply -n locks -k deploy/kubernetes
#     deploy/kubernetes/update.sh -n locks
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - statefulset.yaml
  - protection.yaml
  # With a database: proves every month that its newest snapshot can be restored.
  # - drill.yaml
images:
  # The image that you have built and pushed (docs/operations/containers.md).
  - name: gorilla
    newName: registry.example/gorilla
    newTag: 0.8.0
