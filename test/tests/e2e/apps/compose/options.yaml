# One service for each group of options that can be combined. `differential.rs` runs this with Compose and with Warren.
name: options
x-idle: &idle
  image: musl:v1
  command: sleep 1d
  stop_grace_period: 0s
  logging: {options: {max-size: 1m, max-file: "2"}}
services:
  process:
    <<: *idle
    entrypoint: [sleep]
    command: [2d]
    environment: {PLAIN: a b, EMPTY: "", PRIVATE: "${PRIVATE}"}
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
    mem_limit: 64m
    pids_limit: 99
    shm_size: 96m
    logging: {driver: local}
  mounts:
    <<: *idle
    hostname: mounts
    cap_drop: [NET_RAW]
    network_mode: none
    devices: ["/dev/zero:/dev/blank:r"]
    device_cgroup_rules: ["c 1:3 r"]
    tmpfs: ["/mnt/run:exec,mode=0750,uid=7,size=1m"]
    volumes:
      - data:/mnt/data
      - ${PWD}/absolute/missing:/mnt/absolute
      - ./relative:/mnt/relative
      - ./missing:/mnt/missing:ro
      - ./app.db:/mnt/app.db
      - {type: tmpfs, target: /mnt/long, tmpfs: {mode: 448}}
  host:
    <<: *idle
    network_mode: host
    ipc: host
    uts: host
    cgroup: host
    userns_mode: host
    healthcheck: {test: "true"}
volumes:
  data:
