"""Reads the rows of the reference tables from what the server exports."""

import json
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from reference_statuses import ROUTES, statuses

ROOT = Path(__file__).resolve().parents[3]

# /metrics shows a metric only once it has a value, so read the catalogs that the server embeds.
CATALOGS = ["src/telemetry/metrics/catalog.txt", "cluster/src/runtime/metric_catalog.txt"]

# A table that takes the settings of another one, whose rows would only be repeated.
TWINS = {"defaults.": "operation.", "gateway.service.": "gateway.", "api.tls.": "gateway.tls."}

# What is code in a description that was written for a terminal or an editor.
CODE = re.compile(
    r"""
      `[^`]+`
    | "[^"]*"                   # a value
    | \[+[^]]*\]+               # a list or a table
    | \{[^}]*\}                 # a placeholder
    | --[\w-]+                  # a flag
    | \b\w+[_:]\w*[a-zA-Z]\w*   # a setting, or a form such as HOST:PORT
    | ^(?:true|false|\d+)$      # a default
    """,
    re.VERBOSE,
)


@dataclass(frozen=True)
class Row:
    key: str
    name: str
    cells: list[str]


@dataclass(frozen=True)
class Source:
    columns: list[str]
    rows: list[Row]


def markdown(text: str) -> str:
    cell = " ".join(text.split()).removesuffix(".")
    return CODE.sub(lambda code: f"`{code[0].strip('`')}`", cell)


def output(binary: Path, *arguments: str) -> str:
    return subprocess.check_output([binary, *arguments], encoding="utf-8", env={})


def properties(schema: Any, prefix: str = "") -> Iterator[Row]:
    """The settings of a table and of those within it, with the required ones first."""
    table = schema.get("items", schema)
    required = table.get("required", [])
    for name in sorted(table.get("properties", {}), key=lambda name: (name not in required, name)):
        setting = table["properties"][name]
        if "description" not in setting:
            continue

        meaning, _, default = setting["description"].partition(" Default: ")
        choices = [json.dumps(it) for it in setting.get("anyOf", [setting])[0].get("enum", [])]
        if any(choice not in setting["description"] for choice in choices):
            meaning += f" The values are {', '.join(choices[:-1])} and {choices[-1]}."
        default = "required" if name in required else markdown(default)

        path = prefix + name
        cells = [default[:1].upper() + default[1:], markdown(meaning)]
        yield Row(path, path.removeprefix("operation."), cells)
        yield from properties(setting, f"{path}.")


def settings(binary: Path, kind: str) -> Source:
    rows = list(properties(json.loads(output(binary, "config", "schema", kind))))
    repeated = {
        own + row.key.removeprefix(twin)
        for own, twin in TWINS.items()
        for row in rows
        if row.key.startswith(twin)
    }
    return Source(["Setting", "Default", "Meaning"], [it for it in rows if it.key not in repeated])


def commands(binary: Path, *words: str) -> Iterator[Row]:
    about, _, usage = output(binary, *words, "-h").partition("\n\n")
    listing = usage.partition("\nCommands:\n")[2].partition("\n\n")[0]
    if not listing:
        yield Row(" ".join(words), " ".join(["oncegate", *words]), [markdown(about)])

    for name in re.findall(r"^  (\S+)", listing, re.MULTILINE):
        if name != "help":
            yield from commands(binary, *words, name)


def metrics() -> Iterator[Row]:
    heading = ""
    for catalog in CATALOGS:
        for paragraph in (ROOT / catalog).read_text("utf-8").split("\n\n"):
            if paragraph.startswith("["):
                heading = paragraph.strip("[]")
            elif not paragraph.startswith("#"):
                head, description = paragraph.split("\n", 1)
                kind, name, *labels = head.split()
                cells = [kind, ", ".join(f"`{label}`" for label in labels), markdown(description)]
                yield Row(heading, name, cells)


def routes(openapi: Any) -> Iterator[Row]:
    for path, methods in sorted(openapi["paths"].items()):
        for method, operation in sorted(methods.items()):
            purpose = f"{operation['summary']} {operation.get('description', '')}"
            yield Row(path, f"{method.upper()} {path}", [markdown(purpose)])


def errors(api: str, openapi: Any) -> Iterator[Row]:
    for code in openapi["components"]["schemas"]["Problem"]["properties"]["code"]["enum"]:
        for paragraph in get(f"{api}/problems/{code}").split("\n\n")[1:]:
            title, explanation, flags = paragraph.splitlines()
            retryable, executed = re.findall(r": (\w+)\.", flags)
            yield Row(code, code, [title.split()[0], retryable, executed, markdown(explanation)])


def get(url: str) -> str:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with without_proxy.open(url, timeout=60) as response:
        return str(response.read(), "utf-8")


@contextmanager
def running(binary: Path) -> Iterator[str]:
    """Runs one node on free ports, and yields the URL of its API."""
    command = [str(binary), "dev", "--nodes=1", "--listen=127.0.0.1:0", "--api=127.0.0.1:0"]
    with tempfile.TemporaryDirectory() as directory:
        log = Path(directory, "log")
        with log.open("w") as file:
            node = subprocess.Popen(command, cwd=directory, env={}, stdout=file, stderr=file)

        try:
            deadline = time.monotonic() + 120
            while not (api := re.search(r"(http://\S+)/console", log.read_text())):
                if node.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"oncegate dev did not start:\n{log.read_text()}")
                time.sleep(0.1)
            yield api[1]
        finally:
            node.kill()
            node.wait()


def read_sources(binary: Path) -> dict[str, Source]:
    with running(binary) as api:
        openapi = json.loads(get(f"{api}/openapi.json"))
        by_status = sorted(errors(api, openapi), key=lambda row: row.cells[0])

    return {
        "process": settings(binary, "process"),
        "policy": settings(binary, "policy"),
        "commands": Source(["Command", "Purpose"], list(commands(binary))),
        "errors": Source(["`code`", "Status", "Retryable", "Executed", "Meaning"], by_status),
        "statuses": Source(
            ["Status", *ROUTES], [Row(name, name, cells) for name, cells in statuses(binary)]
        ),
        "metrics": Source(["Metric", "Type", "Labels", "Meaning"], list(metrics())),
        "routes": Source(["Endpoint", "Purpose"], list(routes(openapi))),
    }
