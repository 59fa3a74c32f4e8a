# Every key of a manifest, to look up. No service needs them all: in a new service, keys that you
# leave out have their defaults. Two keys do not work with a canary: `standby` is in
# blue-green.yaml, and `volume_per_task` in the guide on storage. The bind mount needs the role
# `host`. To switch a check off, write `health: {disable: true}`.
name: everything
image: registry.example/team/everything:v1
mode: replicated
replicas: 4
command: ["/web"]
args: ["serve"]
env: {LOG: info}
ports:
  - {name: http, container: 8080, protocol: tcp}
publish:
  - {port: 8080, to: http}
  - {port: 9000-9001, to: 9000-9001, address: 127.0.0.1, protocol: tcp}
  - {port: 8443, to: http, retry: idempotent, max_body: 10Mi, trusted_proxies: [10.0.0.0/8], proxy_protocol: accept}
routes:
  - {host: shop.example, path: /everything, to: http, tls: auto, protocol: http, retry: idempotent, max_body: 10Mi,
     trusted_proxies: [10.0.0.0/8], proxy_protocol: send}
address: virtual
health:
  http: {port: 8080, path: /health, headers: {Host: shop.example}}
  interval: 10s
  timeout: 2s
  start_period: 30s
  retries: 3
  successes: 1
readiness:
  http: {port: 8080, path: /ready}
  retries: 1
resources: {memory: 256Mi, swap: 64Mi, cpus: 0.5, pids: 200, shm_size: 128Mi, reserve_memory: 128Mi, reserve_cpus: 250m}
mounts:
  - {target: /etc/everything, bind: /etc/ssl, read_only: true}
  - {target: /data, volume: everything}
  - {target: /scratch, tmpfs: {size: 16Mi}}
volume_settings:
  - volume: everything
    backup:
      disable: true
      schedule: 30 4 * * *
      time_zone: Europe/Berlin
      live: true
      keep: {last: 5, daily: 14, weekly: 8, monthly: 12}
    max_pause: 10s
    before_release: never
secrets:
  - {name: session-key, target: /run/secrets/session-key}
configs:
  - {name: everything.toml, target: /etc/everything.toml}
placement:
  constraints: [node.labels.disk==ssd]
  spread: [zone]
  max_per_node: 12
restart: {condition: any, delay: 1s, delay_max: 1m, attempts: 5, window: 5m, on_disconnect: keep}
init: true
stop: {signal: SIGTERM, timeout: 10s}
pull: missing
user: "1000:1000"
working_dir: /
update:
  strategy: canary
  profile: default
  parallelism: 1
  delay: 0s
  order: start-first
  max_surge: 25%
  max_unavailable: 0
  min_ready: 10s
  healthy_deadline: 5m
  progress_deadline: 10m
  failure_action: rollback
  smoke: /health
  on_changed_data: rollback
  max_failure_ratio: 25%
  on_update: queue
  analysis: "on"
  monitor: 5m
  probation: 5m
  scale_down_delay: 30s
  drain: 5s
  match: {header: {x-employee: "true"}, cookie: {beta: "1"}}
  sticky: cookie
  mirror: 10%
  approve: {roles: [release-captain], min: 1}
  hooks:
    - {on: pre_rollout, url: "https://ci.example/gate", timeout: 30s, format: json, key: a-long-secret}
canary:
  window: 5m
  steps:
    - {weight: 0, match: {header: {x-tester: "1"}}, hold: 2m, scale: 1}
    - {weight: 5, hold: 10m, run: "https://ci.example/smoke"}
    - {ramp: {to: 65, by: 20, every: 5m}}
    - {weight: 80, hold: 10m, approve: {roles: [release-captain, sre-lead], min: 1}}
    - 100
analysis:  # The metrics. To measure nothing, write `update: {analysis: off}`.
  metrics:
    - {name: error_rate, warning: {max: 0.5%}, critical: {max: 1%, delta_max: 0.5pp}}
    - {name: latency_p95, critical: {max: 500ms, ratio_max: 1.2}, window: 5m, min_requests: 200}
    - {name: queue_depth, source: "scrape=9100/metrics", query: sum(queue_depth), critical: {max: 100}, interval: 30s}
    - {name: score, source: "webhook=https://ci.example/score", query: /score, secret: session-key, critical: {min: 0.95},
       confidence: point, failures: 1, on_no_data: continue, on_error: continue, blind_limit: 10m}
  defaults: {interval: 1m, window: 1m, min_requests: 50, confidence: point, failures: 2, on_no_data: pause,
    on_error: pause, blind_limit: 15m}
  triggers:
    - {when: error_rate > 5%, window: 5m, action: immediate}
  templates:  # `warren apply -f templates/jobs.yaml` creates this one.
    - {name: jobs, args: {queue: jobs_waiting}}
  baseline: stable
labels: {team: shop}
container_labels: {com.example.team: shop}
