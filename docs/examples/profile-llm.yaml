# A language model on nodes with a GPU. It has 30m to load, and 10m to finish its responses. An
# update needs a second node. The profile compares the latency of both versions, and the trigger
# adds a threshold of its own. An update fails if the KV cache is full. If yours always is, remove
# that threshold: the guide on language models says how.
name: model
image: registry.example/team/model:v1
replicas: 1
ports:
  - {name: http, container: 8080}
publish:
  - {port: 8000, to: http}
health:
  http: {port: 8080, path: /health}
  start_period: 30m
readiness:
  http: {port: 8080, path: /ready}
resources: {memory: 32Gi}
placement:
  constraints: [node.labels.gpu exists]
  max_per_node: 1
update: {profile: llm}
analysis:
  triggers:
    - {when: ttft_p95 > 10s, window: 1m}
