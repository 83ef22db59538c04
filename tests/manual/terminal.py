"""Types the commands of `console` blocks into one shell, and compares their output."""

import re
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from pages import Block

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
        # What a page asks of its reader in words, by the start of the command that follows it.
        self.by_hand: dict[str, str] = {}

    def read(self, block: Block) -> None:
        """Save a block that names a file, or type a `console` block."""
        if block.file_name:
            self.run(f"cat >{block.file_name} <<'END OF BLOCK'\n{block.text}END OF BLOCK")
        elif block.language == "console":
            self.follow(block.text)

    def follow(self, session: str) -> None:
        assert session.startswith("$ "), f"a console block must start with a command:\n{session}"
        for step in STEP.finditer(session):
            for start in [it for it in self.by_hand if step["command"].startswith(it)]:
                self.run(self.by_hand.pop(start))
            self.run(step["command"], step["output"])

    def run(self, command: str, expected: str = "") -> str:
        self.commands += 1
        log, status = (self.directory / f".{self.commands}.{it}" for it in ("log", "status"))
        status.touch()
        assert self.shell.stdin
        line = f"{{ {command}\n}} </dev/null &>{log}; echo $? >{status}\n"
        self.shell.stdin.write(line.encode())
        assert eventually(status.read_text), f"`{command}` did not end\n{log.read_text()}"
        if command.endswith("&"):
            eventually(lambda: shows(log.read_text(), expected))
        output = log.read_text()
        assert shows(output, expected), f"$ {command}\n{output}\nThe page shows:\n{expected}"
        # A page may show a failure, but then it must show the message.
        assert status.read_text() == "0\n" or expected.strip(), f"$ {command}\n{output}"
        return output
