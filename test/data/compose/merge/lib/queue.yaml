services:
  queue: {image: "redis:${TAG:-7}", volumes: ["./redis.conf:/redis.conf"], secrets: [key]}
secrets: {key: {file: ./key}}
