services:
  server:
    image: gitea/gitea:1.25.4
    container_name: gitea
    restart: always
    environment:
      - GITEA__database__DB_TYPE=sqlite3
      - GITEA__security__INSTALL_LOCK=true
      - GITEA__security__PASSWORD_HASH_ALGO=pbkdf2_v1
      - GITEA__server__ROOT_URL=http://192.168.77.2:3000/
      - GITEA__server__DISABLE_SSH=true
    volumes:
      - gitea-data:/data
    ports:
      - "3000:3000"

volumes:
  gitea-data:
