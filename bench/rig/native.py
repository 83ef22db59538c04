"""Compiles the C programs that the rig uses."""

import hashlib
import subprocess
import threading
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def compiled(source: str, *flags: str) -> Path:
    """Compile a file of the repository, unless this version of it has been compiled before."""
    path = ROOT / source
    digest = hashlib.sha256(path.read_bytes()).hexdigest()[:12]
    output = ROOT / ".oncegate/rig" / f"{path.stem}-{digest}"

    if not output.exists():
        # Another run or thread may be compiling the same file.
        draft = output.with_suffix(f".{threading.get_native_id()}")
        draft.parent.mkdir(parents=True, exist_ok=True)
        subprocess.run(["cc", "-O2", "-Wall", "-Wextra", "-o", draft, path, *flags], check=True)
        draft.replace(output)
    return output
