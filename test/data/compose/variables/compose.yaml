name: Shop_${EXPORTED}
services:
  web:
    image: web:${UNSET-latest}
    env_file: [service.env, {path: missing.env, required: false}]
    read_only: ${UNSET:-true}
    scale: ${EXPORTED}
    environment:
      - OVERRIDDEN=own
      - PLAIN
      - UNSET
      - QUOTES=$HASH|$SINGLE|$DOUBLE|$LINES|$YAML|$NESTED
      - OPERATORS=${EMPTY:-a}|${EMPTY-b}|${EMPTY:+c}|${EMPTY+d}|${EMPTY?e}|${UNSET:-{"json":{}}}
      - DOLLARS=$$HOME $ $1 ${COMPOSE_PROJECT_NAME}
