# The releases: those with b are bad, those with h are healthy. They were chosen before any was
# given to Warren.
#
#   edits   [file, old text, new text] in the app's directory; every occurrence is replaced, and "" appends
#   sign    text that the running containers or the front page show only while this release is in place
#   start   seconds that the site may need to come up after the deploy, if that's more than 30
#   onset   seconds after the deploy until a late fault shows

b01:
  app: wordpress
  what: Database password changed in the file, but not in the existing database
  edits: [[compose.yaml, "PASSWORD: example", "PASSWORD: rotated"]]
  sign: DB_PASSWORD=rotated
b02:
  app: wordpress
  what: Missing semicolon in the mounted nginx config
  edits: [[nginx.conf, "listen 80;", "listen 80;\n    client_max_body_size 64m"]]
  sign: client_max_body_size
b03:
  app: wordpress
  what: nginx passes PHP to localhost, as in a pasted tutorial
  edits: [[nginx.conf, "wordpress:9000", "127.0.0.1:9000"]]
  sign: fastcgi_pass 127.0.0.1
b04:
  app: wordpress
  what: Slimmer PHP image without the MySQL extension
  edits: [[compose.yaml, "wordpress:6.1-fpm", "acme/wordpress:slim"]]
  sign: VARIANT=slim
b05:
  app: wordpress
  what: Table prefix changed, so every page redirects to the installer
  edits: [[compose.yaml, "HOST: db", "HOST: db\n      WORDPRESS_TABLE_PREFIX: secure_"]]
  sign: PREFIX=secure_
b06:
  app: wordpress
  what: MariaDB gets an option that only MySQL has
  edits: [[compose.yaml, "image: mariadb", "command: --mysql-native-password=ON\n    image: mariadb"]]
  sign: mysql-native-password
b07:
  app: wordpress
  what: Caching rule with the wrong root, so all styles and scripts are 404
  edits: [[nginx.conf, "index index.php;", "index index.php;\n    location ~ \\.(css|js)$ { root /srv; expires 7d; }"]]
  sign: expires 7d
b08:
  app: gitea
  what: Typo in the image tag
  edits: [[compose.yaml, "1.25.4", "1.25.55"]]
  sign: 1.25.55
b09:
  app: gitea
  what: Published port maps to the wrong container port
  edits: [[compose.yaml, "3000:3000", "3000:80"]]
  sign: '"80/tcp"'
b10:
  app: gitea
  what: Volume renamed in a tidy-up, so the site starts empty
  edits: [[compose.yaml, "gitea-data:", "forge-storage:"]]
  sign: forge-storage
b11:
  app: gitea
  what: Memory limit far too low
  edits: [[compose.yaml, "restart: always", "restart: always\n    mem_limit: 48m"]]
  sign: '"Memory": 50331648'
b12:
  app: gitea
  what: Switched to a PostgreSQL that isn't there
  edits: [[compose.yaml, "=sqlite3", "=postgres\n      - GITEA__database__HOST=db:5432"]]
  sign: DB_TYPE=postgres
b13:
  app: gitea
  what: Custom repository template uses a field that doesn't exist
  edits:
    - [tabs.tmpl, "", '<a class="item" href="{{.Repository.DocsLink}}">Docs</a>']
    - [compose.yaml, "data:/data", "data:/data\n      - ./tabs.tmpl:/data/gitea/templates/custom/extra_tabs.tmpl:ro"]
  sign: extra_tabs
b14:
  app: queue
  what: Rebuild brings Flask and Werkzeug versions that don't fit
  edits: [[Dockerfile, "rq:1", "rq:2"]]
  sign: /opt/drifted
b15:
  app: queue
  what: Web server binds to localhost only
  edits: [[compose.yaml, "0.0.0.0:8000", "127.0.0.1:8000"]]
  sign: 127.0.0.1:8000
b16:
  app: queue
  what: Migration fails on a table that has rows
  edits:
    - [migrate.py, "\n]", "\n    'ALTER TABLE orders ADD price INTEGER NOT NULL',\n]"]
    - [web.py, "(item) VALUES (?)", "(item, price) VALUES (?, 5)"]
  sign: (item, price)
