"""nginx in a testbed's first region, as a proxy to compare with or as a fast API."""

from .cgroup import Limits
from .namespace import UNPRIVILEGED
from .process import Process
from .testbed import LOOPBACK, Testbed

BUFFERS = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


async def start(
    testbed: Testbed, port: int, http: str, server: str, limits: Limits | None = None
) -> Process:
    """Start one worker, with these directives in its `http` and `server` blocks."""
    name = f"nginx-{port}"

    # A worker would outlive its killed master for a moment, and so keep its cgroup busy.
    master = "off" if limits else "on"
    (testbed.folder / f"{name}.conf").write_text(f"""
        daemon off; master_process {master}; pid {name}.pid; error_log stderr;
        events {{ worker_connections 4096; }}
        http {{
            access_log off;
            {" ".join(f"{kind}_temp_path buffers;" for kind in BUFFERS)}
            {http}
            server {{ listen {LOOPBACK}:{port}; {server} }}
        }}
    """)
    command = [*UNPRIVILEGED, "nginx", "-e", "stderr", "-p", ".", "-c", f"{name}.conf"]
    return await testbed.spawn(name, command, port=port, limits=limits)
