# Envoy Gateway for deploy/kubernetes/ and a Gateway `locks` in the same namespace.
# It fits the schemas, but was never run. envoy.yaml explains the timeouts and limits.
#
# - By default, Envoy Gateway redirects a path with %2F, which fails every lock with a slash in its
#   name. The rule for that applies to the whole Gateway, so give Gorilla its own if other routes
#   restrict access by path.
# - A retry policy includes 503 unless it names its triggers, and would then repeat writes.
# - The readiness probe replaces health checks, and a route's idle timeout follows its request timeout.
# - This route also exposes /metrics.

apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: gorilla}
spec:
  parentRefs: [{name: locks}]
  rules:
    - matches: [{path: {type: Exact, value: /api/v1/events}}]
      backendRefs: [{name: gorilla, port: 4000}]
      timeouts: {request: 0s}
    - backendRefs: [{name: gorilla, port: 4000}]
      timeouts: {request: 315s}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: ClientTrafficPolicy
metadata: {name: gorilla}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: locks}]
  path: {escapedSlashesAction: KeepUnchanged}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: BackendTrafficPolicy
metadata: {name: gorilla}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: HTTPRoute, name: gorilla}]
  timeout: {tcp: {connectTimeout: 500ms}, http: {connectionIdleTimeout: 60s}}
  retry: {numRetries: 2, retryOn: {triggers: [connect-failure]}}
  circuitBreaker:
    maxConnections: 65536
    maxParallelRequests: 65536
    maxPendingRequests: 65536
    maxParallelRetries: 65536
