"""The settings of a minimal Django project. txserf needs none."""

from pathlib import Path

ALLOWED_HOSTS = ["127.0.0.1"]
CACHES = {  # all processes of a machine share this cache
    "default": {
        "BACKEND": "django.core.cache.backends.filebased.FileBasedCache",
        "LOCATION": Path(__file__).with_name("cache"),
    }
}
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"
SECRET_KEY = "only for this example"
