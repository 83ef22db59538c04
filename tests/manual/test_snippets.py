"""Checks the examples that cannot run by themselves, because they need the reader's systems."""

import ast
import json
import re
import secrets
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import tomlkit
from pages import Block, blocks_in

# What a fragment may leave out. A fragment's own values take precedence.
POLICY = {"tenant": [{"name": "acme"}]}
PROCESS = {
    "cluster": {
        "name": "manual",
        "secret_file": "cluster.secret",
        "peers": [{"id": 1, "addr": "127.0.0.1:7101"}],
    },
    "node": {"id": 1, "data_dir": "data", "peer_listen": "127.0.0.1:7101"},
    "gateway": {"listen": "127.0.0.1:8080", "upstream": "http://127.0.0.1:3000"},
}


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        pytest.fail(f"$ {shlex.join(command)}\n{done.stdout}{done.stderr}")
    return done.stdout


def merged(base: Any, fragment: Any) -> Any:
    if isinstance(base, dict) and isinstance(fragment, dict):
        return base | {name: merged(base.get(name), value) for name, value in fragment.items()}
    return fragment


@pytest.mark.parametrize("block", blocks_in("toml"), ids=str)
def test_configuration_is_valid(block: Block, tmp_path: Path) -> None:
    text = re.sub(r"\bDIGEST\b", lambda _: secrets.token_hex(32), block.text)
    fragment = tomlkit.parse(text).unwrap()
    is_process = block.file_name == "oncegate.toml" or fragment.keys() & PROCESS.keys()
    file = tmp_path / "example.toml"
    file.write_text(tomlkit.dumps(merged(PROCESS if is_process else POLICY, fragment)))
    command = ["oncegate", "config", "check", "--json", str(file)]
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=False).stdout)
    errors = [it["message"] for it in report["findings"] if it["severity"] == "error"]
    assert report["fine"] == (not errors)
    # Certificates and secrets are the reader's to supply.
    errors = [it for it in errors if not re.search("No such file|is not a directory", it)]
    assert not errors, "\n".join(errors)


def invocations(script: str) -> Iterator[list[str]]:
    """The words of each `oncegate` command in a script, without redirections."""
    start = r"(?:^|\$\(|\||&&|;| -- )\s*(?:env |sudo |\w+=\S+\s+)*"
    words = r"""(oncegate (?:"[^"]*"|'[^']*'|[^\n|&;<>)#])*)"""
    for command in re.findall(start + words, script.replace("\\\n", " "), re.MULTILINE):
        # A number is valid wherever the manual passes another command's output.
        yield shlex.split(re.sub(r'"\$\([^"]*\)"', "1", command))


@pytest.mark.parametrize("block", blocks_in("sh"), ids=str)
def test_commands_have_valid_options(block: Block) -> None:
    run("bash", "-n", "-c", block.text)
    for words in invocations(block.text):
        # The CLI rejects unknown options and bad values before it acts on a final --help.
        usage = run(*words, "--help").partition("Usage: ")[2].partition("\n")[0]
        required = re.findall(r" (--[\w-]+)", re.sub(r"\[.*?\]|<\S*?>", "", usage))
        assert set(required) <= {word.partition("=")[0] for word in words}, usage


@pytest.mark.parametrize("block", blocks_in("python"), ids=str)
def test_python_parses_and_imports_what_the_client_has(block: Block) -> None:
    for node in ast.walk(ast.parse(block.text)):
        if isinstance(node, ast.ImportFrom) and str(node.module).startswith("oncegate"):
            run("python", "-c", ast.unparse(node))
