services:
  web:
    ports: !override ["80:80"]
    dns: !reset []
    cap_add: [NET_ADMIN, SYS_TIME]
    environment: {A: override}
    volumes: ["./other:/app"]
    logging: {driver: local}
    healthcheck: {test: [CMD, "true"]}
    depends_on: [queue]
  second:
    image: second
    entrypoint: []
    ports: ["8000-8002:9000-9002", "127.0.0.1:53:53/udp", "[::1]:81:80", 3000, "7000-7010:70"]
