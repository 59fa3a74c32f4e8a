# One task on every node. Each task binds a host port, so an update stops the old task before it
# starts the new one.
name: collector
image: registry.example/team/collector:v1
mode: global
ports:
  - {name: http, container: 8080, host: 19100}
health:
  http: {port: 8080, path: /health}
update:
  strategy: rolling
  max_surge: 0
  max_unavailable: 1
