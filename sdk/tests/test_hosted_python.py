"""The Python library in real servers, under green threads and behind timeout layers."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from harness import HERE, TIMEOUT, LossyProxy, free_ports
from host_harness import LEFT_UNKNOWN, PAID_ONCE
from test_recipes import running

on_demand = pytest.mark.on_demand

# scripts/hosts/python.sh installs these.
EXTRAS = Path(os.environ.get("ONCEGATE_TOOLS", "")) / "python-hosts"
SEARCH_PATH = [os.environ.get("PYTHONPATH", ""), str(EXTRAS), *sys.path]
WITH_EXTRAS = {"PYTHONPATH": os.pathsep.join(SEARCH_PATH)}
FORKED = WITH_EXTRAS | {"USE_BEFORE_FORK": "1"}

UVICORN = [sys.executable, "-m", "uvicorn", "hosted_asgi:app", "--port", "{port}"]
GUNICORN = [sys.executable, "-m", "gunicorn", "--bind", "127.0.0.1:{port}", "--no-control-socket"]
DJANGO = "hosted_django:application"
UWSGI = [EXTRAS / "bin/uwsgi", "--http-socket", "127.0.0.1:{port}", "--module", DJANGO]
# By default, SIGTERM makes uWSGI kill its workers.
UWSGI += ["--master", "--processes", "2", "--hook-master-start"]
UWSGI += ["unix_signal:15 gracefully_kill_them_all"]
# Otherwise, a worker can inherit a lock that a thread of the master holds.
UWSGI += ["--py-call-uwsgi-fork-hooks"]
ASGI_WORKER = ["--worker-class", "uvicorn.workers.UvicornWorker", "hosted_asgi:app"]
GEVENT_WORKER = ["--worker-class", "gevent", DJANGO]
# Django itself needs the patch before it is preloaded.
PATCHED_GUNICORN = [sys.executable, "-m", "gevent.monkey", "--module", *GUNICORN[2:]]
# By default, SIGTERM ends waitress without waiting for its threads.
WAITRESS = """
import signal, sys, waitress, hosted_django
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
waitress.serve(hosted_django.application, listen="127.0.0.1:{port}")
"""
HOSTS = {
    "uvicorn": (UVICORN, {}),
    "gunicorn preload": ([*GUNICORN, "--preload", "--workers", "2", DJANGO], FORKED),
    "gunicorn preload asgi": ([*GUNICORN, "--preload", "--workers", "2", *ASGI_WORKER], {}),
    "gunicorn gevent": ([*GUNICORN, *GEVENT_WORKER], {}),
    "gunicorn gevent preload": ([*PATCHED_GUNICORN, "--preload", *GEVENT_WORKER], FORKED),
    "uwsgi": (UWSGI, FORKED),
    "waitress": ([sys.executable, "-c", WAITRESS], WITH_EXTRAS),
}


@on_demand
@pytest.mark.parametrize("name", HOSTS)
def test_server_pays_once(start_host, name):
    command, env = HOSTS[name]
    host = start_host(command, cwd=HERE, env=env)
    assert host.retry() == host.another_body() == host.timeout() == host.shutdown() == PAID_ONCE


@on_demand
def test_mangum_pays_once(start_host, key):
    host = start_host([sys.executable, "hosted_lambda.py"], cwd=HERE, env=WITH_EXTRAS)
    assert host.retry() == host.another_body() == host.shutdown() == PAID_ONCE
    # One instance runs no retry beside its invocation.
    with host.provider.holding(key):
        host.pay_and_leave(key)
    assert host.counts(key) == PAID_ONCE


@on_demand
def test_celery_prefork_pays_once(start_host, tmp_path):
    port = str(next(free_ports()))
    broker = ["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", ""]
    server = " ".join([*GUNICORN, "--workers", "2", DJANGO])
    worker = f"{sys.executable} -m celery --app hosted_django:celery worker --concurrency 2"
    # SIGTERM reaches the worker.
    command = ["sh", "-c", f"{server} & exec {worker} --without-mingle"]
    with running(*broker, cwd=tmp_path):
        host = start_host(
            command, cwd=HERE, env=FORKED | {"REDIS_URL": f"redis://127.0.0.1:{port}"}
        )
        assert host.retry() == host.another_body() == host.timeout() == host.shutdown() == PAID_ONCE


@on_demand
@pytest.mark.parametrize("layer", ["fail_after", "wait_for"])
def test_timeout_around_a_thread_leaves_the_outcome_unknown(start_host, layer):
    host = start_host(UVICORN, cwd=HERE, path="/money", env={"LAYER": layer})
    assert host.retry() == host.another_body() == host.shutdown() == PAID_ONCE
    assert host.timeout(has_layer=True) == LEFT_UNKNOWN
    host.path = "/cautious"
    assert host.timeout(has_layer=True) == LEFT_UNKNOWN
    host.path = "/pay"
    assert host.timeout(has_layer=True) == LEFT_UNKNOWN


def test_django_works_under_gevent(start_host, cluster, key):
    # A name makes the event loop use its resolver's threads, and the log makes it take locks.
    endpoint = cluster.endpoints[0].replace("127.0.0.1", "localhost")
    host = start_host(HOSTS["gunicorn gevent"][0], endpoint, cwd=HERE)
    assert host.retry() == host.another_body() == host.timeout() == PAID_ONCE
    with ThreadPoolExecutor(16) as pool:
        assert set(pool.map(host.counts, [f"{key}-{n}" for n in range(32)])) == {PAID_ONCE}


def run_program(program, *arguments):
    command = [sys.executable, "-c", program, *map(str, arguments)]
    env = os.environ | WITH_EXTRAS
    return subprocess.check_output(command, env=env, text=True, timeout=TIMEOUT).split()


def test_gevent_process_exits_after_resolving_a_name(cluster, key):
    program = """if True:
        from gevent import monkey
        monkey.patch_all()
        import sys, oncegate

        print(oncegate.Client(sys.argv[1], "dev").run("jobs", sys.argv[2], 1, lambda grant: 7))
    """
    endpoint = cluster.endpoints[0].replace("127.0.0.1", "localhost")
    assert run_program(program, endpoint, key) == ["7"]


@on_demand
def test_gevent_keeps_a_lease_over_tls_while_its_hub_is_blocked(cluster, certificates, key):
    program = """if True:
        from gevent import monkey
        monkey.patch_all()
        import ssl, sys, oncegate

        def work(grant):
            monkey.get_original("time", "sleep")(6)
            return grant.lease_lost

        tls = ssl.create_default_context(cafile=sys.argv[2])
        with oncegate.Client(sys.argv[1], "dev", ssl_context=tls) as client:
            print(client.run("short", sys.argv[3], 1, work))
            items = [(f"{sys.argv[3]}-{n}", 1) for n in range(300)]
            print(sum(client.run_batch("jobs", items, lambda grant, payload: payload)))
    """
    with closing(LossyProxy(cluster.endpoints[0], certificates)) as proxy:
        assert run_program(program, proxy.url, certificates / "ca.pem", key) == ["False", "300"]


@on_demand
def test_eventlet_is_refused_only_beside_a_django_database(cluster, key):
    program = """if True:
        import eventlet
        eventlet.monkey_patch()
        import sys, oncegate
        from django.conf import settings

        if sys.argv[3] == "django":
            database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
            settings.configure(DATABASES={"default": database})
        with oncegate.Client(sys.argv[1], "dev") as client:
            for result in (1, 2):
                try:
                    print(client.run("jobs", sys.argv[2], 1, lambda grant: result))
                except oncegate.OncegateError as error:
                    print(str(error).split()[-1])
    """
    assert run_program(program, cluster.endpoints[0], key, "django") == ["gevent", "gevent"]
    assert run_program(program, cluster.endpoints[0], key, "plain") == ["1", "1"]


@on_demand
def test_the_loaded_relations_of_a_sqlmodel_result_are_not_searched():
    program = """if True:
        import itertools, sys
        from oncegate.testing import InMemoryClient
        from sqlmodel import Field, Relationship, Session, SQLModel, create_engine

        class Link(SQLModel, table=True):
            order: int = Field(foreign_key="order.id", primary_key=True)
            item: int = Field(foreign_key="item.id", primary_key=True)

        class Order(SQLModel, table=True):
            id: int | None = Field(None, primary_key=True)
            items: list["Item"] = Relationship(back_populates="orders", link_model=Link)

        class Item(SQLModel, table=True):
            id: int | None = Field(None, primary_key=True)
            orders: list[Order] = Relationship(back_populates="items", link_model=Link)

        def count(*_, calls=itertools.count()):
            if next(calls) > 10_000:
                sys.exit("too many calls")

        SQLModel.metadata.create_all(engine := create_engine("sqlite://"))
        with Session(engine) as db, InMemoryClient() as client:
            items = [Item() for _ in range(6)]
            db.add_all(orders := [Order(items=items) for _ in range(6)])
            db.commit()
            assert all(len(item.orders) == 6 for order in orders for item in order.items)
            sys.setprofile(count)
            print(client.run("jobs", 1, 1, lambda grant: orders[0]) == {"id": orders[0].id})
            sys.setprofile(None)
    """
    assert run_program(program) == ["True"]
