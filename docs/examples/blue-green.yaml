# Both versions run at full size. All traffic moves to the new one at once. For 10m, you can switch
# back instantly.
name: checkout
image: registry.example/team/checkout:v1
replicas: 3
ports:
  - {name: http, container: 8080}
health:
  http: {port: 8080, path: /health}
update:
  strategy: blue-green
  monitor: 5m
  standby: 5m
