# The routes for traefik.yaml.

http:
  routers:
    # Put your rules in the middlewares of these routers, which every request passes.
    # A rule on one of their children would not apply to the others.
    # Map callers to tenants. In production, use one router with a forwardAuth middleware.
    tenant-a:
      rule: Header(`Authorization`, `Bearer key-of-a`)
      middlewares: [tenant-a, trusted]
    tenant-b:
      rule: Header(`Authorization`, `Bearer key-of-b`)
      middlewares: [tenant-b, trusted]
    unknown:
      rule: PathPrefix(`/`)
      priority: 1
      middlewares: [reject]
      service: noop@internal

    # Resent if a gateway is lost. List only routes that oncegate protects.
    protected:
      parentRefs: [tenant-a, tenant-b]
      rule: Method(`POST`) && Path(`/orders`) && HeaderRegexp(`Idempotency-Key`, `.`)
      priority: 4
      middlewares: [resend]
      service: keyed

    # The rest go to another gateway only if no connection was established.
    # Traefik would resend a request that has a key and no body if a reused connection closed.
    bodyless:
      parentRefs: [tenant-a, tenant-b]
      rule: >-
        (HeaderRegexp(`Idempotency-Key`, `.*`) || HeaderRegexp(`X-Idempotency-Key`, `.*`))
        && !HeaderRegexp(`Content-Length`, `^[1-9]`)
      priority: 3
      middlewares: [reconnect]
      service: no-reuse
    keyed:
      parentRefs: [tenant-a, tenant-b]
      rule: (Method(`POST`) || Method(`PATCH`)) && HeaderRegexp(`Idempotency-Key`, `.`)
      priority: 2
      middlewares: [reconnect]
      service: keyed
    other:
      parentRefs: [tenant-a, tenant-b]
      rule: PathPrefix(`/`)
      priority: 1
      middlewares: [reconnect]
      service: oncegate

  middlewares:
    tenant-a:
      headers: { customRequestHeaders: { X-Tenant: a } }
    tenant-b:
      headers: { customRequestHeaders: { X-Tenant: b } }
    trusted:
      headers: { customRequestHeaders: { X-Gateway-Secret: hello, Forwarded: "" } }
    reject:
      # No client has this address.
      ipAllowList: { sourceRange: [255.255.255.255], rejectStatusCode: 401 }
    # The attempts span more than one health check, so the last can reach another region.
    resend:
      retry:
        attempts: 5
        initialInterval: 500ms
        status: ["502"]
        retryNonIdempotentMethod: true
        maxRequestBodyBytes: 1048576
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
        healthCheck: &ready { path: /readyz/traffic, port: 7201, interval: 500ms, timeout: 2s }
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
