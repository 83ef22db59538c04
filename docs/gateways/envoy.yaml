# Envoy as a regional load balancer for oncegate. See ../guides/load-balancers.md.

static_resources:
  listeners:
    - name: api
      address:
        socket_address: { address: 0.0.0.0, port_value: 8000 }
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: api
                # This is the first proxy, so it replaces what the client claims. That includes
                # x-envoy-retry-on, with which a client could have any request resent.
                use_remote_address: true
                skip_xff_append: true
                max_request_headers_kb: 80
                common_http_protocol_options: { headers_with_underscores_action: DROP_HEADER }
                stream_idle_timeout: 3600s
                request_headers_timeout: 10s
                upgrade_configs: [{ upgrade_type: websocket }]
                # Only a trusted proxy may set these. They are removed before any filter runs.
                early_header_mutation_extensions:
                  - name: envoy.http.early_header_mutation.header_mutation
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.http.early_header_mutation.header_mutation.v3.HeaderMutation
                      mutations: [remove: x-tenant, remove: x-gateway-secret, remove: x-user]
                http_filters:
                  # A global load balancer probes the region here. Envoy answers from its own health checks.
                  - name: envoy.filters.http.health_check
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.health_check.v3.HealthCheck
                      pass_through_mode: false
                      cluster_min_healthy_percentages: { region: { value: 1 } }
                      headers:
                        - { name: ":method", string_match: { safe_regex: { regex: GET|HEAD } } }
                        - name: ":path"
                          string_match: { safe_regex: { regex: '/\.well-known/oncegate/readyz/traffic(\?.*)?' } }
                  # Put your rules here, before the router. A rule on one route would not apply to the others.
                  - name: envoy.filters.http.router
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
                route_config:
                  request_headers_to_remove: [forwarded, x-forwarded-host]
                  request_headers_to_add:
                    - header: { key: x-forwarded-for, value: "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%" }
                      append_action: OVERWRITE_IF_EXISTS_OR_ADD
                  virtual_hosts:
                    - name: api
                      domains: ["*"]
                      # A request can be retried only if its body fits.
                      request_body_buffer_limit: 17825792
                      routes:
                        # Resent if a gateway is lost. List only routes that oncegate protects.
                        - name: protected
                          match:
                            safe_regex: { regex: /payments }
                            headers:
                              - { name: idempotency-key, present_match: true }
                              - { name: ":method", string_match: { exact: POST } }
                          route:
                            cluster: oncegate
                            # The default of 15 s would also end streams.
                            timeout: 0s
                            idle_timeout: 40s
                            retry_policy:
                              retry_on: connect-failure,reset
                              num_retries: 3
                              retry_host_predicate: &other_gateway
                                - name: envoy.retry_host_predicates.previous_hosts
                                  typed_config:
                                    "@type": type.googleapis.com/envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate
                              host_selection_retry_max_attempts: 3
                              # Leave the region after two attempts, without waiting for health checks.
                              retry_priority: &other_region
                                name: envoy.retry_priorities.previous_priorities
                                typed_config:
                                  "@type": type.googleapis.com/envoy.extensions.retry.priority.previous_priorities.v3.PreviousPrioritiesConfig
                                  update_frequency: 2
                        # oncegate answers these within answer_within, so a silent gateway is frozen.
                        - name: keyed
                          match:
                            prefix: /
                            headers:
                              - { name: idempotency-key, present_match: true }
                              - { name: ":method", string_match: { safe_regex: { regex: POST|PATCH } } }
                          route:
                            cluster: oncegate
                            timeout: 0s
                            idle_timeout: 40s
                            # Sent to another gateway only if no connection was established.
                            retry_policy: &reconnect
                              retry_on: connect-failure
                              num_retries: 3
                              retry_host_predicate: *other_gateway
                              host_selection_retry_max_attempts: 3
                              retry_priority: *other_region
                        - name: reads
                          match:
                            prefix: /
                            headers:
                              - { name: ":method", string_match: { safe_regex: { regex: GET|HEAD|OPTIONS } } }
                          route:
                            cluster: ready_or_alive
                            timeout: 0s
                            retry_policy:
                              retry_on: connect-failure
                              num_retries: 5
                              # The attempts span a health check, so the last can reach another region.
                              retry_back_off: { base_interval: 0.25s }
                              retry_host_predicate: *other_gateway
                              host_selection_retry_max_attempts: 3
                        - name: other
                          match: { prefix: / }
                          route:
                            cluster: oncegate
                            timeout: 0s
                            retry_policy: *reconnect

  clusters:
    - name: oncegate
      connect_timeout: 1s
      transport_socket: &tls  # TLS
        name: envoy.transport_sockets.tls  # TLS
        typed_config:  # TLS
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext  # TLS
          common_tls_context: { validation_context: { trusted_ca: { filename: /etc/ssl/oncegate-ca.pem } } }  # TLS
      # By default, the result of a health check can wait for another second.
      common_lb_config: &at_once { update_merge_window: 0s }
      # By default, only three requests may be retried at a time.
      circuit_breakers: &retries
        thresholds: [{ max_retries: 1024 }]
      typed_extension_protocol_options: &http
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
          common_http_protocol_options:
            idle_timeout: 60s
            max_response_headers_kb: 80
            max_headers_count: 1100
          explicit_http_config: { http_protocol_options: {} }
      health_checks: &ready
        - http_health_check: { path: "/readyz/traffic?upstream" }
          interval: 0.5s
          no_traffic_interval: 0.5s
          timeout: 2s
          unhealthy_threshold: 2
          healthy_threshold: 2
      load_assignment: &gateways
        cluster_name: oncegate
        # Prefer this region; fail over when no local gateway is ready. Health checks use the API port.
        policy: { overprovisioning_factor: 10000 }
        endpoints:
          - &here
            priority: 0
            lb_endpoints:
              - endpoint:
                  address: { socket_address: { address: 10.0.1.11, port_value: 8080 } }
                  health_check_config: { port_value: 7201 }
              - endpoint:
                  address: { socket_address: { address: 10.0.1.12, port_value: 8080 } }
                  health_check_config: { port_value: 7201 }
          - priority: 1
            lb_endpoints:
              - endpoint:
                  address: { socket_address: { address: 10.0.2.11, port_value: 8080 } }
                  health_check_config: { port_value: 7201 }
    # This region's gateways, for the probe. A backup would answer for another region.
    - name: region
      connect_timeout: 1s
      transport_socket: *tls  # TLS
      common_lb_config: *at_once
      health_checks: *ready
      load_assignment: { cluster_name: region, endpoints: [*here] }
    # While no gateway is ready, those that are alive still serve reads.
    - name: ready_or_alive
      lb_policy: CLUSTER_PROVIDED
      circuit_breakers: *retries
      cluster_type:
        name: envoy.clusters.aggregate
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.clusters.aggregate.v3.ClusterConfig
          clusters: [oncegate, alive]
    - name: alive
      connect_timeout: 1s
      transport_socket: *tls  # TLS
      typed_extension_protocol_options: *http
      health_checks:
        - http_health_check: { path: /healthz }
          interval: 0.5s
          no_traffic_interval: 0.5s
          timeout: 2s
          unhealthy_threshold: 2
          healthy_threshold: 2
      load_assignment: *gateways
