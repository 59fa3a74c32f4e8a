# A canary that starts without traffic, then gets 5%, 20%, and 20 percentage points more every 5m.
name: feed
image: registry.example/team/feed:v1
replicas: 5
ports:
  - {name: http, container: 8080}
publish:
  - {port: 8003, to: http}
health:
  http: {port: 8080, path: /health}
update: {profile: progressive}
