"""An event stream whose client leaves after the first event."""

from harness import fresh_key, wait_for
from lanes import Call
from wire import Reply, Request, connect

# A minute's worth, which only a closed connection can end in time.
ENDLESS = Request("POST", "/events", ("X-Events: 1200",))
SHORT = Request("POST", "/events", ("X-Events: 10",))


def leave_early(lane, request, server):
    """Reads the first event, leaves, and waits until the handler has ended."""
    effect = fresh_key()
    with connect(lane.port) as connection, connection.makefile("rb") as stream:
        connection.sendall(bytes(lane.label(request, effect)))
        assert b"data: 0\n" in stream, lane
        assert not server.ledger()[f"{effect}:ended"], f"{lane} held the first event back"
    wait_for(lambda: server.ledger()[f"{effect}:ended"], timeout=10)
    return Call(lane, request, effect, Reply(200))


def test_a_client_leaves_its_stream(server, lanes, count):
    via = lanes(server)
    # With a key, the gateway reads the rest, so that a retry gets all of it.
    requests = dict.fromkeys(via, ENDLESS) | {via.gateway_key: SHORT}
    calls = {lane: [leave_early(lane, request, server)] for lane, request in requests.items()}
    retry = calls[via.gateway_key][0].retry()
    assert retry.is_replay and retry.is_complete, retry
    assert retry.body == b"".join(b"data: %d\n\n" % number for number in range(10))
    tallies = count("stream left", calls, [server], lambda call: True)
    assert all(tally.is_flawless for tally in tallies.values()), tallies
