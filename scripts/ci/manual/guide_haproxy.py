"""Derives the HAProxy template of `cluster init` from docs/gateways/haproxy.cfg.

It has three gateways in one region, and neither a global load balancer nor a trusted proxy.
"""

import re

from reference_sources import ROOT

SOURCE = ROOT / "docs/gateways/haproxy.cfg"
TEMPLATE = ROOT / "src/cli/cluster/init/haproxy.cfg"

# Patterns and their replacements, in order.
EDITS = (
    (r"^ *#.*\n", ""),
    (r"^backend region\n(?: .*\n)*", ""),
    (r"^.*\bprobe\b.*\n", ""),
    (r"^.* del-header X-(?:Tenant|Gateway-Secret|User)\n", ""),
    (r"^ *maxconn .*\n", ""),
    (r"^.*\btxn\.keyed\b.*\n", ""),
    (r" backup inter \w+", ""),
    (r"here-1 10\.0\.1\.11", "node-1 $HOST1"),
    (r"here-2 10\.0\.1\.12", "node-2 $HOST2"),
    (r"there-1 10\.0\.2\.11", "node-3 $HOST3"),
    (r"0\.0\.0\.0:8000", "127.0.0.1:8800"),
    (r"/etc/ssl/oncegate-ca\.pem", "$PWD/ca.pem"),
    (r"^\n+(?=[ \n])|\A\n", ""),
)


def configuration() -> str:
    text = SOURCE.read_text("utf-8")
    for pattern, replacement in EDITS:
        text, count = re.subn(pattern, replacement, text, flags=re.MULTILINE)
        if not count:
            raise SystemExit(f"{SOURCE.name} no longer has {pattern!r}; update {__file__}")
    return text
