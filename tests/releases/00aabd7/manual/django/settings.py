# settings.py
INSTALLED_APPS += ["bruit.django"]
TASKS = {
    "default": {
        "BACKEND": "bruit.django.Backend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"enqueue_on_commit": True, "concurrency": 4, "timeout": 300, "max_attempts": 10},
    }
}