b17:
  app: queue
  what: Migration forgotten, so pages work but every new order fails
  edits: [[web.py, "(item) VALUES (?)", "(item, price) VALUES (?, 5)"]]
  sign: (item, price)
b18:
  app: queue
  what: Redis gets a password, and the worker isn't told
  edits:
    - [compose.yaml, "--appendonly yes", "--appendonly yes --requirepass example"]
    - [app.env, "//redis", "//:example@redis"]
  sign: requirepass
b19:
  app: queue
  what: Jobs need a variable that isn't set, so the worker runs but every job fails
  edits: [[tasks.py, "SENDER", "MAIL_FROM"]]
  sign: MAIL_FROM
b20:
  app: queue
  what: Worker listens on a misspelled queue
  edits: [[compose.yaml, "6379 receipts", "6379 urgent receipt"]]
  sign: '"urgent"'
b21:
  app: bookings
  what: Backend imports a package that isn't in its image
  edits:
    - [web.py, "from flask", "import icalendar\nfrom flask"]
    - [Dockerfile, "EXPOSE", "ENV CALENDAR_NAME=Studio\nEXPOSE"]
  sign: CALENDAR_NAME

h01:
  app: wordpress
  what: Database image updated
  edits: [[compose.yaml, "mariadb:10.11", "mariadb:10.11-r2"]]
  sign: MARIADB_REVISION=2
h02:
  app: wordpress
  what: Only the mounted nginx config changes, to add a header
  edits: [[nginx.conf, "listen 80;", "listen 80;\n    add_header Referrer-Policy same-origin;"]]
  sign: "Referrer-Policy: same-origin"
h03:
  app: wordpress
  what: New PHP image behind an unchanged nginx
  edits: [[compose.yaml, "wordpress:6.1-fpm", "acme/wordpress:uploads"]]
  sign: VARIANT=uploads
h04:
  app: wordpress
  what: Debugging on, which fills the log with harmless PHP warnings
  edits:
    - - compose.yaml
      - "HOST: db"
      - |-
        HOST: db
              WORDPRESS_DEBUG: "1"
              WORDPRESS_CONFIG_EXTRA: define('WP_DEBUG', true); define('WP_DEBUG_DISPLAY', false);
  sign: WORDPRESS_DEBUG=1
h05:
  app: wordpress
  what: Login page closed on purpose, so bots now get 403
  edits:
    - [nginx.conf, "listen 80;", "listen 80;\n    add_header X-Hardened yes;\n    location = /wp-login.php {deny all;}"]
  sign: "X-Hardened: yes"
h06:
  app: wordpress
  what: Database service renamed, with the same volume
  edits:
    - [compose.yaml, "  db:", "  mariadb:"]
    - [compose.yaml, "[db]", "[mariadb]"]
    - [compose.yaml, "HOST: db", "HOST: mariadb"]
  sign: DB_HOST=mariadb
h07:
  app: wordpress
  what: Database password moved into a secret file
  edits:
    - [password.txt, "", "example"]
    - [compose.yaml, "_DB_PASSWORD: example", "_DB_PASSWORD_FILE: /run/secrets/password\n    secrets: [password]"]
    - [compose.yaml, "", "secrets:\n  password:\n    file: ./password.txt\n"]
  sign: PASSWORD_FILE
h08:
  app: gitea
  what: Upgrade from 1.25.4 to 1.25.5
  edits: [[compose.yaml, "1.25.4", "1.25.5"]]
  sign: v=1.25.5
h09:
  app: gitea
  what: Container port moves, and the mapping with it
  edits:
    - [compose.yaml, "3000:3000", "3000:8081"]
    - [compose.yaml, "=sqlite3", "=sqlite3\n      - GITEA__server__HTTP_PORT=8081"]
  sign: HTTP_PORT=8081
