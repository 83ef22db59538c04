"""Tokens of over 8 KiB, which releases up to 0.12.0 leave to passthrough.

The test needs ONCEGATE_PREVIOUS, the path of such a binary.
"""

import base64
import json
import subprocess

import pytest
from harness import fresh_key

POLICY = """
[auth.jwt]
issuer = "https://id.example"
audience = "shop"
tenant = "users"
jwks_file = "jwks.json"

[auth.passthrough]
tenant = "app"
credentials = "{mode}"

[defaults]
isolate = "credential"
"""


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


@pytest.fixture
def bearer(tmp_path):
    """`bearer(groups)` returns the header of a token of Alice that lists so many groups."""

    def openssl(command):
        return subprocess.check_output(["openssl", *command.split()], cwd=tmp_path)

    openssl("genpkey -algorithm ed25519 -out key.pem")
    public = openssl("pkey -in key.pem -pubout -outform DER")[-32:]
    key = {"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": encode(public)}
    (tmp_path / "jwks.json").write_text(json.dumps({"keys": [key]}))

    def sign(groups):
        claims = {"iss": "https://id.example", "aud": "shop", "sub": "alice", "exp": 2**32}
        claims["groups"] = ["0" * 36] * groups
        parts = [{"alg": "EdDSA", "kid": "k"}, claims]
        message = ".".join(encode(json.dumps(part).encode()) for part in parts)
        (tmp_path / "message").write_text(message)
        signature = openssl("pkeyutl -sign -rawin -inkey key.pem -in message")
        return {"authorization": f"Bearer {message}.{encode(signature)}"}

    return sign


@pytest.mark.parametrize("mode", ["rotating", "stable"])
def test_keys_survive_the_upgrade(previous, gateway, api, bearer, mode):
    gate = gateway(api.port, POLICY.format(mode=mode), binary=previous)
    short, long = bearer(0), bearer(200)
    old_short, old_long = fresh_key(), fresh_key()
    assert gate.post("/orders", old_short, headers=short).status == 201
    assert gate.post("/orders", old_long, headers=long).status == 201

    gate.upgrade()
    assert gate.post("/orders", old_long, headers=long).is_replay

    # A wrong signature is refused once the new feature version is active.
    forged = {"authorization": long["authorization"][:-8] + "A" * 8}
    gate.wait_for(lambda: gate.post("/orders", fresh_key(), headers=forged).status == 401)
    new = fresh_key()
    assert gate.post("/orders", new, headers=long).status == 201
    for key, token in [(old_long, long), (old_short, long), (new, short)]:
        assert gate.post("/orders", key, headers=token).is_replay
        assert api.executions[key] == 1
