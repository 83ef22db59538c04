"""The form and the policy of the guide to existing checkouts, behind a real gateway."""

import os
import re
import runpy
import socket
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, closing
from itertools import islice
from pathlib import Path
from typing import Any

import httpx
import pytest
from databases import query
from harness import EXHAUSTIVE, HERE, TIMEOUT, free_ports, http, wait_for
from journal_harness import NO_TLS

ROOT = HERE.parents[1]
STRIPE = runpy.run_path(str(ROOT / "examples/payments/provider.py"))
VISA = "pm_card_visa"


class Customer:
    def __init__(self, browser: httpx.Client, provider: Any, url: str) -> None:
        self.browser, self.provider, self.url = browser, provider, url
        self.basket = str(uuid.uuid4())
        self.paid = f"/paid/{self.basket}"

    def pay(self, **fields: str) -> str:
        """Loads the form again, presses Pay, and returns the next page or the error's code."""
        fields["csrfmiddlewaretoken"] = self.browser.get(f"/form/{self.basket}").text
        response = self.browser.post(f"/checkout/{self.basket}", data=fields)
        return response.headers["location"] if response.is_redirect else response.json()["code"]

    def effects(self) -> tuple[int, int]:
        orders = query(self.url, f"SELECT 1 FROM form_order WHERE basket = '{self.basket}'")
        return self.provider.charges[self.basket], len(orders)


def start(stack: ExitStack, command: list[Any], **options: Any) -> None:
    process = stack.enter_context(subprocess.Popen(command, **options))
    stack.callback(process.terminate)


@pytest.fixture(params=["required", "always"] if EXHAUSTIVE else ["required"])
def customer(request: pytest.FixtureRequest, url: str, tmp_path: Path) -> Iterator[Customer]:
    guide = (ROOT / "docs/journal/checkouts.md").read_text()
    [policy] = re.findall(r"```toml\n(.*?)```", guide, re.DOTALL)
    policy = policy.replace('wait = "25s"', 'answer_within = "3s"')
    (tmp_path / "policy.toml").write_text(policy.replace('"required"', f'"{request.param}"'))
    gateway, api = (f"127.0.0.1:{port}" for port in islice(free_ports(), 2))

    with ExitStack() as stack:
        provider = stack.enter_context(STRIPE["Provider"]())
        stack.callback(provider.shutdown)

        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        shop = [sys.executable, "-m", "gunicorn", "django_form", "--no-control-socket"]
        shop += [f"--bind=fd://{listener.fileno()}", "--graceful-timeout=0", "--timeout=0"]
        env = os.environ | {"DATABASE_URL": url, "PROVIDER_URL": provider.url, "no_proxy": "*"}
        start(stack, shop, cwd=HERE, env=env, pass_fds=[listener.fileno()])

        node = [os.environ["ONCEGATE_BINARY"], "dev", "--nodes=1", "--policy=policy.toml"]
        node += ["--listen", gateway, "--api", api]
        node += ["--upstream", f"http://127.0.0.1:{listener.getsockname()[1]}"]
        start(stack, node, cwd=tmp_path)
        wait_for(lambda: http.get(f"http://{api}/readyz").is_success)

        settings = {"timeout": TIMEOUT, "trust_env": False, "verify": NO_TLS}
        browser = httpx.Client(base_url=f"http://{gateway}", cookies={"sessionid": "a"}, **settings)
        customer = Customer(stack.enter_context(closing(browser)), provider, url)
        wait_for(lambda: browser.get(f"/form/{customer.basket}").is_success)
        yield customer


def outcome(customer: Customer, **fields: str) -> str:
    """A loaded machine can miss the short `answer_within` of these tests."""
    return wait_for(lambda: (page := customer.pay(**fields)).startswith("/") and page)


def test_paying_again_during_an_outage_charges_once(customer: Customer) -> None:
    def break_down(_: str) -> None:
        customer.provider.outage = 504
        raise ConnectionError

    customer.provider.after_charge[customer.basket] = break_down
    wait_for(lambda: customer.pay(card=VISA) and customer.provider.outage)
    assert not customer.pay(card=VISA).startswith("/")
    assert customer.pay(card="pm_card_mastercard") == "key-reused"
    assert customer.effects() == (1, 0)

    customer.provider.outage = None
    wait_for(lambda: customer.effects() == (1, 1))
    assert outcome(customer, card=VISA) == customer.paid
    assert customer.pay(card="pm_card_mastercard") == "key-reused"
    assert customer.effects() == (1, 1)


def test_a_basket_stays_payable_after_a_decline_and_a_challenge(customer: Customer) -> None:
    assert outcome(customer, card=STRIPE["DECLINED_CARD"]) == f"/declined/{customer.basket}"

    page, _, intent = outcome(customer, card=STRIPE["SECURE_CARD"]).rpartition("/")
    assert (page, customer.effects()) == ("/challenge", (0, 0))
    assert outcome(customer, intent=intent) == f"/challenge/{intent}"

    customer.provider.authenticate(f"{intent}_secret_local")
    assert [outcome(customer, intent=intent) for _ in range(2)] == [customer.paid] * 2
    assert customer.effects() == (1, 1)
