"""txserf inside Buildbot, Celery, Django, FastAPI, Flask, Scrapy and twistd."""
