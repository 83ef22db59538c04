# The routes for traefik.yaml.

http:
  routers:
    # A global load balancer probes the region here. A backup would answer for another region.
    probe:
      rule: (Method(`GET`) || Method(`HEAD`)) && Path(`/.well-known/oncegate/readyz/traffic`)
      priority: 1000000
      middlewares: [probe]
      service: here

    # Put your rules in the middlewares of this router, which every other request passes.
    # A rule on one of its children would not apply to the others.
    api:
      rule: PathPrefix(`/`)
      middlewares: [untrusted]

    # Resent if a gateway is lost. List only routes that oncegate protects.
    protected:
      parentRefs: &parents [api]
      rule: Method(`POST`) && Path(`/payments`) && HeaderRegexp(`Idempotency-Key`, `.`)
      priority: 4
      middlewares: [resend]
      service: keyed

    # The rest go to another gateway only if no connection was established.
    # Traefik would resend a request that has a key and no body if a reused connection closed.
    bodyless:
      parentRefs: *parents
      rule: >-
        (HeaderRegexp(`Idempotency-Key`, `.*`) || HeaderRegexp(`X-Idempotency-Key`, `.*`))
        && !HeaderRegexp(`Content-Length`, `^[1-9]`)
      priority: 3
      middlewares: [reconnect]
      service: no-reuse
    keyed:
      parentRefs: *parents
      rule: (Method(`POST`) || Method(`PATCH`)) && HeaderRegexp(`Idempotency-Key`, `.`)
      priority: 2
      middlewares: [reconnect]
      service: keyed
    other:
      parentRefs: *parents
      rule: PathPrefix(`/`)
      priority: 1
      middlewares: [reconnect]
      service: oncegate

  middlewares:
    # The probe meets none of your rules, so the gateway must see exactly the path that it answers.
    probe:
      replacePath: { path: /.well-known/oncegate/readyz/traffic }
    # Only a trusted proxy may set these.
    untrusted:
      headers:
        customRequestHeaders: { X-Tenant: "", X-Gateway-Secret: "", X-User: "", Forwarded: "" }
    # The attempts span more than one health check, so the last can reach another region.
    resend:
      retry:
        attempts: 5
        initialInterval: 500ms
        status: ["502"]
        retryNonIdempotentMethod: true
        maxRequestBodyBytes: 16777216
    reconnect:
      retry: { attempts: 5, initialInterval: 500ms }

  services:
    # While no gateway is ready, those that are alive still serve reads.
    oncegate:
      failover: { service: ready, fallback: alive }
    # Prefer this region; fail over when no local gateway is ready.
    ready:
      failover: { service: here, fallback: there, healthCheck: {} }
    here:
      loadBalancer: &here
        servers:
          - url: https://10.0.1.11:8080
          - url: https://10.0.1.12:8080
        serversTransport: oncegate
        # Health checks use the API port.
        healthCheck: &ready
          { path: "/readyz/traffic?upstream", port: 7201, interval: 500ms, timeout: 2s }
    there:
      loadBalancer: &there
        servers:
          - url: https://10.0.2.11:8080
        serversTransport: oncegate
        healthCheck: *ready
    alive:
      loadBalancer: &alive
        servers:
          - url: https://10.0.1.11:8080
          - url: https://10.0.1.12:8080
          - url: https://10.0.2.11:8080
        serversTransport: oncegate
        healthCheck: { path: /healthz, port: 7201, interval: 500ms, timeout: 2s }

    # The same services with the other two transports.
    keyed:
      failover: { service: keyed-ready, fallback: keyed-alive }
    keyed-ready:
      failover: { service: keyed-here, fallback: keyed-there, healthCheck: {} }
    keyed-here:
      loadBalancer: { <<: *here, serversTransport: keyed }
    keyed-there:
      loadBalancer: { <<: *there, serversTransport: keyed }
    keyed-alive:
      loadBalancer: { <<: *alive, serversTransport: keyed }

    no-reuse:
      failover: { service: no-reuse-ready, fallback: no-reuse-alive }
    no-reuse-ready:
      failover: { service: no-reuse-here, fallback: no-reuse-there, healthCheck: {} }
    no-reuse-here:
      loadBalancer: { <<: *here, serversTransport: no-reuse }
    no-reuse-there:
      loadBalancer: { <<: *there, serversTransport: no-reuse }
    no-reuse-alive:
      loadBalancer: { <<: *alive, serversTransport: no-reuse }

  serversTransports:
    oncegate: &transport
      rootCAs: [/etc/ssl/oncegate-ca.pem]  # TLS
      disableHTTP2: true
      # Longer than the gateway's upstream_response_timeout, so that clients get its answer.
      forwardingTimeouts: { dialTimeout: 1s, responseHeaderTimeout: 6m, idleConnTimeout: 60s }
    keyed:
      <<: *transport
      # oncegate answers these within answer_within, so a silent gateway is frozen.
      forwardingTimeouts: { dialTimeout: 1s, responseHeaderTimeout: 40s, idleConnTimeout: 60s }
    no-reuse:
      <<: *transport
      maxIdleConnsPerHost: -1
