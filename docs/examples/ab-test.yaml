# An A/B test. Employees try the new version for 15m, then 10% of users get it. Each user sticks to
# one version. The test ends when somebody runs `warren rollout approve` or
# `warren service rollback`.
name: landing-page
image: registry.example/team/landing-page:v1
replicas: 4
ports:
  - {name: http, container: 8080}
routes:
  - landing.example
health:
  http: {port: 8080, path: /health}
update:
  strategy: canary
  sticky: cookie
canary:
  steps:
    - {weight: 0, match: {header: {x-employee: "true"}}, hold: 15m}
    - {weight: 10, hold: 1h, approve: {min: 1}}
    - 100
