# A canary in 30m steps. Somebody with the role `release-captain` or `sre-lead` must approve the
# last one.
name: billing
image: registry.example/team/billing:v1
replicas: 4
ports:
  - {name: http, container: 8080}
publish:
  - {port: 8001, to: http}
health:
  http: {port: 8080, path: /health}
update:
  profile: enterprise
  match: {header: {x-employee: "true"}} # the internal stage only gets these requests
  hooks:
    - {on: event, url: "https://chat.example/releases", format: slack}
