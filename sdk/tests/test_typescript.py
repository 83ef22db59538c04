"""What only the TypeScript package has."""

import subprocess

import pytest
from harness import APP, TIMEOUT

# A payload, an equal one and a different one.
COLLECTIONS = [
    ("new Map([['a', 1], ['b', 2]])", "new Map([['b', 2], ['a', 1]])", "new Map([['a', 999]])"),
    ("new Set([{a: 1, b: 2}, {a: 2}])", "new Set([{a: 2}, {b: 2, a: 1}])", "new Set([{a: 2}])"),
    tuple(f"new URLSearchParams('{it}')" for it in ("a=1&b&a=2", "b&a=1&a=2", "a=2&b&a=1")),
    tuple(f"({{order: [new Map([[1, new Set([{it}])]])]}})" for it in ("1, 2", "2, 1", "'1', 2")),
    tuple(f"new (class {{ amount = {it} }})()" for it in (1, 1, 999)),
]
OPAQUE = [
    "new ArrayBuffer(1)",
    "new Blob(['a'])",
    "({order: Promise.resolve(1)})",
    "new (class { #amount = 1; get amount() { return this.#amount } })()",
]


@pytest.fixture
def language():
    return "typescript"


def test_default_jest(tmp_path):
    command = ["node_modules/jest/bin/jest.js", "--cacheDirectory", tmp_path]
    subprocess.run(["node", *command], cwd=APP, check=True, timeout=TIMEOUT)


def run(worker, key, expression):
    return worker.ask({"operation": "jobs", "key": key, "expression": expression})


def test_collections_are_compared_by_content(spawn, key):
    worker = spawn()
    for n, (first, equal, different) in enumerate(COLLECTIONS):
        assert "fence" in run(worker, f"{key}-{n}", first)
        assert worker.ask("paid") == run(worker, f"{key}-{n}", equal) == {"result": "paid"}
        assert run(worker, f"{key}-{n}", different) == {"error": "KeyReused"}


def test_opaque_payload_is_rejected_before_the_claim(spawn, proxy, key):
    worker = spawn([proxy.url])
    assert [run(worker, key, it) for it in OPAQUE] == [{"error": "Type"}] * len(OPAQUE)
    assert proxy.paths == []
