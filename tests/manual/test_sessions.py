"""Types the `console` blocks of each page into one shell, and compares the output."""

import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from pages import DOCS, blocks_in, blocks_of

# Each page gets its own ports, and its servers end with its shell.
SHELL = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "bash"]
DEV_CLUSTER = """\
$ export ONCEGATE_TOKEN=dev-admin
$ oncegate dev &
oncegate is running…
"""
# The pages whose shell another page continues in.
SEQUELS = {"add-keys.md": "three-nodes.md"}
PAGES = sorted({block.page for block in blocks_in("console")} - set(SEQUELS.values()))
# A command includes its continuation lines and its here-document.
STEP = re.compile(
    r"^\$ (?P<command>.*<<'?EOF'?\n(?:.*\n)*?EOF|(?:.*\\\n)*.*)\n(?P<output>(?:(?!\$ ).*\n)*)",
    re.MULTILINE,
)


def shows(output: str, expected: str) -> bool:
    """Whether the expected lines occur in order. `…` stands for any text within a line."""
    lines = (" ".join(line.split()) for line in output.splitlines())
    wanted = (" ".join(line.split()) for line in expected.splitlines() if line.strip(" …"))
    patterns = (".*".join(map(re.escape, line.split("…"))) for line in wanted)
    return all(any(re.fullmatch(pattern, line) for line in lines) for pattern in patterns)


def eventually(condition: Callable[[], object]) -> bool:
    deadline = time.monotonic() + 120
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


class Terminal:
    def __init__(self, shell: subprocess.Popen[bytes], directory: Path) -> None:
        self.shell = shell
        self.directory = directory
        self.commands = 0

    def follow(self, session: str) -> None:
        assert session.startswith("$ "), f"a console block must start with a command:\n{session}"
        for step in STEP.finditer(session):
            self.run(step["command"], step["output"])

    def run(self, command: str, expected: str = "") -> None:
        self.commands += 1
        log, status = (self.directory / f".{self.commands}.{it}" for it in ("log", "status"))
        status.touch()
        assert self.shell.stdin
        line = f"{{ {command}\n}} </dev/null &>{log}; echo $? >{status}\n"
        self.shell.stdin.write(line.encode())
        assert eventually(status.read_text), f"`{command}` did not end"
        if command.endswith("&"):
            eventually(lambda: shows(log.read_text(), expected))
        output = log.read_text()
        if not shows(output, expected):
            pytest.fail(f"$ {command}\n{output}\nThe page shows:\n{expected}")
        # A page may show a failure, but then it must show the message.
        assert status.read_text() == "0\n" or expected.strip(), f"$ {command}\n{output}"


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    with subprocess.Popen(SHELL, stdin=subprocess.PIPE, bufsize=0, cwd=tmp_path) as shell:
        yield Terminal(shell, tmp_path)
        shell.kill()


def enter_checkout(terminal: Terminal) -> None:
    """Put the reader in a checkout that has the README's build."""
    for name in ("README.md", "docs", "examples", "scripts"):
        (terminal.directory / name).symlink_to(DOCS.parent / name)
    built = terminal.directory / "target/quick/oncegate"
    built.parent.mkdir(parents=True)
    built.symlink_to(shutil.which("oncegate") or pytest.fail("oncegate is not on the PATH"))


@pytest.mark.parametrize("page", PAGES)
def test_commands_print_what_the_page_shows(page: str, terminal: Terminal) -> None:
    blocks = blocks_of(page)
    if page in SEQUELS:
        blocks += blocks_of(SEQUELS[page])
    terminal.run("ip link set lo up")
    if any(block.language == "console" and "cluster-up.sh" in block.text for block in blocks):
        enter_checkout(terminal)
    elif not any("$ oncegate dev" in block.text for block in blocks):
        terminal.follow(DEV_CLUSTER)
    for block in blocks:
        if block.file_name:
            (terminal.directory / block.file_name).write_text(block.text)
        elif block.language == "console":
            terminal.follow(block.text)


def test_readme_prints_what_it_shows(terminal: Terminal) -> None:
    enter_checkout(terminal)
    terminal.run("ip link set lo up")
    terminal.follow(DEV_CLUSTER)

    sessions = [block.text for block in blocks_of("../README.md") if block.language == "console"]
    assert any("link.py cut" in session for session in sessions)
    for session in sessions:
        terminal.follow(session)
