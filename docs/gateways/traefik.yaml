# Traefik 3.7 or later as a regional load balancer for oncegate. See ../guides/load-balancers.md.

global:
  checkNewVersion: false

entryPoints:
  # Traefik replaces the X-Forwarded headers by itself.
  api:
    address: 0.0.0.0:8000

providers:
  file:
    filename: traefik-routes.yaml
