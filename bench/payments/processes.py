"""Processes on loopback that end together, with their temporary directory."""

import json
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path


class Group(ExitStack):
    def __init__(self, user: str | None = None, stop: signal.Signals = signal.SIGKILL) -> None:
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self._user, self._stop = user, stop
        self._children: list[subprocess.Popen[bytes]] = []
        if user:
            shutil.chown(self.directory, user)

    @property
    def pids(self) -> list[int]:
        return [child.pid for child in self._children]

    def run(self, *command: str) -> str:
        return subprocess.check_output(command, cwd=self.directory, user=self._user, text=True)

    def spawn(self, *command: str, **env: str) -> None:
        """The process inherits no settings, such as a proxy or a collector of traces."""
        env |= {"PATH": os.environ["PATH"], "HOME": str(self.directory)}
        with (self.directory / "log").open("a") as log:
            child = subprocess.Popen(
                command, cwd=self.directory, env=env, user=self._user, stdout=log, stderr=log
            )
        self._children.append(child)
        self.callback(child.wait)
        self.callback(child.send_signal, self._stop)

    def wait_for(self, probe: Callable[..., object], *arguments: object) -> None:
        """Repeat the probe until it raises no `OSError`."""
        deadline = time.monotonic() + 60
        while True:
            try:
                probe(*arguments)
                return
            except OSError as error:
                has_ended = any(it.poll() is not None for it in self._children)
                if has_ended or time.monotonic() > deadline:
                    log = (self.directory / "log").read_text()[-4000:]
                    raise RuntimeError(f"a server did not start:\n{log}") from error
            time.sleep(0.1)


def connect(port: int) -> None:
    socket.create_connection(("127.0.0.1", port)).close()


def fetch(port: int, path: str, body: object = None) -> bytes:
    """Send a GET, or a POST with JSON. Raise `OSError` unless it succeeds."""
    headers = {"content-type": "application/json", "accept": "application/json"}
    method, text = ("POST", json.dumps(body)) if body else ("GET", None)
    with closing(HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
        connection.request(method, path, text, headers)
        response = connection.getresponse()
        if response.status >= 300:
            raise OSError(f"{path}: {response.status} {response.read()!r}")
        return response.read()
