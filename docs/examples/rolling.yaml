# An update replaces two tasks at a time, and four are always ready. If a new task fails, Warren
# rolls back.
name: shop
image: registry.example/team/shop:v1
replicas: 4
ports:
  - {name: http, container: 8080}
publish:
  - {port: 8083, to: http}
health:
  http: {port: 8080, path: /health}
update:
  strategy: rolling
  parallelism: 2
  max_surge: 2
  max_unavailable: 0
  min_ready: 10s
  monitor: 1m
