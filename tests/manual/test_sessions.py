"""Types the `console` blocks of each page into one shell, and compares the output."""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import guide_pages
import pytest
from pages import DOCS, blocks_in, blocks_of
from terminal import Terminal

# Each page gets its own ports, and its servers end with its shell.
SHELL = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "bash"]
DEV_CLUSTER = """\
$ export ONCEGATE_TOKEN=dev-admin
$ oncegate dev &
oncegate is running…
"""
GUIDE = guide_pages.in_order()
PAGES = sorted({block.page for block in blocks_in("console")} - set(GUIDE))

START_API = """\
uvicorn app:app --app-dir $API_DIR --port 3000 & API=$!
until curl -s 127.0.0.1:3000; do sleep 0.1; done"""


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    with subprocess.Popen(SHELL, stdin=subprocess.PIPE, bufsize=0, cwd=tmp_path) as shell:
        yield Terminal(shell, tmp_path)
        shell.kill()


def enter_checkout(terminal: Terminal) -> None:
    """Put the reader in a checkout that has the README's build."""
    for name in ("docs", "examples", "scripts"):
        (terminal.directory / name).symlink_to(DOCS.parent / name)
    built = terminal.directory / "target/quick/oncegate"
    built.parent.mkdir(parents=True)
    built.symlink_to(shutil.which("oncegate") or pytest.fail("oncegate is not on the PATH"))


@pytest.mark.parametrize("page", PAGES)
def test_commands_print_what_the_page_shows(page: str, terminal: Terminal) -> None:
    blocks = blocks_of(page)
    terminal.run("ip link set lo up")
    if any(block.language == "console" and "cluster-up.sh" in block.text for block in blocks):
        enter_checkout(terminal)
    elif not any("$ oncegate dev" in block.text for block in blocks):
        terminal.follow(DEV_CLUSTER)
    for block in blocks:
        terminal.read(block)


def test_guide_leads_through_a_rehearsal_to_a_finished_restore(terminal: Terminal) -> None:
    shutil.copy(Path(__file__).with_name("app.py"), terminal.directory)
    terminal.run(f"ip link set lo up; API_DIR=$PWD\n{START_API}")
    terminal.by_hand = {
        "python3 -uc": "kill $API; wait $API || true",
        "until pay $KEY B-2": START_API,
    }
    for page in GUIDE:
        terminal.by_hand |= guide_pages.BY_HAND.get(page, {})
        for block in guide_pages.blocks_for(guide_pages.REHEARSAL, page):
            terminal.read(block)
    assert not terminal.by_hand


def test_readme_prints_what_it_shows(terminal: Terminal) -> None:
    terminal.run("ip link set lo up")
    terminal.follow(DEV_CLUSTER)

    (session,) = (it.text for it in blocks_of("../README.md") if it.language == "console")
    terminal.follow(session)
