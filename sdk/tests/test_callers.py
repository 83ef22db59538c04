"""The fetch wrapper, the httpx transports and the settings of the callers' guide."""

import os
import pickle
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import cache
from itertools import islice, pairwise

import httpx
import pytest
from callers import BODY, Api, Front, Json, guide, node, with_asyncio, with_httpx, with_urllib3
from harness import HERE, Server, free_ports, http, wait_for
from oncegate.httpx import IdempotentTransport, OutcomeUnknownError

Pay = Callable[..., Json]
PYTHON = {"python": with_httpx, "asyncio": with_asyncio, "python-urllib3": with_urllib3}
WRAPPERS = ["python", "asyncio", "typescript-fetch", "typescript-chromium"]
LIBRARIES = [*WRAPPERS, "typescript-axios", "typescript-ky"]
wrappers = pytest.mark.parametrize("client", WRAPPERS)
fetches = pytest.mark.parametrize("client", ["typescript-fetch", "typescript-chromium"])
libraries = pytest.mark.parametrize("client", LIBRARIES)
everyone = pytest.mark.parametrize("client", [*LIBRARIES, "python-urllib3"])
PAID = {"status": 201, "text": "paid"}
PAGE = {"status": 200, "text": "page"}
ALICE = {"authorization": "Bearer alice"}
OPERATIONS = """
[[operation]]
match = "POST /slow"
answer_within = "1s"

[[operation]]
match = "POST /paypal"
profile = "paypal"
retention = "1d"

[[operation]]
match = "POST /exempt"
protect = false

[[operation]]
match = "POST /observed"
mode = "shadow"
"""


@pytest.fixture(scope="module")
def api() -> Iterator[Api]:
    with closing(Api()) as server:
        yield server


