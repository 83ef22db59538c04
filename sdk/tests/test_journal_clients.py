"""How the TypeScript, Go and Java journals meet the contract, middleware and the claims API."""

import json
import re
from contextlib import closing

import pytest
from harness import HERE, Driver, Server, http
from journal_harness import COMMANDS, Application, Payment, Run, create_database, decoded

BLOCKED = 'blocked; step="receipt"'


class Claims(Server):
    """Grants every claim with the given journal, and keeps the last report."""

    journal = None

    def respond(self, request, body):
        action, call = request.path.rsplit("/", 1)[1], json.loads(body)
        answer = {"state": "claimed", "fence": 1, "token": "t", "lease_expires_in_ms": 600_000}
        answer |= {"lease_ms": 600_000, "handle": "h", "headers": []}
        answer |= {"journal": self.journal} if self.journal else {}
        if "attempt" not in call:
            self.action, self.report = action, call
            response = {"status": 200, "headers": [], "body_base64": ""}
            answer = {"state": "respond", "response": response}
        return 200, [("connection", "close")], json.dumps(answer)

    def marker(self):
        lines = (self.report.get("response") or {}).get("headers", [])
        headers = {name.lower(): value for name, value in lines}
        return self.report.get("journal", headers.get("idempotency-journal"))


@pytest.fixture(scope="module")
def claims():
    with closing(Claims()) as server:
        yield server


@pytest.fixture(scope="module", params=COMMANDS)
def app(request, databases, control, claims):
    database = create_database(databases, request.param)
    with closing(Application(request.param, database, control, claims.url)) as app:
        app.language, app.database = request.param, database
        yield app


@pytest.fixture
def payment(control, claims):
    payment = Payment(control)
    claims.journal = payment.header()
    return payment


def pay(app, entry, payment, headers=None, **run):
    payment.script = [Run(**run)]
    return http.post(f"{app.url}/{entry}/pay", json={"id": payment.id}, headers=headers)


@pytest.mark.parametrize(
    "source",
    [
        "typescript/src/journal/core/statements.ts",
        "go/internal/core/statements.go",
        "java/src/main/java/oncegate/internal/core/Statements.java",
    ],
)
def test_statements_are_those_of_the_contract(source):
    contract = (HERE / "../../sdk/docs/contract.md").read_text()
    blocks = re.findall(r"```sql\n(?:-- \w+\n)?(.*?)```", contract, re.DOTALL)
    statements = [" ".join(text.split()) for block in blocks for text in block.split(";")]
    code = " ".join((HERE.parent / source).read_text().split())
    assert statements and [text for text in statements if text not in code] == []


# With the Async header, the Java application runs its handler in an asynchronous dispatch.
@pytest.mark.parametrize(
    ("entry", "headers"), [("worker", {}), ("guarded", {}), ("guarded", {"async": "1"})]
)
def test_every_outcome_is_reported_with_its_marker(app, claims, payment, entry, headers):
    def marker(**run):
        response = pay(app, entry, payment, headers, **run)
        assert claims.action != "release"
        assert entry != "worker" or response.is_success == (claims.marker() == "complete")
        return claims.marker()

    assert marker(fails={"before:receipt": 503}) == "incomplete"
    assert marker(fails={"sent:receipt": 500}, catch=True) == "incomplete"
    assert [marker(), marker(catch=True), marker(catch=True, throw=True)] == [BLOCKED] * 3
    # Express turns an exception into a response before any middleware sees it.
    assert ("response" in claims.report) == ((app.language, entry) == ("typescript", "guarded"))
    shown = http.post(f"{app.url}/admin", json={"action": "inspect", "journal": payment.header()})
    assert shown.text.count(payment.keys[0]) == 2, "as the provider key, and in the result"
    for action in ("close", "resolve", "reopen"):
        assert app.admin(action, journal=payment.id, step="receipt", result=None)
    assert (marker(), payment.effects(app.database)) == ("complete", (1, 1, 1))


@pytest.mark.parametrize("entry", ["worker", "guarded"])
def test_the_report_reaches_the_cluster(
    app: Application, claims: Claims, payment: Payment, entry: str
) -> None:
    claims.journal = payment.header(extra="; report")
    pay(app, entry, payment, fails={"sent:receipt": 500})
    assert decoded(claims.marker()).items() >= {"step": "receipt", "finished": 1}.items()


def test_middleware_drops_the_journal_header_of_a_client(app, claims, payment):
    claims.journal = None
    pay(app, "guarded", payment, {"idempotency-journal": payment.header()})
    assert (claims.report["response"]["status"], claims.marker()) == (201, None)


@pytest.mark.parametrize("language", [*COMMANDS, "rust"])
def test_a_final_error_before_the_attempt_has_no_marker(claims, payment, language):
    with closing(Driver(language, [claims.url])) as worker:
        worker.begin(payment.id)
        final = {"final": {"type": "Invalid", "message": "no amount", "data": None}}
        assert worker.ask(final) == {"error": "Final"}
    assert (claims.report["response"]["status"], claims.marker()) == (200, None)
