"""A Django application for host_harness.py. Its view calls `run`, since WSGI has no middleware.

With REDIS_URL, the view waits for a Celery task instead, which calls `run`.
"""

import json
import logging
import os
from urllib.request import urlopen

import oncegate
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import JsonResponse
from django.urls import path

logging.basicConfig(level=logging.INFO)
settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    ROOT_URLCONF=__name__,
)
client = oncegate.Client(os.environ["ONCEGATE_URL"], "dev")


def query():
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")


def charge(order):
    query()
    with urlopen(os.environ["PROVIDER_URL"], json.dumps(order).encode()) as response:
        return json.load(response)


def pay_once(key, order):
    try:
        receipt = client.run("hosted", key, order, lambda grant: charge(order))
    except oncegate.OncegateError as error:
        return {}, error.problem["status"], {"idempotency-problem": error.code}
    query()
    return receipt, 201, {}


def pay(request):
    body, status, headers = perform(request.headers["idempotency-key"], json.loads(request.body))
    return JsonResponse(body, status=status, headers=headers)


if broker := os.environ.get("REDIS_URL"):
    from celery import Celery

    celery = Celery(broker=broker, backend=broker)
    task = celery.task(pay_once, acks_late=True)

    def perform(key, order):
        return task.delay(key, order).get()
else:
    perform = pay_once

if os.environ.get("USE_BEFORE_FORK"):
    client.run("hosted", "start-up", None, lambda grant: None)

urlpatterns = [path("pay", pay)]
application = get_wsgi_application()
