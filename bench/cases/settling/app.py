# mypy: disable-error-code="import-not-found,import-untyped"
"""A Django shop that knows nothing of idempotency keys, with the guide's lookup."""

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import urlopen

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection, transaction
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path

View = Callable[[HttpRequest], HttpResponse]

settings.configure(
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    MIDDLEWARE=[f"{__name__}.maintenance_mode", "django.middleware.common.CommonMiddleware"],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "HOST": "127.0.0.1",
            "NAME": "postgres",
            "USER": "shop",
        }
    },
)


def maintenance_mode(view: View) -> View:
    """Like Laravel's, it answers every method and path while a file exists."""

    def respond(request: HttpRequest) -> HttpResponse:
        return HttpResponse("Be right back", status=503) if Path("down").exists() else view(request)

    return respond


def provider(target: str, body: bytes | None = None) -> Any:
    with urlopen(os.environ["PROVIDER_URL"] + target, body, timeout=30) as response:
        return json.load(response)


def pay(request: HttpRequest) -> HttpResponse:
    if request.method != "POST":
        return HttpResponse(status=405)

    order = json.loads(request.body)["order_id"]
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("INSERT INTO payments (order_id) VALUES (%s) RETURNING id", [order])
        (payment,) = cursor.fetchone()
        provider("/charges", json.dumps({"order_id": order}).encode())
    return JsonResponse({"payment": payment, "order_id": order}, status=201)


def look_up(request: HttpRequest) -> HttpResponse:
    order = request.GET["order_id"]
    if not provider("/charges?" + urlencode({"order_id": order}))["charges"]:
        return JsonResponse({"paid": False})

    with connection.cursor() as cursor:
        cursor.execute("SELECT 1 FROM payments WHERE order_id = %s", [order])
        return JsonResponse({"paid": True if cursor.fetchone() else None})


urlpatterns = [path("payments", pay), path("internal/paid", look_up)]
application = get_wsgi_application()
