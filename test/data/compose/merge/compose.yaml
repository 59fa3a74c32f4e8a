include: [lib/queue.yaml]
x-base: &base
  restart: always
  environment: &environment {A: base, B: base}
services:
  web:
    <<: *base
    extends: {file: lib/common.yaml, service: python}
    image: web:1
    command: serve --name 'a b' --color=#fff \#1
    environment: {<<: *environment, B: own, OCTAL: 010, FLOAT: 1.50, WORD: yes, EMPTY: ""}
    ports: ["8000-8002:9000-9002", "127.0.0.1:53:53/udp", "[::1]:81:80", 3000, "7000-7010:70"]
    volumes: ["./src:/app/:ro,z", "data:/data:nocopy", /cache, "~/.ssh:/ssh"]
    dns: 192.0.2.53
    cap_add: [NET_ADMIN]
    extra_hosts: ["db:192.0.2.1", "six:::1"]
    logging: {driver: json-file, options: {max-size: 1m}}
    ulimits: {nofile: {soft: 1, hard: 2}, nproc: 9}
    healthcheck: {test: curl localhost, interval: 1m30s, timeout: 1.5s}
    mem_limit: 1.5g
    depends_on: {queue: {condition: service_healthy, restart: true}}
volumes: {data: , unused: }
