"""A WSGI application that answers at once, and then cleans up for CLEANUP_SECONDS."""

import os
import time

CLEANUP = float(os.environ["CLEANUP_SECONDS"])


class Body(list):
    """Frameworks run their hooks for the end of a request in `close`, which delays uWSGI's FIN."""

    def close(self):
        if CLEANUP:
            time.sleep(CLEANUP)


def application(environ, start_response):
    environ["wsgi.input"].read()
    start_response("200 OK", [("Content-Type", "application/json"), ("Content-Length", "2")])
    return Body([b"{}"])
