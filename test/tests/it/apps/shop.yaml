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
# Short names are also sent to the upstream DNS server, which a testbed lacks, so each lookup would take 10s.
env: {DB_HOST: db.warren, REDIS_HOST: redis.warren}
secrets: [{name: db-password}]
ports: [{name: http, container: 8000}]
publish: [{port: 8000, to: http}]
health: {http: {port: 8000, path: /health}}
---
name: worker
image: $SHOP
args: [./manage.py, worker]
env: {DB_HOST: db.warren, REDIS_HOST: redis.warren}
secrets: [{name: db-password}]