@pytest.fixture(scope="module")
def gateway(api: Api, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    policy = tmp_path_factory.mktemp("callers") / "policy.toml"
    cors = f'cors.origins = ["{api.url}"]\n'
    policy.write_text(cors + (HERE / "policy.toml").read_text() + OPERATIONS)
    listen, admin = (f"127.0.0.1:{port}" for port in islice(free_ports(), 2))
    command = [os.environ["ONCEGATE_BINARY"], "dev", "--nodes=1", "--policy", policy]
    command += ["--listen", listen, "--api", admin, "--upstream", api.url]
    with subprocess.Popen(command, cwd=policy.parent) as process:
        try:
            wait_for(lambda: process.poll() or http.get(f"http://{admin}/readyz").is_success)
            assert process.poll() is None
            yield f"http://{listen}"
        finally:
            process.kill()


@pytest.fixture(scope="module")
def start(api: Api) -> Iterator[Callable[[str], Pay]]:
    with ExitStack() as stack:
        yield cache(
            lambda name: PYTHON.get(name) or stack.enter_context(node(name.split("-")[1], api.url))
        )


@pytest.fixture
def front(gateway: str, api: Api) -> Iterator[Front]:
    with closing(Front()) as server:
        api.reset()
        server.reset(gateway, api)
        yield server
        api.may_reply.set()


@pytest.fixture
def pay(client: str, start: Callable[[str], Pay], front: Front) -> Pay:
    def pay(path: str = "/pay", key: str | None = None, **options: object) -> Json:
        headers = ALICE | ({"idempotency-key": key} if key else {})
        command = {"method": "POST", "url": front.url + path, "headers": headers}
        return start(client)(command | options)

    return pay


@everyone
def test_lost_and_cut_responses_execute_once(pay: Pay, front: Front, api: Api) -> None:
    front.faults = ["lose", "cut", (502, [], "proxy")]
    assert (pay(), api.executions) == (PAID, 1)
    assert front.keys == [front.keys[0]] * 4
    assert (pay(), api.executions) == (PAID, 2)


@everyone
def test_call_outlasts_a_request_in_progress(pay: Pay, front: Front, api: Api) -> None:
    api.may_reply.clear()
    assert (pay("/slow"), api.executions) == (PAID, 1)
    assert 409 in front.statuses


@pytest.mark.parametrize("client", ["typescript-clicks"])
def test_double_click_pays_once(pay: Pay, front: Front, api: Api) -> None:
    api.may_reply.clear()
    assert (pay(), api.executions) == ({"status": 201, "text": "paid, paid"}, 1)
    assert 409 in front.statuses


@everyone
def test_stored_errors_are_not_retried(pay: Pay, front: Front, api: Api) -> None:
    for status in (409, 500):
        front.faults, api.replies = ["lose"], [(status, [], "no")]
        assert pay() == {"status": status, "text": "no"}
    assert front.statuses == [409, 409, 500, 500]


@libraries
def test_body_and_key_survive_redirects(client: str, pay: Pay, front: Front, api: Api) -> None:
    moved = (307, [("location", "/pay")], "")
    for n, body in enumerate(["form", "stream"] + ["request"] * ("axios" not in client), 1):
        front.faults, front.bodies, front.keys = [moved, "lose", moved], [], []
        assert (pay(body=body), api.executions) == (PAID, n)
        assert len(set(front.bodies)) == len(set(front.keys)) == 1
        assert BODY in front.bodies[3]


@libraries
def test_refusal_does_not_hide_an_earlier_attempt(pay: Pay, front: Front, api: Api) -> None:
    front.faults = ["lose", (307, [("location", "/pay")], ""), "expire", (403, [], "firewall")]
    assert pay() == {"unknown": (key := front.keys[0]), "status": 401}
    assert pay(key=key) == {"unknown": key, "status": 403}
    assert (pay(key=key), api.executions) == (PAID, 1)


@wrappers
def test_refusal_after_see_other_is_unknown(pay: Pay, front: Front, api: Api) -> None:
    front.faults, api.replies = ["none", (404, [], "")], [(303, [("location", "/receipt")], "")]
    assert pay() == {"unknown": front.keys[0], "status": 404}
    assert (pay(key=front.keys[0]), api.executions) == ({"status": 200, "text": "page"}, 1)


@wrappers
def test_first_refusal_is_returned(client: str, pay: Pay, front: Front) -> None:
    assert "key-too-long" in pay(key="k" * 300)["text"]
    front.faults = ["expire"]
    result = pay()
    assert (result["status"], "unknown" in result) == (401, "chromium" in client)
    assert front.statuses == [400, 401]


@fetches
def test_verified_caller_refreshes_under_the_same_key(pay: Pay, front: Front, api: Api) -> None:
    expired = {"authorization": "Bearer expired"}
    assert pay(headers=expired, refreshed="Bearer alice") == PAID
    assert front.keys == [front.keys[0]] * 2

    front.faults = ["lose", "expire"]
    assert (pay(refreshed="Bearer alice"), api.executions) == (PAID, 2)

    front.statuses.clear()
    assert pay(headers=expired, refreshed="Bearer revoked")["status"] == 401
    assert front.statuses == [401, 401]


@fetches
def test_unverified_caller_refreshes_only_an_unused_key(pay: Pay, front: Front, api: Api) -> None:
    front.faults = [(401, [], "expired")]
    assert pay(refreshed="Bearer alice") == PAID

    front.faults = ["cut", (401, [], "expired")]
    assert pay(refreshed="Bearer bob") == {"unknown": front.keys[-1], "status": 401}
    assert api.executions == 2


@fetches
def test_sign_in_page_is_no_outcome(pay: Pay, front: Front) -> None:
    # The proxy diverts every request, also the one with which a browser tests for that.
    page = (200, [("content-type", "text/html")], "")
    sign_in = [(302, [("location", "/anmelden?state=1")], ""), page]
    sign_in += [(302, [("location", "/anmelden?state=2")], ""), page]
    front.faults = ["cut", *sign_in]
    assert pay() == {"unknown": front.keys[0], "status": 200}

    front.faults = [*sign_in]
    assert "unknown" in pay()


@wrappers
def test_sign_in_that_guards_only_the_payment_is_no_outcome(pay: Pay, front: Front) -> None:
    page = (200, [("content-type", "text/html")], "")
    front.faults = [(302, [("location", "/accounts/login/?next=/pay")], ""), page]
    assert "unknown" in pay()


@wrappers
def test_handler_may_redirect_to_its_receipt(pay: Pay, front: Front, api: Api) -> None:
    for faults in ([], ["lose"]):
        front.faults = faults
        api.replies = [(303, [("location", "/plans/sso/receipt")], "")]
        assert pay() == {"status": 200, "text": "page"}
    assert api.executions == 2


@pytest.mark.parametrize("client", [name for name in LIBRARIES if "chromium" not in name])
def test_only_a_stored_redirect_is_an_outcome(pay: Pay, front: Front, api: Api) -> None:
    front.faults = [(303, [("location", "/anmelden")], "")]
    assert (pay(), api.executions) == ({"unknown": front.keys[0], "status": 200}, 0)

    for faults in ([], ["lose"], [(307, [("location", "/pay")], "")]):
        front.faults = faults
        api.replies = [(303, [("location", "/anmelden")], "")]
        assert pay() == PAGE
    assert api.executions == 3


@libraries
def test_stored_redirect_to_a_sign_in_page_is_unknown(pay: Pay, front: Front, api: Api) -> None:
    pages = ["/login", "/accounts/login/?next=/pay", "/users/sign_in", "/login;jsessionid=1"]
    pages += ["/oauth/authorize?client_id=a", "/oauth2/authorize", "/oauth2/start", "/wp-login.php"]
    for page in [*pages, "/realms/shop/protocol/openid-connect/auth"]:
        api.replies = [(302, [("location", page)], "")]
        assert pay() == {"unknown": front.keys[-1], "status": 200}

    # The middleware of Next.js redirects with 307, so the sign-in page gets the POST.
    api.replies = [(307, [("location", "/login")], ""), (200, [], "page")]
    assert pay() == {"unknown": front.keys[-1], "status": 200}


@pytest.mark.parametrize("client", ["python", "asyncio", "typescript-fetch"])
@pytest.mark.parametrize(
    ("chain", "is_outcome"),
    [
        ("/sso?next=/receipt /receipt", True),
        ("/receipt /sso /receipt", True),
        ("{other}/oauth/authorize {own}/receipt", True),
        ("/payments/7/authorize", True),
        ("{other}/acs/login", True),
        ("{other}/checkout {other}/signin", True),
        ("/receipt /accounts/login", False),
        ("/accounts/login {other}/authorize", False),
        ("{other}/login", False),
        ("{other}/authorize?client_id=a {other}/u/login", False),
        ("{other}/cas/login", False),
        ("{other}/cas/login {other}/receipt", True),
        ("{other}/authorize?prompt=none {other}/receipt", True),
        ("{other}/authorize?payment=7", True),
        ("/oauth2/authorization/okta {other}/oauth2/default/v1/authorize", False),
        ("/oauth2/authorization/okta {other}/login", False),
        ("{other}/oauth2/authorize {other}/identify", False),
        ("/start {other}/common/oauth2/v2.0/authorize", False),
    ],
)
def test_chain_of_redirects(pay: Pay, front: Front, api: Api, chain: str, is_outcome: bool) -> None:
    with closing(Front()) as other:
        other.reset(front.gateway, api)
        pages = chain.format(own=front.url, other=other.url).split()
        api.replies = [(303, [("location", pages[0])], "")]
        front.faults = ["none"]
        for source, target in pairwise(pages):
            server = other if source.startswith(other.url) else front
            server.faults.append((302, [("location", target)], ""))
        assert pay() == (PAGE if is_outcome else {"unknown": front.keys[0], "status": 200})
        assert front.faults == other.faults == []


@wrappers
def test_only_an_account_request_may_end_at_the_sign_in_page(pay: Pay, api: Api) -> None:
    accounts = ["/login", "/session", "/logout", "/users/sign_up", "/accounts/register/"]
    accounts += ["/password/reset/7", "/reset-password?token=7", "/users/password"]
    accounts += ["/api/sessions", "/auth/reset", "/auth/verify-email", "/users", "/api/v1/signup"]
    accounts += ["/oauth2/sign_out", "/reset/NDI1/set-password/", "/b2b/logout"]
    accounts += ["/api/2024-01/logout", "/2fa/login", "/logout/all", "/api/auth/signin/github"]
    accounts += ["/Account/ExternalLogin", "/login_check", "/j_security_check", "/auth/auth0"]
    accounts += ["/api/auth/sign-up/email", "/api/auth/callback/credentials", "/change-password"]
    payments = ["/signup/pay", "/checkout/sessions", "/password-manager/buy", "/pay?from=/signup"]
    payments += ["/events/7/register", "/courses/c_1/signup", "/plans/users", "/auth/capture"]
    payments += ["/catalog-in/buy", "/sign-invoice", "/invoices/7/signoff", "/blog-outreach/pay"]
    payments += ["/plans/social-login/subscribe", "/checkout/login-and-pay", "/users/login42/pay"]
    payments += ["/exchange/password-manager/buy", "/equipment/7/sign-out/pay"]
    api.replies = [(303, [("location", "/login")], "")] * len(accounts + payments)
    assert [path for path in accounts + payments if pay(path) == PAGE] == accounts


@pytest.mark.parametrize("client", ["python", "asyncio", "typescript-fetch"])
def test_a_redirect_in_shadow_mode_is_an_outcome(pay: Pay, api: Api) -> None:
    api.replies = [(303, [("location", path)], "") for path in ("/receipt", "/login")]
    assert (pay("/observed"), api.executions) == (PAGE, 1)
    assert "unknown" in pay("/observed")


@wrappers
def test_declared_sign_in_page_decides(pay: Pay, front: Front, api: Api) -> None:
    api.replies = [(303, [("location", path)], "") for path in ("/anmelden", "/login")]
    assert pay(signIn="/anmelden") == {"unknown": front.keys[0], "status": 200}
    assert pay(signIn="/anmelden") == {"status": 200, "text": "page"}


def test_a_failing_is_sign_in_leaves_the_outcome_unknown(front: Front, api: Api) -> None:
    api.replies = [(303, [("location", "/receipt")], "")]
    transport = IdempotentTransport(is_sign_in=lambda page: page.headers["absent"] == "")
    with httpx.Client(transport=transport) as client, pytest.raises(OutcomeUnknownError) as raised:
        client.post(f"{front.url}/pay", headers=ALICE, follow_redirects=True)
    assert isinstance(raised.value.__cause__, KeyError)


@pytest.mark.parametrize("client", ["typescript-fetch"])
def test_redirect_to_another_origin_gets_no_credential(pay: Pay, api: Api) -> None:
    with closing(Server()) as other:
        other.respond = lambda request, _: (200, [], f"{request.command} {request.headers}")
        api.replies = [(303, [("location", other.url)], "")]
        received = pay(headers=ALICE | {"cookie": "user=alice", "x-locale": "de"})["text"]
    assert received.startswith("GET") and "x-locale" in received
    assert "alice" not in received and "content-type" not in received


@wrappers
def test_indeterminate_key_ends_the_retries(pay: Pay, front: Front, api: Api) -> None:
    api.replies = [(200, [("idempotency-outcome", "unknown")], "")]
    assert pay("/stripe") == {"unknown": front.keys[0], "status": 409}
    assert api.executions == 1


@wrappers
def test_no_retry_precedes_retry_after(pay: Pay, front: Front, api: Api, key: str) -> None:
    for later in ("3600", "Fri, 01 Jan 2100 00:00:00 GMT"):
        api.replies = [(429, [("retry-after", it)], "") for it in ("soon", later)]
        assert pay(key=key) == {"unknown": key, "status": 429}
    assert api.executions == 4


@wrappers
def test_stalled_response_meets_timeout_and_deadline(pay: Pay, front: Front, key: str) -> None:
    front.faults = ["stall", "stall"]
    assert pay(key=key, deadline=1) == {"unknown": key, "status": None}
    assert (pay(key=key, timeout=1), front.api.executions) == (PAID, 1)


@pytest.mark.parametrize("client", LIBRARIES[1:])
def test_abort_reports_the_key(pay: Pay, front: Front, api: Api) -> None:
    api.may_reply.clear()
    assert pay(abort=f"{api.url}/started") == {"unknown": front.keys[0], "status": None}
    assert len(front.keys) == 1


@wrappers
def test_event_stream_is_returned_before_its_end(pay: Pay, front: Front, api: Api) -> None:
    front.faults, api.replies = ["stall"], [(200, [("content-type", "text/event-stream")], "")]
    assert (pay(), len(front.keys)) == ({"status": 200}, 1)


@wrappers
def test_key_goes_in_the_chosen_header(pay: Pay, front: Front, api: Api) -> None:
    front.faults = ["lose"]
    assert (pay("/paypal", header="PayPal-Request-Id")["text"], api.executions) == ("paid", 1)
    assert front.keys == [None, None]


@wrappers
def test_unprotected_requests_are_not_retried(pay: Pay, front: Front, api: Api) -> None:
    api.replies = [(503, [], "busy")] * 2
    assert (pay(method="PUT"), front.keys) == ({"status": 503, "text": "busy"}, [None])
    assert (pay("/exempt"), api.executions) == ({"unknown": front.keys[1], "status": 503}, 2)


@wrappers
@pytest.mark.parametrize("path", ["/exempt", "/observed"])
def test_a_timeout_with_an_ignored_key_pays_once(pay: Pay, api: Api, path: str) -> None:
    for executions, reply in enumerate([(503, [], "timeout"), (504, [], "timeout"), "fail"], 1):
        api.replies = [reply]
        assert ("unknown" in pay(path), api.executions) == (True, executions)


def test_refused_connection_stays_an_httpx_error() -> None:
    url = f"http://127.0.0.1:{next(free_ports())}"
    with pytest.raises(httpx.ConnectError):
        with_httpx({"method": "POST", "url": url, "headers": {}, "deadline": 0.5})


def test_unknown_outcome_passes_between_processes(front: Front) -> None:
    front.faults = ["lose", "expire"]
    with pytest.raises(OutcomeUnknownError) as raised:
        guide()["client"].post(f"{front.url}/pay", headers=ALICE)
    error = pickle.loads(pickle.dumps(raised.value))
    assert error.key == front.keys[0]
    assert error.code == error.last_response.json()["code"] == "unauthenticated"
