services:
  caddy:
    image: caddy:2
    restart: unless-stopped
    ports:
      - "80:80"
      - "443:443"
    volumes:
      - ./Caddyfile:/etc/caddy/Caddyfile:ro
      - caddy-data:/data
    depends_on: [backend]

  backend:
    build: .
    restart: unless-stopped
    environment:
      DATABASE: /data/bookings.db
    volumes:
      - bookings:/data

volumes:
  caddy-data:
  bookings:
