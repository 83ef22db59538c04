#!/usr/bin/env python3
"""Prints the licence notices of all code that the server links on a target.

usage: packaging/notices.py [TARGET]     (default: that of rustc)
"""

import html
import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
NOTICE_FILE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
# Debian's package musl installs this.
MUSL_NOTICE = Path("/usr/share/doc/musl/copyright")
RULE = "=" * 80

Crate = dict[str, Any]


def run(*command: str) -> str:
    return subprocess.check_output(command, cwd=ROOT, encoding="utf-8").strip()


def read(file: Path) -> str:
    return file.read_text(encoding="utf-8", errors="replace").strip("\n")


def linked_crates(target: str) -> list[Crate]:
    """Only `cargo tree` leaves out what the workspace's tests and macros need."""
    options = ["--package=oncegate", "--edges=normal,no-proc-macro", "--prefix=none"]
    tree = run("cargo", "tree", "--locked", f"--target={target}", *options)
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}

    options = ["--format-version=1", f"--filter-platform={target}"]
    crates = json.loads(run("cargo", "metadata", "--locked", *options))["packages"]
    return [it for it in crates if it["source"] and (it["name"], f"v{it['version']}") in linked]


def own_notices(crate: Crate) -> list[str]:
    """Includes those of the code that a crate bundles, such as a C library."""
    folder = Path(crate["manifest_path"]).parent
    files = {folder / crate["license_file"]} if crate["license_file"] else set()
    for file in folder.rglob("*"):
        is_notice = NOTICE_FILE.match(file.name) or file.parent.name == "LICENSES"
        if is_notice and file.is_file() and file.suffix != ".rs":
            files.add(file)
    return [read(file) for file in sorted(files)]


def substitute_notices(crate: Crate, crates: list[Crate], rust_docs: Path) -> list[str]:
    """For a crate that was published without its licence file."""
    choices = re.split(" OR |/", crate["license"] or "")
    if "0BSD" in choices:
        return ["The BSD Zero Clause License requires no notice."]
    if "Apache-2.0" in choices:
        return [read(rust_docs / "licenses/Apache-2.0.txt")]

    for other in crates:
        is_sibling = all(crate[it] and crate[it] == other[it] for it in ("repository", "license"))
        if is_sibling and (notices := own_notices(other)):
            return notices

    if "MIT" in choices and crate["authors"]:
        text = read(rust_docs / "licenses/MIT.txt")
        return [text.replace("<year> <copyright holders>", ", ".join(crate["authors"]))]
    sys.exit(f"{crate['name']} has no licence file; teach {__file__} where its notice is")


def runtime_notices(target: str, rust_docs: Path) -> dict[str, str]:
    page = read(rust_docs / "COPYRIGHT-library.html")
    text = html.unescape(re.sub(r"<[^>]*>", "", page))
    notices = {"The Rust standard library": re.sub(r"\n\s*\n", "\n\n", text).strip()}
    if target.endswith("-musl"):
        if not MUSL_NOTICE.exists():
            sys.exit(f"a static binary needs {MUSL_NOTICE}; install the package musl")
        notices["musl"] = read(MUSL_NOTICE)
    return notices


def main() -> None:
    target = sys.argv[1] if sys.argv[1:] else run("rustc", "--print", "host-tuple")
    rust_docs = Path(run("rustc", "--print", "sysroot"), "share/doc/rust")
    crates = linked_crates(target)

    users: dict[str, set[str]] = defaultdict(set)
    for crate in crates:
        for text in own_notices(crate) or substitute_notices(crate, crates, rust_docs):
            users[text].add(f"{crate['name']} {crate['version']} ({crate['license']})")
    for name, text in runtime_notices(target, rust_docs).items():
        users[text].add(name)

    lines = [f"oncegate for {target} contains the following software of others."]
    for text, names in users.items():
        lines += ["", RULE, *sorted(names), RULE, "", text]
    sys.stdout.buffer.write("\n".join([*lines, ""]).encode())


if __name__ == "__main__":
    main()
