"""Fixtures that start programs in the test's directory, and stop them after the test."""

import os

import pytest
from harness import ROOT, Api, Gateway, Process
from proxies import Proxies


@pytest.fixture
def own():
    """`own(server)` returns the server, and stops it after the test."""
    servers = []

    def add(server):
        servers.append(server)
        return server

    yield add
    for server in reversed(servers):
        server.stop()
        if isinstance(server, Process):
            # pytest shows this if the test has failed.
            print(f"-- {server.log.name}\n{server.output()[-2000:]}")


@pytest.fixture
def start(own, tmp_path):
    """`start(command, port=None, env=None)` returns a `Process`."""
    return lambda command, port=None, env=None: own(Process(command, tmp_path, port, env))


@pytest.fixture
def gateway(own, tmp_path):
    """`gateway(upstream, policy=MONEY, **settings)` returns a `Gateway` that is ready."""

    def start_gateway(*arguments, **settings):
        started = own(Gateway(tmp_path, *arguments, **settings))
        started.wait_until_ready()
        return started

    return start_gateway


@pytest.fixture
def previous():
    """The previous release's binary."""
    return ROOT / (os.environ.get("ONCEGATE_PREVIOUS") or pytest.skip("needs ONCEGATE_PREVIOUS"))


@pytest.fixture
def api(own):
    return own(Api())


@pytest.fixture
def proxies(start, tmp_path):
    return Proxies(start, tmp_path)
