# The filters that rules.rs adds to `http_filters`, indented as they are there.
                  - name: envoy.filters.http.local_ratelimit
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit
                      stat_prefix: clients
                      filter_enabled: { default_value: { numerator: 100 } }
                      filter_enforced: { default_value: { numerator: 100 } }
                      token_bucket: { max_tokens: 100000, fill_interval: 3600s }
                      rate_limits:
                        - actions: [request_headers: { header_name: x-client, descriptor_key: client }]
                      descriptors:
                        - entries: [key: client]
                          token_bucket: { max_tokens: 2, fill_interval: 3600s }
                  - name: envoy.filters.http.ext_authz
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz
                      allowed_headers: { patterns: [exact: cookie] }
                      http_service:
                        server_uri: { uri: "http://auth", cluster: auth, timeout: 30s }
                        path_prefix: /auth
                        authorization_response:
                          allowed_upstream_headers: { patterns: [exact: x-user] }
