"""The errors of GraphQL servers free a key only if no mutation ran."""

import json
from pathlib import Path

import pytest
from harness import MONEY, TOOLS, Process, free_port, fresh_key, install

POLICY = MONEY + '[[operation]]\nmatch = "POST /graphql"\nprofile = "graphql"\n'
STRICT, JSON = "application/graphql-response+json", "application/json"
CHARGE = "mutation($order: String!) { charge(order: $order) }"
SLOW = "mutation($order: String!) { charge(order: $order, millis: 2000) }"


class Shop:
    """A server behind a gateway, and one key. The key also names the order."""

    def __init__(self, server, gateway):
        self.server, self.gateway, self.key = server, gateway(server.port, POLICY), fresh_key()

    def post(self, query, headers, variables=None):
        variables = {"order": self.key} if variables is None else variables
        body = json.dumps({"query": query, "variables": variables})
        return self.gateway.post("/graphql", self.key, body, headers)

    def charges(self):
        return self.server.output().count(f"charged {self.key}")


@pytest.fixture(scope="module")
def spring_server(tmp_path_factory):
    port, arguments = free_port(), install("rpc-java") / "spring_graphql/arguments"
    command = ["java", f"@{arguments}", "shop.Shop", f"--server.port={port}"]
    command += ["--server.address=127.0.0.1"]
    server = Process(command, tmp_path_factory.mktemp("spring"), port)
    yield server
    server.stop()


@pytest.fixture
def spring(spring_server, gateway):
    return Shop(spring_server, gateway)


@pytest.fixture
def apollo(start, gateway):
    port, program = free_port(), Path(__file__).parent / "apollo/shop.cjs"
    env = {"NODE_PATH": str(TOOLS / "graphql/node_modules")}
    return Shop(start(["node", program, port], port, env), gateway)


@pytest.mark.parametrize("accept", [STRICT, JSON])
@pytest.mark.parametrize(
    ("query", "variables"),
    [
        ("mutation { charge(order:) }", {}),
        ("mutation { refund }", {}),
        (CHARGE, {"order": 7}),
        (CHARGE, {}),
    ],
    ids=["syntax", "validation", "bad variable", "missing variable"],
)
def test_invalid_request_to_spring_frees_its_key(spring, query, variables, accept):
    headers = {"accept": accept}
    assert spring.post(query, headers, variables).json().keys() == {"errors"}
    assert spring.post(CHARGE, headers).json() == {"data": {"charge": True}}
    assert spring.post(CHARGE, headers).is_replay
    assert spring.charges() == 1


@pytest.mark.parametrize(
    ("failure", "accept", "status"),
    [
        ("cancel", STRICT, 400),
        ("cancel", JSON, 200),
        # The gateway answers in place of Spring's 408.
        ("timeout", STRICT, 504),
        ("exception", STRICT, 500),
    ],
)
def test_mutation_that_spring_stops_runs_once(spring, failure, accept, status):
    # A cold server could use up the time limit before the charge.
    spring.gateway.post("/graphql", None, json.dumps({"query": 'mutation { charge(order: "") }'}))
    headers = {"accept": accept, "fail": failure}
    first = spring.post(SLOW, headers)
    assert (first.status, "data" in first.json()) == (status, False)
    spring.post(SLOW, headers)
    assert spring.charges() == 1


def test_mutation_whose_media_type_apollo_refuses_runs_once(apollo):
    """Apollo Server reads Accept only after it has executed the request."""
    first = apollo.post(CHARGE, {"accept": "text/plain"})
    assert (first.status, first.json()["errors"][0]["extensions"]["code"]) == (406, "BAD_REQUEST")
    apollo.post(CHARGE, {"accept": "text/plain"})
    assert apollo.charges() == 1


def test_empty_query_to_apollo_frees_its_key(apollo):
    first = apollo.post("", {"accept": JSON})
    assert (first.status, first.json()["errors"][0]["extensions"]["code"]) == (400, "BAD_REQUEST")
    assert apollo.post(CHARGE, {"accept": JSON}).json() == {"data": {"charge": True}}
