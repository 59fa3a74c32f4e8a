# All traffic moves to the new version at once. Warren watches it for 5m, and then stops the old
# version.
name: portal
image: registry.example/team/portal:v1
replicas: 2
ports:
  - {name: http, container: 8080}
publish:
  - {port: 8002, to: http}
health:
  http: {port: 8080, path: /health}
update: {profile: bluegreen-5m}
