"""The guide in docs/start, as one of its two kinds of reader follows it.

test_sessions.py rehearses on one machine, and tests/apps/deploy/guide.py has real hosts.
"""

import re

from pages import DOCS, Block, blocks_of

REHEARSAL = "**In a rehearsal,**"
REAL_HOSTS = "**On real hosts,**"

AWAIT_LINKS = "while oncegate cluster status | grep -q 'BROKEN LINK'; do sleep 0.2; done"
AWAIT_BALANCER = "until curl -fs $GATEWAY/.well-known/oncegate/readyz; do sleep 0.2; done"
AWAIT_ADVICE = "until oncegate policy advice | grep '^! POST /payments'; do sleep 0.2; done"
# The default grace period would add over a minute.
SHORTEN_GRACE_PERIOD = (
    r"""sed -i '/^\[defaults\]/a lease = "5s"\nmax_execution = "5s"' ../policy.toml"""
)
# So would the default waits of a lookup.
SHORTEN_LOOKUP = (
    r"""sed -i 's/^release_after.*/release_after = "5s"\nconfirmations = 2/' node-1/policy.toml"""
)
RELEASE_EVERY_ROW = "sed -i '2,$s/^/released/' {}"

# What both readers do between a page's commands, for `Terminal.by_hand`.
BY_HAND = {
    "start/deploy.md": {
        "oncegate cluster init": SHORTEN_GRACE_PERIOD,
        "oncegate cluster status": AWAIT_LINKS,
        "pay $FIRST_KEY": AWAIT_BALANCER,
    },
    "start/operate.md": {
        "oncegate config check": SHORTEN_LOOKUP,
        "oncegate records resolve": RELEASE_EVERY_ROW.format("blocked.csv"),
    },
    "start/restore.md": {
        "pay $FIRST_KEY": AWAIT_BALANCER,
        "oncegate records resolve": RELEASE_EVERY_ROW.format("held.csv"),
    },
    "start/rollout.md": {"oncegate policy advice": AWAIT_ADVICE},
}


def in_order() -> list[str]:
    """The guide's pages, each found by the link at the end of the one before it."""
    pages = ["start/install.md"]
    while link := re.search(r"\nNext: \[.*\]\((.*)\)\n$", (DOCS / pages[-1]).read_text()):
        pages.append(f"start/{link[1]}")
    assert set(pages) == {f"start/{it.name}" for it in (DOCS / "start").iterdir()}, pages
    return pages


def blocks_for(reader: str, page: str) -> list[Block]:
    other = REHEARSAL if reader == REAL_HOSTS else REAL_HOSTS
    return [it for it in blocks_of(page) if not it.introduction.startswith(other)]
