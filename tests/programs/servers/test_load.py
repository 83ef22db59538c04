"""Steady concurrent requests, and a graceful restart in the midst of them."""

import contextlib
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from catalog import Server
from harness import fresh_key, wait_for
from lanes import POLICY, Lanes, is_created, send_all
from wire import Request

WRITES = [Request("POST"), Request("PATCH"), Request("POST", body=None), Request("PUT")]
# These take long enough that a stopping server has some in hand.
SLOW_WRITES = [request.plus("X-Sleep: 10") for request in WRITES]


@contextlib.contextmanager
def traffic(lanes, clients=2):
    """Sends writes on each lane for as long as the block runs, and yields the calls by lane."""
    calls, is_over = {lane: [] for lane in lanes}, threading.Event()

    def client(lane):
        for request in itertools.cycle(SLOW_WRITES):
            if is_over.is_set():
                return
            calls[lane].append(lane.send(request))

    with ThreadPoolExecutor(len(lanes) * clients) as pool:
        running = [pool.submit(client, lane) for lane in lanes for _ in range(clients)]
        try:
            yield calls
        finally:
            is_over.set()
    for each in running:
        each.result()


def wait_for_more(calls):
    before = {lane: len(made) for lane, made in calls.items()}
    wait_for(lambda: all(len(made) >= before[lane] + 20 for lane, made in calls.items()))


@pytest.fixture
def spare(own, server):
    """A second server of the same kind."""
    started = own(Server(server.name))
    started.wait_until_ready()
    return started


@pytest.fixture
def balanced(server, spare, nginx, gateway):
    """`balanced(**settings)` returns `Lanes` to both servers. Each setting's value is TOML."""

    def start_lanes(**settings):
        # `oncegate dev` takes several addresses only for a service.
        policy = POLICY + '[[service]]\nname = "shop"\nhosts = ["shop.test"]\n'
        urls = [f"http://127.0.0.1:{it.port}" for it in (server, spare)]
        settings |= {"name": '"shop"', "upstream": urls}
        service = ", ".join(f"{name} = {value}" for name, value in settings.items())
        gate = gateway(server.port, policy, service=f"[{{ {service} }}]")
        return Lanes.of(nginx(server, spare), gate.port)

    return start_lanes


def test_steady_requests_run_once(server, lanes, count):
    via = lanes(server)
    calls = {lane: send_all(lane, WRITES * 50, clients=8) for lane in via}
    for call in [it for it in calls[via.gateway_key][:20] if it.has_key]:
        retry = call.retry()
        assert (retry.is_replay, retry.status, retry.body) == (True, 201, call.reply.body)
    tallies = count("steady", calls, [server], is_created)
    assert all(tally.is_flawless for tally in tallies.values()), tallies


def test_uwsgi_without_options_runs_nothing_twice(own, lanes, count):
    """It can lose requests on a reused connection. In the test above, it has the remedy."""
    server = own(Server("uwsgi", options=[]))
    server.wait_until_ready()
    via = lanes(server)
    calls = {lane: send_all(lane, WRITES * 50, clients=8) for lane in via}
    tallies = count("steady, no options", calls, [server], is_created)
    assert tallies[via.gateway].is_safe and tallies[via.gateway_key].is_safe, tallies


def test_a_running_request_survives_a_restart(server, lanes):
    lane, effect = lanes(server).gateway_key, fresh_key()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(lane.send, Request().plus("X-Sleep: 500"), effect)
        wait_for(lambda: server.ledger()[effect])
        server.restart()
    assert is_created(running.result()), running.result()
    assert running.result().retry().is_replay
    assert server.ledger()[effect] == 1


def test_a_restart_runs_nothing_twice(server, spare, balanced, count):
    """Requests that arrive as the server stops can fail. The next test has the remedy."""
    via = balanced()
    with traffic(via) as calls:
        wait_for_more(calls)
        server.restart()
        wait_for_more(calls)
    tallies = count("restart", calls, [server, spare], is_created)
    assert tallies[via.gateway].is_safe and tallies[via.gateway_key].is_safe, tallies


def test_a_restart_after_draining_loses_nothing(server, spare, balanced, count):
    """nginx has no part in this, because its open-source version has no health check."""
    via = balanced(health_check='{ path = "/health" }')
    with traffic([via.gateway, via.gateway_key]) as calls:
        wait_for_more(calls)
        server.drain()
        server.restart()
        served = server.ledger().total()
        wait_for(lambda: server.ledger().total() >= served + 20)
    tallies = count("restart, drained", calls, [server, spare], is_created)
    assert all(tally.is_flawless for tally in tallies.values()), tallies
