"""Finds what the gateway alters in a message, by comparing it with what nginx delivers."""

import collections

# Each proxy frames a message in its own way.
FRAMING = {"connection", "keep-alive", "transfer-encoding", "content-length", "te", "trailer"}
# nginx writes these itself.
NGINX_RESPONSE = {"server", "date"}
# These are from docs/reference/gateway.md, as are all names that begin with "idempoten".
GATEWAY_RESPONSE = {"x-accel-buffering"}
GATEWAY_REQUEST = {"x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "forwarded"}
GATEWAY_REQUEST |= {"via", "cdn-loop"}
GATEWAY_KEYED_REQUEST = {"x-request-id", "accept-encoding"}


def fields(pairs, ignored):
    """The values of each name in their order. The order and the case of names carry no meaning."""
    values = collections.defaultdict(list)
    for name, value in pairs:
        if name.lower() not in ignored and not name.lower().startswith("idempoten"):
            values[name.lower()].append(value.strip(" \t"))
    return values


def response_parts(call):
    reply = call.reply
    parts = fields(reply.headers, FRAMING | NGINX_RESPONSE | GATEWAY_RESPONSE)
    # Here the length describes the resource, and frames nothing.
    if call.request.method == "HEAD":
        parts["content-length"] = reply.header("content-length")
    return parts | {
        "status": reply.status,
        "reason": reply.reason,
        "body": reply.body,
        "complete": reply.is_complete,
    }


def request_parts(call):
    """The parts of the request as its handler saw it, from a response that describes it."""
    if call.reply.status != 200:
        return {"status": "refused"}
    head, _, body = call.reply.body.partition(b"\n\n")
    first, *lines = head.decode("latin-1").split("\n")
    ignored = FRAMING | GATEWAY_REQUEST | {"x-effect"}
    if call.has_key:
        ignored |= GATEWAY_KEYED_REQUEST
    if isinstance(call.request.body, bytes):
        ignored -= {"content-length"}
    parts = fields((line.partition(": ")[::2] for line in lines), ignored)
    return parts | {"status": "served", "request line": first, "body": body}


def differences(theirs, ours):
    """Each part that differs, with both values. If the status differs, the rest follows from it."""
    # What does not get through nginx is no measure.
    if theirs["status"] in (0, "refused"):
        return {}
    names = ["status"] if theirs["status"] != ours["status"] else sorted(theirs | ours)
    return {
        name: f"nginx {theirs.get(name)!r:.200}, gateway {ours.get(name)!r:.200}"
        for name in names
        if theirs.get(name) != ours.get(name)
    }


def assert_alike(via, cases, parts, expected):
    """Sends each of the named `cases` on each lane, and returns the calls by lane.

    `expected(case, has_key)` has the names of the parts that may differ. A difference in "status"
    covers the whole message.
    """
    calls = {lane: [lane.send(request) for request in cases.values()] for lane in via}
    found = []
    for nginx, gateway in [(via.nginx, via.gateway), (via.nginx_key, via.gateway_key)]:
        for case, theirs, ours in zip(cases, calls[nginx], calls[gateway], strict=True):
            for part, text in differences(parts(theirs), parts(ours)).items():
                if part not in expected(case, ours.has_key):
                    found.append(f"{case} ({gateway}): {part}: {text} {ours.reply.code}")
    assert not found, "\n".join(["the gateway differs from nginx:", *found])
    return calls