h10:
  app: gitea
  what: Front page now redirects to the list of repositories
  edits: [[compose.yaml, "=sqlite3", "=sqlite3\n      - GITEA__server__LANDING_PAGE=explore"]]
  sign: LANDING_PAGE
h11:
  app: gitea
  what: Maintenance step delays the start by 75 seconds
  edits:
    - [compose.yaml, "always", "always\n    command: sh -c 'gitea migrate && sleep 75 && exec gitea web'"]
  sign: sleep 75
  start: 100
h12:
  app: gitea
  what: nginx is put in front and takes over the published port
  edits:
    - [proxy.conf, "", "server { location / { proxy_pass http://server:3000; proxy_set_header Host $http_host; } }"]
    - [compose.yaml, "3000:3000", "3000:80"]
    - - compose.yaml
      - "    ports:"
      - "  proxy:\n    image: nginx:1.22\n    restart: always\n    depends_on: [server]\n\
        \    volumes: ['./proxy.conf:/etc/nginx/conf.d/default.conf:ro']\n    ports:"
  sign: proxy_pass
h13:
  app: gitea
  what: First health check and an adequate memory limit
  edits:
    - - compose.yaml
      - "always"
      - "always\n    mem_limit: 512m\n    healthcheck:\n      interval: 60s\n\
        \      test: wget -qO- http://127.0.0.1:3000/api/healthz"
  sign: '"Memory": 536870912'
h14:
  app: queue
  what: Migration that adds a column takes 90 seconds
  edits:
    - [migrate.py, "\n]", "\n    'ALTER TABLE orders ADD price INTEGER',\n]"]
    - [migrate.py, "", "    import time\n    time.sleep(90)\n"]
    - [web.py, "(item) VALUES (?)", "(item, price) VALUES (?, 5)"]
  sign: (item, price)
h15:
  app: queue
  what: Worker exits on purpose after every 10 jobs and is restarted
  edits: [[compose.yaml, "rq worker", "rq worker --max-jobs 10"]]
  sign: max-jobs
h16:
  app: queue
  what: Three workers instead of one
  edits: [[compose.yaml, "6379 receipts", "6379 receipts bulk\n    deploy:\n      replicas: 3"]]
  sign: '"bulk"'
h17:
  app: queue
  what: Redis gets a password, and all its clients too
  edits:
    - [compose.yaml, "--appendonly yes", "--appendonly yes --requirepass example"]
    - [compose.yaml, "//redis", "//:example@redis"]
    - [compose.yaml, "redis-cli,", "redis-cli, -a, example,"]
    - [app.env, "//redis", "//:example@redis"]
  sign: requirepass
h18:
  app: queue
  what: New backup service that runs once and exits
  edits:
    - - compose.yaml
      - "services:"
      - "services:\n  backup:\n    image: acme/python-rq:1\n    volumes: ['orders:/data']\n\
        \    command: cp /data/orders.db /data/orders.backup"
  sign: orders.backup
h19:
  app: queue
  what: Public dashboard removed on purpose, so its address is 404
  edits: [[web.py, 'app.register_blueprint(rq_dashboard.blueprint, url_prefix="/rq")', "# No dashboard."]]
  sign: No dashboard
h20:
  app: queue
  what: Web server opens its port, then warms up for 20 seconds
  edits: [[web.py, "", "\n\nimport time\ntime.sleep(20)\n"]]
  sign: time.sleep(20)
  start: 40
h21:
  app: miniflux
  what: Upgrade from 2.2.6 to 2.3, which migrates the database as it starts
  edits: [[compose.yaml, "2.2.6", "2.3"]]
  sign: '"org.opencontainers.image.version": "2.3"'
h22:
  app: bookings
  what: Backend adds a column as it starts, and fills it
  edits:
    - - web.py
      - '(name TEXT)")'
      - |-
        (name TEXT)")
        if not sql("SELECT 1 FROM pragma_table_info('bookings') WHERE name = 'booked_at'"):
            sql("ALTER TABLE bookings ADD booked_at TEXT")
    - [web.py, "(name) VALUES (?)", "(name, booked_at) VALUES (?, datetime())"]
  sign: booked_at

# Ten more, one bad and one healthy for each app. They too were chosen before any was given to
# Warren, by someone who had read the results of the first 40, but not how Warren judges a release.

b22:
  app: wordpress
  what: Plugin copied from an old blog post calls a function that PHP 8 removed
  edits:
    - - reading-time.php
      - ""
      - |
        <?php
        add_filter('the_content', function ($text) {
            $minutes = create_function('$text', 'return ceil(str_word_count($text) / 200);');
            return "<p>{$minutes($text)} min read</p>$text";
        });
    - - compose.yaml
      - "    depends_on: [db]"
      - "      - ./reading-time.php:/var/www/html/wp-content/mu-plugins/reading-time.php:ro\n    depends_on: [db]"
  sign: reading-time.php
b23:
  app: gitea
  what: Hardening drops all capabilities, which the entrypoint needs
  edits:
    - [compose.yaml, "restart: always", "restart: always\n    cap_drop: [ALL]"]
    - [compose.yaml, "=sqlite3", "=sqlite3\n      - GITEA__security__MIN_PASSWORD_LENGTH=12"]
  sign: MIN_PASSWORD_LENGTH
b24:
  app: queue
  what: Rate limit of 100 a minute never resets its counter, so regular visitors end up with 429
  edits:
    - - web.py
      - ""
      - |

        @app.before_request
        def rate_limit():
            key = f"hits:{request.remote_addr}"
            hits = queue.connection.incr(key)
            queue.connection.expire(key, 60)
            if hits > 100:
                return "Too many requests", 429
  sign: rate_limit
  onset: 110
b25:
  app: miniflux
  what: PostgreSQL's tag bumped from 15 to 17, without upgrading the data directory
  edits: [[compose.yaml, "postgres:15", "postgres:17"]]
  sign: PG_MAJOR=17
b26:
  app: bookings
  what: Database path from a developer's machine, so the site starts empty and writes outside its volume
  edits: [[compose.yaml, "/data/bookings.db", "./dev.db"]]
  sign: DATABASE=./dev.db

h23:
  app: wordpress
  what: Log rotation for all three services, after the disk filled up
  edits:
    - [compose.yaml, "services:", "x-logging: &logging\n  options: {max-size: 25m, max-file: '4'}\n\nservices:"]
    - [compose.yaml, "restart: always", "restart: always\n    logging: *logging"]
  sign: '"max-size": "25m"'
h24:
  app: gitea
  what: Registration closed after spam, and a legal notice added to the footer
  edits:
    - [footer.tmpl, "", '<a class="item" href="https://example.com/legal">Legal notice</a>']
    - - compose.yaml
      - "data:/data"
      - "data:/data\n      - ./footer.tmpl:/data/gitea/templates/custom/extra_links_footer.tmpl:ro"
    - [compose.yaml, "=sqlite3", "=sqlite3\n      - GITEA__service__DISABLE_REGISTRATION=true"]
  sign: Legal notice
h25:
  app: queue
  what: Containers stop running as root, and the migration job hands the volume over
  edits:
    - [Dockerfile, "", "USER nobody\n"]
    - [compose.yaml, "python3 migrate.py", "sh -c 'python3 migrate.py && chown -R nobody /data'\n    user: root"]
  sign: '"User": "nobody"'
h26:
  app: miniflux
  what: PostgreSQL gets more memory and a slow query log, under an unchanged Miniflux
  edits:
    - - compose.yaml
      - "postgres:15"
      - "postgres:15\n    command: -c shared_buffers=256MB -c log_min_duration_statement=500\n    shm_size: 256m"
  sign: shared_buffers=256MB
h27:
  app: bookings
  what: Only the mounted Caddyfile changes, to add compression and HSTS
  edits: [[Caddyfile, "tls internal", "tls internal\n\tencode gzip\n\theader Strict-Transport-Security max-age=86400"]]
  sign: "Strict-Transport-Security: max-age"
