"""Network namespaces. They have no names, so runs cannot collide or leave one behind."""

import ctypes
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from socket import IPPROTO_TCP, socket

CLONE_NEWUSER = 0x10000000
CLONE_NEWNET = 0x40000000
CURRENT = "/proc/thread-self/ns/net"
LIBC = ctypes.CDLL(None, use_errno=True)

# Begins the command of a server that refuses to run as root. It still owns the rig's files.
UNPRIVILEGED = ("unshare", "--map-user=65534", "--map-group=65534")


def _check(result: int) -> None:
    if result < 0:
        reason = os.strerror(ctypes.get_errno())
        raise RuntimeError(f"the rig needs root, or permission to create user namespaces: {reason}")


def become_root() -> None:
    """Enter a user namespace, in which any user can create networks but reaches no other."""
    maps = {"setgroups": "deny", "uid_map": f"0 {os.getuid()} 1", "gid_map": f"0 {os.getgid()} 1"}
    _check(LIBC.unshare(CLONE_NEWUSER | CLONE_NEWNET))
    for name, text in maps.items():
        Path("/proc/self", name).write_text(text)


def tcp_socket() -> socket:
    # asyncio turns Nagle's algorithm off only if a socket names its protocol.
    created = socket(proto=IPPROTO_TCP)
    created.setblocking(False)
    return created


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
            return tcp_socket()

    def command(self, *words: str) -> list[str]:
        """A command that runs in the namespace, and ends even if the rig is killed."""
        return ["setpriv", "--pdeathsig=KILL", "nsenter", f"--net={self.path}", *words]

    def ip(self, *commands: str) -> None:
        batch = "\n".join(commands).encode()
        subprocess.run(self.command("ip", "-batch", "-"), input=batch, check=True)

    def close(self) -> None:
        os.close(self._inside)
        os.close(self._outside)
