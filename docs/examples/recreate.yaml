# The old task stops before the new one starts, so two never run at once. The service is down during
# each update.
name: ledger
image: registry.example/team/ledger:v1
replicas: 1
ports:
  - {name: http, container: 8080}
health:
  http: {port: 8080, path: /health}
stop: {signal: SIGTERM, timeout: 30s}
update:
  strategy: recreate
  healthy_deadline: 2m
