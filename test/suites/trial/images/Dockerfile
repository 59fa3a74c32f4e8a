# The trial's images, laid out like the official ones. images.py imports the `unpacked/` images and tags the stages.

FROM unpacked/nginx AS nginx
COPY nginx.conf /etc/nginx/
EXPOSE 80
STOPSIGNAL SIGQUIT
CMD ["nginx", "-g", "daemon off;"]

FROM unpacked/redis AS redis
WORKDIR /data
VOLUME /data
EXPOSE 6379
COPY redis-entrypoint /usr/local/bin/docker-entrypoint.sh
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]

FROM unpacked/python AS python
ENV PYTHONPATH=/opt/packages PYTHONUNBUFFERED=1
RUN python3 -m compileall -q /usr/lib/python3.* && mkdir -p /usr/local/bin && cp /opt/packages/bin/* /usr/local/bin \
    && sed -i '1c#!/usr/bin/python3' /usr/local/bin/*
CMD ["python3"]

# An old Flask with the newest Werkzeug, which is what pinning only the former installs.
FROM python AS python-drifted
ENV PYTHONPATH=/opt/drifted:/opt/packages

FROM unpacked/gitea AS gitea
COPY gitea-entrypoint /usr/bin/entrypoint
RUN ln -s /app/1.25.4/gitea /usr/bin/gitea
ENV USER=git GITEA_CUSTOM=/data/gitea GITEA_WORK_DIR=/data/gitea
VOLUME /data
EXPOSE 22 3000
ENTRYPOINT ["/usr/bin/entrypoint"]
CMD ["gitea", "web"]

FROM gitea AS gitea-patched
RUN ln -sf /app/1.25.5/gitea /usr/bin/gitea

FROM unpacked/mariadb AS mariadb
COPY my.cnf /etc/mysql/
COPY mariadb-entrypoint /usr/local/bin/docker-entrypoint.sh
RUN mkdir -p /run/mysqld /var/lib/mysql && chown mysql:mysql /run/mysqld /var/lib/mysql
VOLUME /var/lib/mysql
EXPOSE 3306
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["mariadbd"]

FROM mariadb AS mariadb-rebuilt
RUN date >/etc/rebuilt
ENV MARIADB_REVISION=2

FROM unpacked/wordpress AS wordpress
ENV PHP_INI_SCAN_DIR=/usr/local/etc/php/conf.d
# Debian's WordPress links to files of other packages, some of which are optional.
RUN mkdir -p /usr/src $PHP_INI_SCAN_DIR && ln -s /usr/sbin/php-fpm8.2 /usr/sbin/php-fpm \
    && find /usr/share/wordpress -type l ! -exec test -e {} \; -exec rm {} + \
    && cp -rL /usr/share/wordpress /usr/src/wordpress && rm -r /usr/share/wordpress \
    && for name in ctype iconv fileinfo mbstring xml dom simplexml; \
        do echo "extension=$name"; done >$PHP_INI_SCAN_DIR/base.ini \
    && printf 'zend_extension=opcache\ndisplay_errors=Off\nlog_errors=On\n' >>$PHP_INI_SCAN_DIR/base.ini \
    && printf 'extension=mysqlnd\nextension=mysqli\n' >$PHP_INI_SCAN_DIR/mysqli.ini
COPY wp-config.php /usr/src/wordpress/
COPY php-fpm.conf /etc/php/8.2/fpm/
COPY wordpress-entrypoint /usr/local/bin/docker-entrypoint.sh
WORKDIR /var/www/html
VOLUME /var/www/html
EXPOSE 9000
STOPSIGNAL SIGQUIT
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["php-fpm"]

FROM wordpress AS wordpress-slim
RUN rm $PHP_INI_SCAN_DIR/mysqli.ini
ENV VARIANT=slim

FROM wordpress AS wordpress-uploads
RUN echo upload_max_filesize=64M >$PHP_INI_SCAN_DIR/uploads.ini
ENV VARIANT=uploads

FROM unpacked/caddy AS caddy
ENV XDG_CONFIG_HOME=/config XDG_DATA_HOME=/data
EXPOSE 80 443 443/udp 2019
CMD ["caddy", "run", "--config", "/etc/caddy/Caddyfile", "--adapter", "caddyfile"]

FROM unpacked/miniflux AS miniflux
ENV LISTEN_ADDR=0.0.0.0:8080
EXPOSE 8080
USER 65534
CMD ["/opt/trixie/usr/bin/miniflux"]

FROM miniflux AS miniflux-upgraded
LABEL org.opencontainers.image.version=2.3
CMD ["/opt/forky/usr/bin/miniflux"]

FROM unpacked/postgres AS postgres
COPY postgres-entrypoint /usr/local/bin/docker-entrypoint.sh
RUN echo postgres:x:70:70::/var/lib/postgresql:/bin/sh >>/etc/passwd && echo postgres:x:70: >>/etc/group
ENV PG_MAJOR=15 PGDATA=/var/lib/postgresql/data PATH=/opt/15/bin:/usr/local/bin:/usr/sbin:/usr/bin
VOLUME /var/lib/postgresql/data
EXPOSE 5432
STOPSIGNAL SIGINT
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["postgres"]

FROM postgres AS postgres-next
ENV PG_MAJOR=17 PATH=/opt/17/bin:/usr/local/bin:/usr/sbin:/usr/bin
