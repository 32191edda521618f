"""A Kubernetes whose pods are real processes, in namespaces that have no route out.

etcd, the API server, the controllers, the scheduler and CoreDNS are real. The kubelets, the volume
provisioner and kube-proxy are imitated, and every image is this tree's environment.
"""
