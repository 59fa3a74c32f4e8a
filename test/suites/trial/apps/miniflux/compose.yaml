services:
  miniflux:
    image: miniflux/miniflux:2.2.6
    restart: unless-stopped
    ports:
      - "8080:8080"
    environment:
      - DATABASE_URL=postgres://reader:example@db/reader?sslmode=disable
      - RUN_MIGRATIONS=1
      - CREATE_ADMIN=1
      - ADMIN_USERNAME=owner
      - ADMIN_PASSWORD=example-password
    depends_on: [db]

  db:
    image: postgres:15
    restart: unless-stopped
    environment:
      - POSTGRES_USER=reader
      - POSTGRES_PASSWORD=example
      - POSTGRES_DB=reader
    volumes:
      - pgdata:/var/lib/postgresql/data

volumes:
  pgdata:
