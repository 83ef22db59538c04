"""Sessions that ASP.NET Core and Auth.js split into several cookies.

The tests of upgrades need ONCEGATE_PREVIOUS, the path of the binary of 0.11.0.
"""

from dataclasses import dataclass

import pytest
from harness import free_port, fresh_key, install, request

MODES = ["rotating", "mixed", "stable"]
GUESTS = '[[operation]]\nmatch = "POST /payments"\ntenant = "guests"\n'


@dataclass
class Shop:
    port: int
    cookie: str
    # What follows `cookie` in the names of a split session's cookies.
    suffixes: list

    def sign_in(self, user, groups=90):
        """Returns the user's Cookie header."""
        response = request(self.port, "POST", f"/login?user={user}&groups={groups}")
        pairs = [line.split(";")[0] for line in response.headers.get_all("set-cookie")]
        names = [pair.split("=")[0] for pair in pairs if pair.startswith(self.cookie)]
        suffixes = [name.removeprefix(self.cookie) for name in names]
        assert suffixes == (self.suffixes if groups else [""])
        return "; ".join(pairs)

    def payers(self):
        """The user of each payment that has run."""
        return request(self.port, path="/payers").json()

    def passthrough(self, mode):
        return self.policy("passthrough", f'credentials = "{mode}"')

    def forward_auth(self):
        return self.policy("forward", 'url = "/me"\ncaller = ["json:/user"]\ncache = "5s"')

    def policy(self, table, settings):
        return f'[auth.{table}]\ntenant = "app"\nfrom = ["cookie:{self.cookie}"]\n{settings}\n'


@pytest.fixture
def aspnet(start):
    home, port = install("aspnet"), free_port()
    command = [home / "sdk/lib/dotnet/dotnet", home / "app/Shop.dll"]
    start([*command, "--urls", f"http://127.0.0.1:{port}"], port)
    return Shop(port, ".AspNetCore.Cookies", ["", "C1", "C2"])


@pytest.fixture
def authjs(start):
    port = free_port()
    start(["node", install("authjs") / "server.mjs", port], port)
    return Shop(port, "authjs.session-token", [".0", ".1"])


@pytest.fixture(params=["aspnet", "authjs"])
def shop(request):
    return request.getfixturevalue(request.param)


def pay(gate, key, cookies):
    """Says whose response a payment gets and how, or which error."""
    response = gate.post("/payments", key, headers={"authorization": None, "cookie": cookies})
    if response.status != 201:
        return f"{response.status} {response.code}"
    return f"{'replayed' if response.is_replay else 'ran'} for {response.json()['user']}"


def check_separation(gate, shop, stranger):
    """Neither Bob nor the holder of the cookies `stranger` can use a new key of Alice."""
    alice, bob, key = shop.sign_in("alice"), shop.sign_in("bob"), fresh_key()
    before = shop.payers()
    assert pay(gate, key, alice) == "ran for alice"
    assert pay(gate, key, bob) == "422 key-reused"
    assert pay(gate, key, stranger) == "422 key-reused"
    assert pay(gate, key, alice) == "replayed for alice"
    assert pay(gate, fresh_key(), bob) == "ran for bob"
    assert shop.payers() == [*before, "alice", "bob"]


def check_upgrade(gate, shop):
    """No key of the previous release runs again, and Bob gets no response of Alice."""
    alice, bob, key = shop.sign_in("alice"), shop.sign_in("bob"), fresh_key()
    carol, carols_key = shop.sign_in("carol", groups=0), fresh_key()
    before = shop.payers()
    assert pay(gate, key, alice) == "ran for alice"
    assert pay(gate, carols_key, carol) == "ran for carol"
    gate.upgrade()
    assert pay(gate, key, bob) == "422 key-reused"
    assert pay(gate, key, alice) in ("replayed for alice", "422 key-reused")
    assert pay(gate, key, bob) == "422 key-reused"
    assert pay(gate, carols_key, carol) == "replayed for carol"
    assert shop.payers() == [*before, "alice", "carol"]


@pytest.mark.parametrize("mode", MODES)
def test_aspnet_users_are_told_apart(gateway, aspnet, mode):
    gate = gateway(aspnet.port, aspnet.passthrough(mode))
    check_separation(gate, aspnet, stranger=f"{aspnet.cookie}=chunks-2")


@pytest.mark.parametrize("mode", MODES)
def test_aspnet_keys_survive_an_upgrade(previous, gateway, aspnet, mode):
    gate = gateway(aspnet.port, aspnet.passthrough(mode), binary=previous)
    check_upgrade(gate, aspnet)
    check_separation(gate, aspnet, stranger=f"{aspnet.cookie}=chunks-2")


@pytest.mark.parametrize("mode", MODES)
def test_authjs_users_are_served(gateway, authjs, mode):
    gate = gateway(authjs.port, authjs.passthrough(mode))
    alice, bob, key = authjs.sign_in("alice"), authjs.sign_in("bob"), fresh_key()
    assert pay(gate, key, alice) == "ran for alice"
    assert pay(gate, key, bob) == ("ran for bob" if mode == "stable" else "422 key-reused")
    assert pay(gate, key, alice) == "replayed for alice"
    assert pay(gate, fresh_key(), bob) == "ran for bob"
    assert authjs.payers().count("alice") == 1


def test_forward_auth_names_each_user(gateway, shop):
    gate = gateway(shop.port, shop.forward_auth())
    alice, bob, key = shop.sign_in("alice"), shop.sign_in("bob"), fresh_key()
    assert pay(gate, key, alice) == "ran for alice"
    # Alice's acceptance is still cached.
    assert pay(gate, key, bob) == "ran for bob"
    assert pay(gate, key, f"{shop.cookie}=chunks-2").startswith("401")
    assert pay(gate, key, shop.sign_in("alice")) == "replayed for alice"
    assert pay(gate, key, shop.sign_in("bob", groups=0)) == "replayed for bob"
    assert shop.payers() == ["alice", "bob"]


def guest_policy(shop, mode):
    return (shop.forward_auth() if mode == "forward" else shop.passthrough(mode)) + GUESTS


@pytest.mark.parametrize("mode", [*MODES, "forward"])
def test_authjs_users_are_told_apart_among_guests(gateway, authjs, mode):
    check_separation(gateway(authjs.port, guest_policy(authjs, mode)), authjs, stranger=None)


@pytest.mark.parametrize("mode", [*MODES, "forward"])
def test_authjs_keys_among_guests_survive_an_upgrade(previous, gateway, authjs, mode):
    gate, key = gateway(authjs.port, guest_policy(authjs, mode), binary=previous), fresh_key()
    assert pay(gate, key, None) == "ran for guest"
    check_upgrade(gate, authjs)
    assert pay(gate, key, None) == "replayed for guest"
    check_separation(gate, authjs, stranger=None)
