"""Checks the types of this case's JavaScript. scripts/ci/lint.sh runs it."""

import subprocess
import sys

from rig import packages

FLAGS = ("--noEmit", "--checkJs", "--strict", "--skipLibCheck", "--module", "nodenext")

if __name__ == "__main__":
    with packages.javascript("payments") as folder:
        compiler = packages.NODE_MODULES / ".bin/tsc"
        sys.exit(subprocess.call([compiler, *FLAGS, *folder.glob("*.mjs")], cwd=folder))
