"""How to install, start and gracefully stop each server, with its application from apps/."""

import collections
import functools
import shutil
import signal
import subprocess
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

from harness import ROOT, TIMEOUT, TOOLS, Process, free_port, install, request

APPS = Path(__file__).parent / "apps"
NAMES = ["uvicorn", "gunicorn", "uwsgi", "express", "go", "tomcat", "kestrel", "puma", "php"]
FILE = b"".join(b"line %d\n" % number for number in range(1000))
# By default, uWSGI closes each connection without saying so, and SIGTERM cuts its requests.
UWSGI_CLOSE = ["--add-header", "Connection: close"]
UWSGI_GRACEFUL = ["--master", "--hook-master-start", "unix_signal:15 gracefully_kill_them_all"]


@dataclass
class Recipe:
    """`{port}` in a word of `command` stands for the port, which is also in the variable PORT."""

    command: list
    env: dict = field(default_factory=dict)
    stop_signal: int = signal.SIGTERM


def run(script, *arguments):
    subprocess.run([ROOT / "scripts" / script, *arguments], check=True)


@functools.cache
def recipe(name):
    """Installs the server. The Python servers and frameworks are those of pytest's environment."""
    python = {"PYTHONPATH": str(APPS), "PYTHONDONTWRITEBYTECODE": "1"}
    match name:
        case "uvicorn":
            return Recipe([TOOLS / "sdk/bin/uvicorn", "--port", "{port}", "asgi:app"], python)
        case "gunicorn":
            command = [TOOLS / "sdk/bin/gunicorn", "--bind", "127.0.0.1:{port}", "wsgi"]
            # Its control socket is in the home directory.
            return Recipe(command, python | {"HOME": ".", "XDG_RUNTIME_DIR": "."})
        case "uwsgi":
            command = [install("uwsgi") / "bin/uwsgi", "--http-socket", "127.0.0.1:{port}"]
            return Recipe([*command, "--virtualenv", sys.prefix, "--module", "wsgi"], python)
        case "express":
            run("ci/test-tools.sh", "express")
            modules = {"NODE_PATH": str(TOOLS / "express/node_modules")}
            return Recipe(["node", APPS / "express.cjs"], modules)
        case "go":
            return Recipe([install("nethttp") / "app"])
        case "tomcat":
            home = install("tomcat")
            return Recipe(["java", "-XX:TieredStopAtLevel=1", "-cp", f"{home}:{home}/*", "App"])
        case "kestrel":
            app = install("kestrel") / "app/App.dll"
            return Recipe([TOOLS / "aspnet/sdk/lib/dotnet/dotnet", app])
        case "puma":
            run("programs/debian.sh", "puma", "ruby-rack")
            return Recipe(["puma", "--bind", "tcp://127.0.0.1:{port}", APPS / "config.ru"])
        case "php":
            run("programs/debian.sh", "apache2-bin", "libapache2-mod-php8.2")
            command = ["apache2", "-d", "{home}", "-f", APPS / "httpd.conf", "-DFOREGROUND"]
            return Recipe(command, stop_signal=signal.SIGWINCH)


class Server:
    """A server in a directory of its own. It keeps its port and its ledger across restarts.

    `options` follow its command. Without them, uWSGI gets those that it needs.
    """

    def __init__(self, name, options=None, env=None):
        self.name, self.port, self.recipe = name, free_port(), recipe(name)
        needed = UWSGI_CLOSE + UWSGI_GRACEFUL if name == "uwsgi" else []
        self.options = needed if options is None else options
        self.env = self.recipe.env | {"PORT": str(self.port)} | (env or {})
        # Apache gives up root, and then cannot reach pytest's directories.
        self.home = Path(tempfile.mkdtemp(prefix=f"{name}-"))
        self.home.chmod(0o755)
        shutil.copy(APPS / "index.php", self.home)
        (self.home / "file.txt").write_bytes(FILE)
        (self.home / "ledger").touch()
        (self.home / "ledger").chmod(0o666)
        self.start()

    def start(self):
        (self.home / "draining").unlink(missing_ok=True)
        words = [*self.recipe.command, *self.options]
        command = [str(word).format(port=self.port, home=self.home) for word in words]
        self.process = Process(command, self.home, self.port, self.env)

    def wait_until_ready(self):
        self.process.wait_for(lambda: request(self.port, path="/health").status == 200)

    def ledger(self):
        """How often each line has been written."""
        return collections.Counter((self.home / "ledger").read_text().splitlines())

    def drain(self):
        """Fails the health check, and returns when the gateway must have noticed.

        By default it avoids a server after two failures, so it has by the time of a third.
        """
        before = self.ledger()["draining"]
        (self.home / "draining").touch()
        self.process.wait_for(lambda: self.ledger()["draining"] >= before + 3)

    def restart(self):
        self.process.child.send_signal(self.recipe.stop_signal)
        self.process.child.wait(TIMEOUT)
        self.start()
        self.wait_until_ready()

    def stop(self):
        self.process.stop()
        # pytest shows this if the test has failed.
        print(f"-- {self.name}\n{self.process.output()[-2000:]}")
        shutil.rmtree(self.home)
