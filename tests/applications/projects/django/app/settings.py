import os
from pathlib import Path

RELEASE = Path("/app/RELEASE").read_text().strip()

SECRET_KEY = "for-tests-only"
ALLOWED_HOSTS = ["shop.test"]
INSTALLED_APPS = ["app"]
MIDDLEWARE = ["app.middleware.ReleaseMiddleware", "app.middleware.FaultMiddleware"]
ROOT_URLCONF = "app.urls"
MEDIA_ROOT = "/app/media"
TIME_ZONE = "UTC"
USE_TZ = True
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "db",
        "NAME": "postgres",
        "USER": "postgres",
        "PASSWORD": os.environ["POSTGRES_PASSWORD"],
        "CONN_MAX_AGE": 60,
    }
}
