"""Handlers that raise an error before, during and after their response."""

from lanes import is_created, send_all
from wire import Request


def writes(path):
    return [Request("POST", path), Request("POST", path, body=None), Request("PUT", path)]


def send_failing(lane, path):
    """Each write follows one that succeeds, and so may find a connection to reuse."""
    requests = [request for write in writes(path) for request in (Request(), write)]
    return send_all(lane, requests, clients=1)[1::2]


def send_with_late_errors(lane):
    """Each write is followed by an order, which is still running when the error is raised."""
    order = Request().plus("X-Sleep: 100")
    requests = [request for write in writes("/raise-after") for request in (write, order)]
    return send_all(lane, requests, clients=1)


def test_an_error_before_the_response(server, lanes, count):
    via = lanes(server)
    calls = {lane: send_failing(lane, "/raise-before") for lane in via}
    # Go closes the connection. The other servers answer 500.
    expected = 502 if server.name == "go" else 500
    tallies = count("error before", calls, [server], lambda call: call.reply.status == 500)
    for lane in (via.gateway, via.gateway_key):
        assert [call.reply.status for call in calls[lane]] == [expected] * 3
        assert tallies[lane].is_safe and tallies[lane].ran == 3, tallies
    for call in [it for it in calls[via.gateway_key] if it.has_key]:
        retry = call.retry()
        assert retry.code == "outcome-indeterminate" if server.name == "go" else retry.is_replay
        assert server.ledger()[call.effect] == 1


def test_a_broken_response_does_not_look_complete(server, lanes, count):
    via = lanes(server)
    calls = {lane: send_failing(lane, "/raise-during") for lane in via}

    def looks_complete(call):
        return call.reply.status == 200 and call.reply.is_complete

    tallies = count("error during", calls, [server], looks_complete)
    for lane in (via.gateway, via.gateway_key):
        # A server that ends such a body normally gives neither proxy a way to tell.
        assert tallies[lane].failed == tallies[via.nginx].failed, tallies
        assert tallies[lane].is_safe and tallies[lane].ran == 3, tallies


def test_an_error_after_the_response_runs_nothing_twice(server, lanes, count):
    """It can fail the next request on the same connection. The next test has the remedy."""
    via = lanes(server)
    calls = {lane: send_with_late_errors(lane) for lane in via}
    tallies = count("error after", calls, [server], is_created)
    assert tallies[via.gateway].is_safe and tallies[via.gateway_key].is_safe, tallies


def test_an_error_after_the_response_loses_nothing_without_reuse(server, lanes, count):
    via = lanes(server, upstream_idle_timeout="0s")
    ours = [via.gateway, via.gateway_key]
    calls = {lane: send_with_late_errors(lane) for lane in ours}
    tallies = count("error after, no reuse", calls, [server], is_created)
    assert all(tally.is_flawless for tally in tallies.values()), tallies
