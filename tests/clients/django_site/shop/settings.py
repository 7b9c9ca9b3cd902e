import os

SECRET_KEY = "only for tests"
ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS = ["shop", "bruit.django"]
TIME_ZONE = "Asia/Tokyo"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": os.environ["SHOP_DATABASE"],
        "PORT": 5432,
        "NAME": "postgres",
        "USER": "shop",
        "CONN_MAX_AGE": int(os.environ.get("SHOP_CONN_MAX_AGE", 0)),
        "CONN_HEALTH_CHECKS": True,
    },
    "archive": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
}
TASKS = {
    # With one attempt, no retry hides a failure.
    "default": {"BACKEND": "bruit.django.Backend", "QUEUES": ["default", "mail"], "OPTIONS": {"max_attempts": 1}},
    "dummy": {"BACKEND": "django.tasks.backends.dummy.DummyBackend"},
}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "loggers": {"django.request": {"handlers": ["stderr"]}},
}
