# The services of shop.rs, which fills in the images.
name: db
image: $POSTGRES
env: {POSTGRES_USER: shop, POSTGRES_PASSWORD_FILE: /run/secrets/db-password}
secrets: [{name: db-password}]
ports: [{name: postgres, container: 5432}]
mounts: [{volume: db-data, target: /var/lib/postgresql/data}]
---
name: redis
image: $REDIS
ports: [{name: redis, container: 6379}]
mounts: [{volume: redis-data, target: /data}]
---
name: web
image: $SHOP
replicas: 3
secrets: [{name: db-password}]
ports: [{name: http, container: 8000}]
health: {http: {port: 8000, path: /health}}
# The database may still be initializing.
pre_start: [{args: [sh, -c, 'for try in $(seq 60); do ./manage.py migrate && exit; sleep 1; done; exit 1']}]
---
name: worker
image: $SHOP
args: [./manage.py, worker]
secrets: [{name: db-password}]
---
name: front
image: $NGINX
configs: [{name: site, target: /etc/nginx/conf.d/default.conf}]
ports: [{name: http, container: 80}]
publish: [{port: 8000, to: http}]
---
name: client
image: $MUSL
args: [sleep, "3600"]
