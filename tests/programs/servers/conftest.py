"""Fixtures that put nginx and the gateway in front of a server, and the table of results."""

import pytest
from catalog import NAMES, Server
from harness import free_port
from lanes import POLICY, Lanes, Tally

COLUMNS = ["nginx", "nginx, key", "gateway", "gateway, key"]


@pytest.fixture(scope="session", params=NAMES)
def server(request):
    """Each server in turn. The tests share it, so one that stops a server starts it again."""
    started = Server(request.param)
    try:
        started.wait_until_ready()
        yield started
    finally:
        started.stop()


@pytest.fixture
def nginx(proxies):
    """`nginx(*servers, directives="")` returns the port of an nginx with few changes.

    It passes `Host` on, takes uploads of any size, and speaks HTTP/2 to clients that do.
    """

    def start_nginx(*servers, directives=""):
        name = f"api{free_port()}"
        members = "".join(f"server 127.0.0.1:{server.port};" for server in servers)
        location = f"proxy_pass http://{name}; proxy_set_header Host $http_host; {directives}"
        site = f"http2 on; client_max_body_size 0; location / {{ {location} }}"
        return proxies.nginx("newer", site, block=f"upstream {name} {{ {members} }}")

    return start_nginx


@pytest.fixture
def lanes(nginx, gateway):
    """`lanes(server, directives="", **settings)` starts both proxies, and returns `Lanes`.

    `directives` are nginx's, and `settings` are the gateway's.
    """

    def start_lanes(server, directives="", **settings):
        gate = gateway(server.port, POLICY, **settings)
        return Lanes.of(nginx(server, directives=directives), gate.port)

    return start_lanes


@pytest.fixture
def count(record_property):
    """`count(traffic, calls, servers, is_answer)` adds a row to the table.

    `calls` has those of each lane. This returns the `Tally` of each lane, by the same keys.
    """

    def add_row(traffic, calls, servers, is_answer):
        tallies = {lane: Tally.of(made, servers, is_answer) for lane, made in calls.items()}
        cells = {str(lane): str(tally) for lane, tally in tallies.items()}
        record_property("row", [servers[0].name, traffic, *(cells.get(it, "") for it in COLUMNS)])
        return tallies

    return add_row


def pytest_terminal_summary(terminalreporter):
    reports = [*terminalreporter.getreports("passed"), *terminalreporter.getreports("failed")]
    reports.sort(key=lambda report: report.start)
    rows = [value for it in reports for name, value in it.user_properties if name == "row"]
    if not rows:
        return
    rows.insert(0, ["server", "traffic", *COLUMNS])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    terminalreporter.section("executions/requests")
    for row in rows:
        terminalreporter.line("  ".join(map(str.ljust, row, widths)).rstrip())
