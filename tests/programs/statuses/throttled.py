"""A view of Django REST framework that admits one charge in two seconds.

usage: throttled.py PORT     (the module `marking` has the view's method `throttled`)
"""

import sys
from wsgiref.simple_server import make_server

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.urls import path
from marking import Marking

settings.configure(
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    REST_FRAMEWORK={"DEFAULT_AUTHENTICATION_CLASSES": [], "UNAUTHENTICATED_USER": None},
)
application = get_wsgi_application()


def view():
    from rest_framework.exceptions import Throttled
    from rest_framework.response import Response
    from rest_framework.throttling import SimpleRateThrottle
    from rest_framework.views import APIView

    class Throttle(SimpleRateThrottle):
        rate = "any"

        def parse_rate(self, rate):
            return 1, 2

        def get_cache_key(self, request, view):
            return "everybody"

    class Payment(Marking, APIView):
        throttle_classes = (Throttle,)

        def post(self, request):
            print("charged", request.headers["idempotency-key"], flush=True)
            if request.path.endswith("/mail"):
                raise Throttled(wait=1)
            return Response(status=201)

    return Payment.as_view()


urlpatterns = [path("limited", view()), path("limited/mail", view())]
make_server("127.0.0.1", int(sys.argv[1]), application).serve_forever()
