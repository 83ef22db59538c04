import os
import re
import subprocess
import uuid
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path

import pytest
from databases import Relay, Servers, connect, query
from harness import EXHAUSTIVE, Cluster, Driver, LossyProxy, Upstream
from host_harness import Host, Provider
from journal_harness import (
    COMPACT_VARIANTS,
    FULL_VARIANTS,
    Application,
    Control,
    Request,
    create_database,
)
from oncegate.journal import Journal, schema

# The words in a test's ID that tell which client it needs.
CLIENTS = {it: it for it in ("python", "typescript", "rust", "go", "java")}
CLIENTS |= {"asyncio": "python", "bullmq": "typescript"}


def is_selected(item: pytest.Item) -> bool:
    if item.get_closest_marker("on_demand") and os.environ.get("ON_DEMAND") != "1":
        return False
    variant = item.callspec.params.get("app") if hasattr(item, "callspec") else None
    if variant in COMPACT_VARIANTS and not item.get_closest_marker("compact"):
        return False
    for text in (item.name.partition("[")[2], item.nodeid, "python"):
        if needed := {CLIENTS[it] for it in re.findall("[a-z]+", text) if it in CLIENTS}:
            break
    return needed <= set(os.environ.get("LANGUAGES", "").split() or CLIENTS)


def axes(item: pytest.Item) -> list[tuple[str, list[object]]]:
    """The test's parameters, with all their values."""
    given = {it.args[0]: list(it.args[1]) for it in item.iter_markers("parametrize")}
    return [(it, given.get(it, FULL_VARIANTS + COMPACT_VARIANTS)) for it in item.callspec.params]


def is_in_sample(item: pytest.Item) -> bool:
    """The sample is a diagonal of the test's parameters, so that their values take turns."""
    if EXHAUSTIVE or not item.get_closest_marker("sampled"):
        return True
    case = item.callspec
    turn = sum(values.index(case.params[name]) for name, values in axes(item))
    turn += len(item.originalname)  # Tests begin at different values.
    return case.params.get("app") in FULL_VARIANTS or turn % 3 == 0


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items[:] = [it for it in items if is_selected(it) and is_in_sample(it)]


def fail_unlisted_skip(report: pytest.TestReport | pytest.CollectReport) -> None:
    """CI lists the skips that it allows, so that a missing tool or commit cannot hide a test."""
    allowed = os.environ.get("ALLOWED_SKIPS")
    if not allowed or not report.skipped or not isinstance(report.longrepr, tuple):
        return

    reason = report.longrepr[2].removeprefix("Skipped: ")
    skip = f"{Path(report.fspath).name}: {reason}"
    if not any(fnmatchcase(skip, line) for line in Path(allowed).read_text().splitlines()):
        report.outcome = "failed"
        report.longrepr = f'{allowed} does not allow the skip "{skip}"'


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    fail_unlisted_skip(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    fail_unlisted_skip(report)
    return report


@pytest.fixture(scope="session")
def upstream():
    with closing(Upstream()) as server:
        yield server


@pytest.fixture(scope="session")
def nodes(tmp_path_factory, upstream):
    """Three nodes of a debug build use a tenth of a core even while they are idle."""
    cluster = Cluster(tmp_path_factory.mktemp("cluster"), upstream.url, 3 if EXHAUSTIVE else 1)
    yield cluster
    cluster.kill(*cluster.nodes)


@pytest.fixture
def cluster(nodes):
    nodes.start()
    return nodes


@pytest.fixture
def proxy(cluster):
    with closing(LossyProxy(cluster.endpoints[0])) as server:
        yield server


@pytest.fixture
def spawn(cluster, language):
    with ExitStack() as stack:
        yield lambda endpoints=cluster.endpoints, **options: stack.enter_context(
            closing(Driver(language, endpoints, **options))
        )


@pytest.fixture
def start_host(cluster):
    """Takes a command, and the options of `Host`."""
    with closing(Provider()) as provider, ExitStack() as stack:
        yield lambda command, endpoint=cluster.endpoints[0], **options: stack.enter_context(
            closing(Host(command, endpoint, provider, **options))
        )


@pytest.fixture(scope="session")
def databases():
    with Servers() as servers:
        yield servers


@pytest.fixture(scope="session")
def control():
    with closing(Control()) as server:
        yield server


@pytest.fixture(scope="session", params=FULL_VARIANTS + COMPACT_VARIANTS)
def app(
    request: pytest.FixtureRequest, databases: Servers, control: Control
) -> Iterator[Application]:
    """A journal application, with a relay in front of its database."""
    database = create_database(databases, request.param)
    with (
        closing(Relay()) as relay,
        closing(Application(request.param, relay.in_front_of(database), control)) as app,
    ):
        app.variant, app.database, app.relay = request.param, database, relay
        yield app


@pytest.fixture
def new(app: Application, control: Control) -> Callable[[], Request]:
    return lambda: Request(app, control)


@pytest.fixture
def it(new: Callable[[], Request]) -> Request:
    return new()


@pytest.fixture
def url(request: pytest.FixtureRequest, databases: Servers) -> str:
    """A new database with the journal's tables."""
    url = databases.create(getattr(request, "param", "postgresql"))
    for statement in [*schema(url.partition(":")[0]), "CREATE TABLE payments (id integer)"]:
        query(url, statement)
    return url


@pytest.fixture
def journal(url: str) -> Journal:
    return Journal(partial(connect, url))


@pytest.fixture
def key():
    return uuid.uuid4().hex


@pytest.fixture(scope="session")
def certificates(tmp_path_factory):
    """A directory with `ca.pem`, and a `server.pem` for 127.0.0.1 that it signed."""
    directory = tmp_path_factory.mktemp("tls")
    create = "openssl req -x509 -nodes -days 2 -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    for options in (
        "-subj /CN=ca -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign",
        "-subj /CN=server -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key"
        " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
    ):
        subprocess.run(f"{create} {options}".split(), cwd=directory, check=True)
    return directory
