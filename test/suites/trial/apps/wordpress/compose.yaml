services:
  nginx:
    image: nginx:1.22
    restart: always
    ports:
      - "8080:80"
    volumes:
      - ./nginx.conf:/etc/nginx/conf.d/default.conf:ro
      - wordpress:/var/www/html:ro
    depends_on: [wordpress]

  wordpress:
    image: wordpress:6.1-fpm
    restart: always
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: blog
      WORDPRESS_DB_USER: blog
      WORDPRESS_DB_PASSWORD: example
    volumes:
      - wordpress:/var/www/html
    depends_on: [db]

  db:
    image: mariadb:10.11
    restart: always
    environment:
      MARIADB_DATABASE: blog
      MARIADB_USER: blog
      MARIADB_PASSWORD: example
      MARIADB_RANDOM_ROOT_PASSWORD: "1"
    volumes:
      - dbdata:/var/lib/mysql

volumes:
  wordpress:
  dbdata:
