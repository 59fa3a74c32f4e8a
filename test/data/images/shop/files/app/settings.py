"""A Django shop on PostgreSQL, Redis and RQ. The image tag selects the release:

v1 to v3  healthy
v4        adds a column, so it fails until migration 0002 has run
v5        like v4, and /checkout always fails
v6        crashes at startup
"""

import os
from pathlib import Path

VERSION = os.environ["VERSION"]
RELEASE = int(VERSION.removeprefix("v"))
if RELEASE == 6:
    import stripe  # noqa: F401 (deliberately not installed)

SECRET_KEY = "only for tests"
ROOT_URLCONF = "shop.views"
INSTALLED_APPS = ["shop"]
ALLOWED_HOSTS = os.environ.get("ALLOWED_HOSTS", "*").split(",")
MIDDLEWARE = ["django.middleware.common.CommonMiddleware"]
MIGRATION_MODULES = {"shop": "shop.migrations_v4" if RELEASE >= 4 else "shop.migrations"}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")
TIME_ZONE = "UTC"
REDIS_HOST = os.environ.get("REDIS_HOST", "redis")
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": os.environ.get("DB_HOST", "db"),
        "NAME": "shop",
        "USER": "shop",
        "PASSWORD": Path(os.environ.get("DB_PASSWORD_FILE", "/run/secrets/db-password"))
        .read_text()
        .strip(),
        "CONN_MAX_AGE": 600,
    }
}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["stderr"], "level": "INFO"},
}
