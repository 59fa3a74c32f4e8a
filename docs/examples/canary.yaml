# The new version gets 5%, 25%, 50% and then 100% of the traffic, for 10m each.
name: search
image: registry.example/team/search:v1
replicas: 4
ports:
  - {name: http, container: 8080}
publish:
  - {port: 8081, to: http}
health:
  http: {port: 8080, path: /health}
readiness:
  http: {port: 8080, path: /ready}
  retries: 1
update:
  strategy: canary
  max_surge: 25%
canary:
  steps: [5, 25, 50, 100]
  window: 10m
