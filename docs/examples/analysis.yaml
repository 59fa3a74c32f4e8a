# For a low-traffic service: the new version gets 25% of requests, for 10m and until it has had at
# least 20. If it has a higher error rate than the old version, or is slower, Warren rolls it back.
name: reports
image: registry.example/team/reports:v1
replicas: 4
ports:
  - {name: http, container: 8080}
publish:
  - {port: 8082, to: http}
health:
  http: {port: 8080, path: /health}
update:
  strategy: canary
canary:
  steps:
    - {weight: 25, hold: 10m, analyze: true}
    - {weight: 100, hold: 5m}
