"""Network namespaces. They have no names, so runs cannot collide or leave one behind."""

import ctypes
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from socket import socket

CLONE_NEWNET = 0x40000000
CURRENT = "/proc/thread-self/ns/net"
LIBC = ctypes.CDLL(None, use_errno=True)


def _check(result: int) -> None:
    if result < 0:
        reason = os.strerror(ctypes.get_errno())
        raise RuntimeError(f"the rig needs root for its network namespaces: {reason}")


class Namespace:
    def __init__(self) -> None:
        self._outside = os.open(CURRENT, os.O_RDONLY)
        _check(LIBC.unshare(CLONE_NEWNET))
        self._inside = os.open(CURRENT, os.O_RDONLY)
        _check(LIBC.setns(self._outside, CLONE_NEWNET))
        self.path = f"/proc/{os.getpid()}/fd/{self._inside}"

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Move this thread into the namespace. Do not await there, or other tasks move too."""
        _check(LIBC.setns(self._inside, CLONE_NEWNET))
        try:
            yield
        finally:
            _check(LIBC.setns(self._outside, CLONE_NEWNET))

    def new_socket(self) -> socket:
        with self.entered():
            created = socket()
        created.setblocking(False)
        return created

    def command(self, *words: str) -> list[str]:
        """A command that runs in the namespace, and ends even if the rig is killed."""
        return ["setpriv", "--pdeathsig=KILL", "nsenter", f"--net={self.path}", *words]

    def ip(self, *commands: str) -> None:
        batch = "\n".join(commands).encode()
        subprocess.run(self.command("ip", "-batch", "-"), input=batch, check=True)

    def close(self) -> None:
        os.close(self._inside)
        os.close(self._outside)
