import subprocess
import uuid
from contextlib import ExitStack, closing

import pytest
from databases import Servers
from harness import Cluster, Driver, LossyProxy, Upstream
from journal_harness import Control


@pytest.fixture(scope="session")
def upstream():
    with closing(Upstream()) as server:
        yield server


@pytest.fixture(scope="session")
def nodes(tmp_path_factory, upstream):
    cluster = Cluster(tmp_path_factory.mktemp("cluster"), upstream.url)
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


@pytest.fixture(scope="session")
def databases():
    with Servers() as servers:
        yield servers


@pytest.fixture(scope="session")
def control():
    with closing(Control()) as server:
        yield server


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
