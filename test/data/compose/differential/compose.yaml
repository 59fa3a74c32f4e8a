# Uses every key that Warren honours. The differential test runs this with Compose and with Warren.
name: options
include:
  - {path: lib/included.yaml, project_directory: lib, env_file: lib/included.env}
x-idle: &idle
  image: musl:v1
  command: sleep 1d
  stop_grace_period: 0s
  restart: always
services:
  process:
    <<: *idle
    entrypoint: [sleep]
    command: [2d]
    environment: {PLAIN: a b, EMPTY: "", PRIVATE: "${PRIVATE}"}
    env_file:
      - {path: lib/included.env, format: raw}
      - {path: missing.env, required: false}
    labels: {lines: "one\ntwo"}
    label_file: lib/included.env
    user: 1000:1001
    group_add: ["44"]
    working_dir: /usr
    hostname: box
    domainname: shop.test
    init: true
    tty: true
    stdin_open: true
    read_only: true
    cap_add: [NET_ADMIN]
    cap_drop: [CHOWN, NET_RAW]
    security_opt: [no-new-privileges]
    sysctls: {net.core.somaxconn: 77}
    ulimits: {nofile: {soft: 512, hard: 1024}}
    cpu_shares: 512
    cpus: 0.5
    cpuset: "0"
    mem_limit: 64m
    mem_reservation: 32m
    memswap_limit: 96m
    pids_limit: 99
    shm_size: 96m
    stop_signal: "3"
    logging: {driver: local, options: {max-size: 1m}}
    platform: ${PLATFORM}
    pull_policy: never
    runtime: runc
    networks: [inner]
    healthcheck: {disable: true}
    gpus: [{driver: nvidia, device_ids: ["0", "2"], capabilities: [video]}]

  mounts:
    <<: *idle
    environment: [VERSION]
    network_mode: none
    devices: [{source: /dev/zero, target: /dev/blank, permissions: r}]
    device_cgroup_rules: ["c 1:3 r"]
    cpu_period: 50000
    cpu_quota: 25000
    gpus: [{count: 2}]
    tmpfs: ["/mnt/run:exec,mode=0750,uid=7,size=1m"]
    volumes:
      - data:/mnt/data
      - named:/mnt/named
      - outside:/mnt/outside
      - memory:/mnt/memory
      - /mnt/anonymous
      - ${PWD}/absolute/missing:/mnt/absolute
      - ./relative:/mnt/relative
      - ./missing:/mnt/missing:ro
      - ./lib/text:/mnt/text
      - {type: tmpfs, target: /mnt/long, tmpfs: {mode: 448, size: 2m}}
      - {type: bind, source: "${SHARED}", target: /mnt/shared, bind: {propagation: rshared, create_host_path: false}}
      - {type: volume, source: data, target: /mnt/again, read_only: true, volume: {}}
    secrets:
      - {source: variable, target: /mnt/secret, uid: "7", gid: "8", mode: 0o440}
      - {source: file, target: /mnt/secret-file}
    configs:
      - {source: inline, target: /mnt/config, uid: "9", gid: "10", mode: 0o550}
      - {source: variable, target: /mnt/config-variable}
      - {source: file, target: /mnt/config-file}

  host:
    <<: *idle
    extends: {file: lib/base.yaml, service: base}
    network_mode: host
    pid: host
    ipc: host
    uts: host
    cgroup: host
    userns_mode: host
    privileged: true
    deploy:
      resources: {reservations: {devices: [{capabilities: [gpu], device_ids: ["1"]}]}}

  web:
    <<: *idle
    command: sh -c 'sleep 2; echo web >/srv/index.html; httpd -p 81 -h /srv; exec httpd -f -h /srv'
    environment: [VERSION]
    container_name: front
    volumes: [/srv]
    expose: [80]
    ports:
      - 8000:80
      - 8003:82
      - {host_ip: 127.0.0.1, published: "8001", target: 80, protocol: tcp}
      - {published: "8002", target: 81, mode: host, app_protocol: http}
    networks: {default: {aliases: [alias]}, outside: }
    healthcheck: {test: fetch 127.0.0.1 80, interval: 1s, timeout: 20s, retries: 30, start_period: 1m}

  sidecar:
    <<: *idle
    command: httpd -f -p 82 -h /srv
    network_mode: service:web
    volumes_from: [web]
    depends_on: {web: {condition: service_healthy}}

  # Its result shows whether it has waited for `web`.
  job:
    <<: *idle
    command: sh -c 'fetch web 80 | tail -n 1 >/data/job'
    restart: "no"
    volumes: [named:/data]
    depends_on: {web: {condition: service_healthy}}

  client:
    <<: *idle
    links: [web:linked]
    dns: [127.0.0.53]
    dns_opt: [timeout:1]
    dns_search: [search.test]
    extra_hosts: [fixed.test:192.0.2.1]
    depends_on:
      job: {condition: service_completed_successfully}
      included: {condition: service_started, restart: true}
      disabled: {condition: service_started, required: false}
    deploy:
      mode: replicated
      replicas: 2
      endpoint_mode: dnsrr
      labels: {of: service}
      placement: {constraints: [node.hostname==m1], max_replicas_per_node: 4, preferences: [{spread: node.labels.zone}]}
      resources:
        limits: {cpus: "0.75", memory: 48m, pids: 77}
        reservations: {cpus: "0.1", memory: 16m, devices: [{driver: nvidia, count: 1, capabilities: [gpu, compute]}]}
      restart_policy: {condition: on-failure, delay: 1s, max_attempts: 3, window: 1m}
      update_config: {order: stop-first, parallelism: 2, delay: 1s, monitor: 1s, failure_action: rollback, max_failure_ratio: 0}

  disabled:
    <<: *idle
    profiles: [debug]

  none:
    <<: *idle
    scale: 0

  built:
    <<: *idle
    image: built:v1
    networks: [outside]
    volumes: [data:/mnt/data]
    pre_start:
      - image: musl:v1
        command: sh -c 'echo $$STEP $$(busybox id -g) $$PWD >/mnt/data/step'
        environment: {STEP: first}
        user: 0:5
        working_dir: /etc
    build:
      context: image
      dockerfile: Containerfile
      target: wanted
      additional_contexts: {lib: lib}
      args: {ARGUMENT: value}
      cache_from: ["type=local,src=cache"]
      cache_to: [type=inline]
      entitlements: [network.host]
      extra_hosts: [build.test:192.0.2.2]
      labels: {built: here}
      network: none
      no_cache_filter: [wanted]
      pull: ${PULL:-false}
      secrets: [{source: variable, target: token}]
      shm_size: 8m
      ssh: [key=./key]
      tags: [built:other]
      ulimits: {nofile: {soft: 300, hard: 400}}

networks:
  default: {driver: bridge}
  inner: {internal: true, name: inner}
  outside: {external: {name: proxy}}
  local: {driver_opts: {com.docker.network.bridge.host_binding_ipv4: 127.0.0.1}}
volumes:
  data: {driver: local}
  named: {name: pgdata}
  outside: {external: {name: library}}
  memory: {driver_opts: {type: tmpfs, device: tmpfs, o: size=3m}}
secrets:
  variable: {environment: PRIVATE, name: options_token}
  file: {file: lib/text}
configs:
  inline: {content: "inline ${PRIVATE}", name: options_settings}
  variable: {environment: PRIVATE}
  file: {file: lib/text}
