"""The libraries of the cases' applications. Call these before `command.run`, which may go offline."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .native import ROOT

TOOLS = Path(os.environ.get("ONCEGATE_TOOLS") or ROOT / ".oncegate/tools").resolve()
NODE_MODULES = TOOLS / "payments/node_modules"

# After `install("sdk")`, this interpreter has the web frameworks and the database drivers.
PYTHON = str(TOOLS / "sdk/bin/python")
PYTHON_PATH = f"{ROOT}/bench:{ROOT}/sdk/python/src"


def install(*names: str) -> None:
    """Install the pinned packages of these folders of tests/apps."""
    env = os.environ | {"ONCEGATE_TOOLS": str(TOOLS)}
    subprocess.run(
        [ROOT / "scripts/ci/test-tools.sh", *names], env=env, stdout=sys.stderr, check=True
    )


@contextmanager
def javascript(case: str) -> Iterator[Path]:
    """Copy a case's programs into a build of the TypeScript client, which they import by name."""
    install("payments")
    client = ROOT / "sdk/typescript"
    programs = (ROOT / "bench/cases" / case).glob("*.[cm]js")

    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        shutil.copytree(client / "src", folder / "src")
        for file in (client / "package.json", client / "tsconfig.json", *programs):
            shutil.copy(file, folder)
        (folder / "node_modules").symlink_to(NODE_MODULES)
        subprocess.run([NODE_MODULES / ".bin/tsc", "--project", folder, "--noCheck"], check=True)
        yield folder
