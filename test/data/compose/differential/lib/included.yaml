services:
  included:
    build:
      dockerfile_inline: |
        FROM musl:v1
        COPY text /mnt/copied
        VOLUME /mnt/of-image
      no_cache: true
    command: httpd -f
    ports: [8004:80]
    networks: [local]
    environment: {FROM_FILE: "${QUOTED}", VERSION: }
    stop_grace_period: 0s
    restart: unless-stopped
