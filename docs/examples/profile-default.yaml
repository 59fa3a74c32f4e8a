# The default settings by name: a rolling update, one task at a time. The profile also sets an error
# rate threshold.
name: web
image: registry.example/team/web:v1
replicas: 3
ports:
  - {name: http, container: 8080}
health:
  http: {port: 8080, path: /health}
update: {profile: default}
