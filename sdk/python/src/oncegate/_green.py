"""Keeps the client's event loop out of the thread that runs the application's green threads.

After a monkey patch, `threading.Thread` makes a green thread. Python knows one running loop for
each real thread, so the whole application would seem to be asynchronous, and Django would refuse
every query. Under gevent, the loop therefore gets a real thread. eventlet's locks, such as those of
the logging handlers, cannot be shared with one.
"""

import asyncio
import os
import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from importlib import import_module
from typing import ParamSpec, TypeVar

from ._errors import OncegateError

Action = Callable[[], object]
P = ParamSpec("P")
T = TypeVar("T")


class _Greenlets(ThreadPoolExecutor):
    """Resolves the loop's host names. asyncio accepts only a subclass of this pool.

    The pool's own workers would be green threads of the loop's thread, and Python's attempt to join
    them from the main thread would keep the process from exiting.
    """

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(fn(*args, **kwargs))
            except Exception as error:
                future.set_exception(error)

        import_module("gevent").spawn(run)
        return future


def uses_gevent() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_module_patched("threading"))


def start_in_real_thread() -> asyncio.AbstractEventLoop:
    """The thread creates the loop, because gevent ties a selector and its sockets to their hub."""
    original = import_module("gevent.monkey").get_original
    created = original("queue", "SimpleQueue")()

    def run() -> None:
        try:
            loop = asyncio.new_event_loop()
        except Exception as error:
            created.put(error)
            return
        loop.set_default_executor(_Greenlets())
        created.put(loop)
        loop.run_forever()
        loop.close()

    original("_thread", "start_new_thread")(run, ())
    result: asyncio.AbstractEventLoop | Exception = created.get()
    if isinstance(result, Exception):
        raise result
    return result


def messenger() -> Callable[[Action], None]:
    """Return a function with which another thread can run one action in this one."""
    gevent = import_module("gevent")
    actions: list[Action] = []
    # This is gevent's way to wake a thread. Until then, it also keeps the hub from exiting.
    watcher = gevent.get_hub().loop.async_()

    def receive() -> None:
        watcher.close()
        gevent.spawn(actions.pop())

    def send(action: Action) -> None:
        actions.append(action)
        watcher.send()

    watcher.start(receive)
    return send


def require_supported() -> None:
    patcher = sys.modules.get("eventlet.patcher")
    if patcher and patcher.is_monkey_patched("thread") and _django_refuses_loops():
        raise OncegateError(
            "under eventlet, Django would refuse every query once this client has run; use gevent"
        )


def _django_refuses_loops() -> bool:
    if "django.conf" not in sys.modules or os.environ.get("DJANGO_ALLOW_ASYNC_UNSAFE"):
        return False
    settings = import_module("django.conf").settings
    if not settings.configured:
        return False
    engines = {database.get("ENGINE") for database in settings.DATABASES.values()}
    return bool(engines - {None, "django.db.backends.dummy"})
