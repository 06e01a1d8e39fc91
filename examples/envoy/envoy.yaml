# Envoy as a proxy to every service, for HTTP/1.1, WebSockets and gRPC. It needs discoagent-xds.
#
#   envoy -c examples/envoy/envoy.yaml
#   curl -H 'Host: web' 127.0.0.1:10000
#
# The Host header, or gRPC's authority, is the exact name of the service, without a port.
# Whoever can connect to the listener can call every service, so it is on loopback.

node: { id: envoy, cluster: envoy }  # Envoy requires both, and any values will do

dynamic_resources:
  cds_config: { ads: {} }  # a cluster for each service
  ads_config:
    api_type: GRPC
    grpc_services:
      - envoy_grpc:
          cluster_name: discoagent-xds
          # By default, Envoy waits for up to 30 s before it reconnects to a restarted door.
          retry_policy:
            retry_back_off: { base_interval: 0.5s, max_interval: 2s }

static_resources:
  listeners:
    - name: services
      address:
        socket_address: { address: 127.0.0.1, port_value: 10000 }
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: services
                upgrade_configs: [{ upgrade_type: websocket }]
                route_config:
                  validate_clusters: false  # so that a route of yours may say `cluster: web`
                  virtual_hosts:
                    - name: door  # it has no route, so that callers cannot reach the door
                      domains: [discoagent-xds]
                    - name: services
                      domains: ["*"]
                      retry_policy:  # a request to a dead host goes to another one
                        retry_on: connect-failure
                        num_retries: 3
                        host_selection_retry_max_attempts: 20
                        retry_host_predicate:
                          - name: envoy.retry_host_predicates.previous_hosts
                            typed_config:
                              "@type": type.googleapis.com/envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate
                      routes:
                        # The defaults end a call after 15 s, and an idle stream after 5 minutes.
                        - match: { prefix: /, grpc: {} }
                          route: { cluster_header: ":authority", timeout: 0s, idle_timeout: 0s }
                        - match: { prefix: /, headers: [{ name: upgrade, present_match: true }] }
                          route: { cluster_header: ":authority", idle_timeout: 0s }
                        - match: { prefix: / }
                          route: { cluster_header: ":authority" }
                http_filters:
                  - name: envoy.filters.http.router
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router

  clusters:
    - name: discoagent-xds
      type: STATIC
      load_assignment:
        cluster_name: discoagent-xds
        endpoints:
          - lb_endpoints:
              - endpoint:
                  address:
                    socket_address: { address: 127.0.0.1, port_value: 8502 }
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
          explicit_http_config: { http2_protocol_options: {} }

    # For a tag or for TLS, add a cluster of your own. This one has the instances of web with the tag v2.
    # - name: web-v2
    #   type: EDS
    #   eds_cluster_config: { service_name: v2.web, eds_config: { ads: {} } }
    #   circuit_breakers:  # the defaults are 1,024, and 3 retries at a time
    #     thresholds: [{ max_connections: 1000000, max_pending_requests: 1000000, max_requests: 1000000, max_retries: 1000000 }]
    #   typed_extension_protocol_options:  # the default is HTTP/1.1, which cannot carry gRPC
    #     envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
    #       "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
    #       use_downstream_protocol_config: { http_protocol_options: {}, http2_protocol_options: {} }
