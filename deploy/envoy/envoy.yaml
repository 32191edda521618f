# Envoy in front of the nodes of `make run` (docs/operations/load-balancer.md).
# It has run under Envoy 1.40. It changes these defaults:
#
# - A route's timeout is 15 s for the whole response, which fails longer waits with an unknown
#   outcome and cuts event streams.
# - stream_idle_timeout is 5 min, which races the longest wait (300 s of silence).
# - Idle connections to a node stay open for an hour, so a request races the node's close.
# - Circuit breakers allow 1,024 connections and requests, and 3 retries, for all nodes together.
#   Waiters would use them up, and holders be refused. The nodes limit the waiters.
# - Nothing is retried. Retry only connect-failure: 5xx, gateway-error and reset repeat writes.
# - Until a cluster has had traffic, health checks run every 60 s (no_traffic_interval).
#
# Keep the panic threshold at 50 %: without a majority of ready nodes, Envoy then uses all nodes.
# The default access log has the paths, which contain lock tokens.

static_resources:
  listeners:
    - address: {socket_address: {address: 127.0.0.1, port_value: 4080}}
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: gorilla
                stream_idle_timeout: 315s
                path_with_escaped_slashes_action: KEEP_UNCHANGED
                http_filters:
                  - name: envoy.filters.http.router
                    typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}
                route_config:
                  virtual_hosts:
                    - name: gorilla
                      domains: ["*"]
                      retry_policy: {retry_on: connect-failure, num_retries: 2}
                      routes:
                        - {match: {path: /metrics}, direct_response: {status: 404}}
                        - {match: {path: /api/v1/events}, route: {cluster: gorilla, timeout: 0s}}
                        - {match: {prefix: /}, route: {cluster: gorilla, timeout: 315s}}
  clusters:
    - name: gorilla
      connect_timeout: 0.5s
      circuit_breakers:
        thresholds:
          - {max_connections: 65536, max_requests: 65536, max_pending_requests: 65536, max_retries: 65536}
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
          common_http_protocol_options: {idle_timeout: 60s}
          explicit_http_config: {http_protocol_options: {}}
      health_checks:
        - http_health_check: {path: /_ready}
          interval: 0.25s
          no_traffic_interval: 0.25s
          timeout: 0.25s
          unhealthy_threshold: 2
          healthy_threshold: 1
      load_assignment:
        cluster_name: gorilla
        endpoints:
          - lb_endpoints:
              - endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: 4000}}}
              - endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: 4001}}}
              - endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: 4002}}}
