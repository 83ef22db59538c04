"""The stored form of the objects that providers' libraries, HTTP clients and drivers return.

Such an object is stored as its response's fields and a tag. Its request and its client, which has
the API key, are left out.
"""

import base64
import json
from importlib import import_module
from types import SimpleNamespace
from typing import Any

from ..._errors import JsonObject
from ..core.values import TAG
from .private import warn_of_change

_RESPONSE_HEADERS = ("content-type", "location", "retry-after")


def packages(value: object) -> set[str]:
    """Libraries are recognised by their classes' packages, so that none has to be imported."""
    return {kind.__module__.partition(".")[0] for kind in type(value).__mro__}


def flatten(value: Any) -> object:
    if type(value).__module__ == "builtins":
        return value
    for kind in type(value).__mro__:
        match kind.__module__.partition(".")[0], kind.__name__:
            case "stripe", "StripeObject":
                return json.loads(str(value)) | {TAG: ["stripe", value.stripe_account]}
            case "Adyen", "AdyenResult":
                fields = {it: getattr(value, it) for it in ("message", "status_code", "psp")}
                return fields | {TAG: ["adyen"]}
            case "sqlalchemy", "CursorResult" if not value.returns_rows:
                return {"rowcount": value.rowcount, TAG: ["cursor"]}
            case "psycopg" | "sqlite3", "Cursor" | "AsyncCursor" if value.description is None:
                return {"rowcount": value.rowcount, TAG: ["cursor"]}
            case "django", "Promise":  # A lazy translation.
                return str(value)
            case "httpx" | "requests" as library, "Response":
                headers = {it: value.headers[it] for it in _RESPONSE_HEADERS if it in value.headers}
                fields = {"status": value.status_code, "headers": headers, "body": value.content}
                return fields | {TAG: [library]}
    return value


def revive(tag: object, fields: JsonObject) -> object:
    match tag:
        case ["stripe", account]:
            mode = {"api_mode": "V2"} if str(fields.get("object")).startswith("v2.") else {}
            stripe = import_module("stripe")
            home = stripe if hasattr(stripe, "convert_to_stripe_object") else stripe.util
            return home.convert_to_stripe_object(fields, stripe_account=account, **mode)
        case ["cursor"]:
            return SimpleNamespace(**fields)
        case ["adyen"]:
            raw = json.dumps(fields["message"])
            return import_module("Adyen.client").AdyenResult(**fields, raw_response=raw)
        case ["httpx"]:
            httpx, body = import_module("httpx"), base64.b64decode(fields["body"])
            response = httpx.Response(fields["status"], headers=fields["headers"], content=body)
            response.request = httpx.Request("POST", "")  # `raise_for_status` needs one.
            return response
        case ["requests"]:
            response = (requests := import_module("requests")).Response()
            response.status_code = fields["status"]
            response.headers.update(fields["headers"])
            response.encoding = requests.utils.get_encoding_from_headers(response.headers)
            response._content = body = base64.b64decode(fields["body"])
            if response.content != body:
                warn_of_change("requests' Response._content", "a recorded response has no body")
            return response
    return fields
