services:
  web:
    build: .
    command: gunicorn --bind 0.0.0.0:8000 web:app
    restart: unless-stopped
    env_file: app.env
    ports:
      - "8000:8000"
    volumes:
      - orders:/data
    depends_on:
      redis:
        condition: service_healthy
      migrate:
        condition: service_completed_successfully

  worker:
    build: .
    command: rq worker --url redis://redis:6379 receipts
    restart: unless-stopped
    env_file: app.env
    volumes:
      - orders:/data
    depends_on: [redis]

  migrate:
    build: .
    command: python3 migrate.py
    volumes:
      - orders:/data

  redis:
    image: redis:7
    command: redis-server --appendonly yes
    restart: unless-stopped
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 10s
    volumes:
      - redis:/data

volumes:
  orders:
  redis:
