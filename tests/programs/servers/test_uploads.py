"""A server that refuses an upload before it has read the body."""

from lanes import is_created, send_all
from wire import Request

UPLOAD = Request("POST", "/refuse", body=b"x" * 8_000_000)


def is_refusal(call):
    return (call.reply.status, call.reply.body) == (401, b"refused")


def test_an_early_refusal_reaches_the_client(server, lanes, count):
    via = lanes(server, max_request_body="8MiB")
    # gunicorn's reset races with its response, so it gets enough tries to lose that race.
    uploads = [UPLOAD] * (40 if server.name == "gunicorn" else 10)
    calls = {lane: send_all(lane, uploads, clients=1) for lane in via}
    tallies = count("early 401", calls, [server], is_refusal)
    assert tallies[via.gateway].is_flawless and tallies[via.gateway_key].is_flawless, tallies

    # A 401 releases the key, and leaves nothing on a connection to spoil the next request.
    assert is_refusal(via.gateway_key.send(UPLOAD, calls[via.gateway_key][-1].effect))
    assert is_created(via.gateway_key.send(Request()))
