# Other systems control this rollout: the pipeline before anything changes, smoke tests before the
# switch, and acceptance tests after it. The hooks for `rollback` and `event` only notify. `key`
# signs the calls (X-Warren-Signature).
name: orders
image: registry.example/team/orders:v1
replicas: 3
ports:
  - {name: http, container: 8080}
health:
  http: {port: 8080, path: /health}
update:
  strategy: blue-green
  hooks:
    - {on: pre_rollout, url: "https://ci.example/gate", timeout: 30s, key: a-long-secret}
    - {on: pre_promote, url: "https://ci.example/smoke", timeout: 5m, key: a-long-secret}
    - {on: post_promote, url: "https://ci.example/acceptance", timeout: 5m, key: a-long-secret}
    - {on: rollback, url: "https://pager.example/incident", key: a-long-secret}
    - {on: event, url: "https://chat.example/releases", format: slack}
