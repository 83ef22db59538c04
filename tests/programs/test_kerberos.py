"""Apache with `GssapiConnectionBound`, which signs in a connection instead of a request."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
from harness import ROOT, TIMEOUT, free_port, fresh_key, install, request

ALICE = "alice@SHOP.TEST"
MODULES = ["mpm_event", "authn_core", "authz_core", "authz_user", "headers", "auth_gssapi"]
PASSTHROUGH = """
[auth.passthrough]
tenant = "app"
from = ["header:Authorization"]
credentials = "rotating"
"""
# The API gets no ticket, so only the call to the endpoint can sign in a connection.
FORWARD_AUTH = """
[auth.forward]
url = "{url}"
tenant = "app"
caller_header = "X-User"
from = ["header:Authorization", "cookie:session"]
[[operation]]
match = "POST /orders"
forward = {{ authorization = "remove" }}
"""


@pytest.fixture
def home():
    """A directory that Apache can read after it has given up root."""
    with tempfile.TemporaryDirectory() as name:
        yield Path(name)


@pytest.fixture
def realm(home, start, monkeypatch):
    """Starts a KDC, and gets a ticket for Alice."""
    install("kerberos")
    port = free_port()
    (home / "krb5.conf").write_text(f"""
        [libdefaults]
        default_realm = SHOP.TEST
        dns_lookup_kdc = false
        dns_canonicalize_hostname = false
        qualify_shortname = ""
        [realms]
        SHOP.TEST = {{
            kdc = 127.0.0.1:{port}
            kdc_listen = 127.0.0.1:{port}
            kdc_tcp_listen = 127.0.0.1:{port}
            database_name = {home}/principals
            key_stash_file = {home}/stash
        }}
    """.replace("\n        ", "\n"))
    for name in ("KRB5_CONFIG", "KRB5_KDC_PROFILE"):
        monkeypatch.setenv(name, str(home / "krb5.conf"))
    monkeypatch.setenv("KRB5CCNAME", str(home / "tickets"))
    run("kdb5_util", "create", "-s", "-P", fresh_key())
    for principal in ("alice", "HTTP/127.0.0.1"):
        run("kadmin.local", "addprinc", "-randkey", principal)
        run("kadmin.local", "ktadd", "-k", home / "keytab", principal)
    start(["krb5kdc", "-n"], port)
    run("kinit", "-k", "-t", home / "keytab", "alice")


@pytest.fixture
def apache(home, realm, start):
    """The port of a server whose /account needs a user, and names it in X-User. /orders is open."""
    port = free_port()
    (home / "site").mkdir()
    for page in ("account", "orders"):
        (home / "site" / page).write_text(page)
    (home / "ntlm-users").write_text("SHOP:alice:secret\n")
    loads = [f"LoadModule {it}_module /usr/lib/apache2/modules/mod_{it}.so" for it in MODULES]
    (home / "httpd.conf").write_text("\n".join(loads) + f"""
        ServerName 127.0.0.1
        Listen 127.0.0.1:{port}
        User nobody
        Group nogroup
        PidFile httpd.pid
        DefaultRuntimeDir .
        ErrorLog /dev/stderr
        DocumentRoot site
        StartServers 1
        KeepAliveTimeout 60
        <Location /account>
            AuthType GSSAPI
            AuthName shop
            GssapiAllowedMech krb5
            GssapiAllowedMech ntlmssp
            GssapiConnectionBound On
            Require valid-user
            Header set X-User "expr=%{{REMOTE_USER}}"
        </Location>
    """)
    if os.geteuid() == 0:
        for path in (home, *home.rglob("*")):
            shutil.chown(path, "nobody")
    env = {"NTLM_USER_FILE": str(home / "ntlm-users"), "KRB5RCACHEDIR": str(home)}
    env["KRB5_KTNAME"] = str(home / "keytab")
    start(["apache2", "-d", home, "-f", "httpd.conf", "-D", "FOREGROUND"], port, env)
    return port


@pytest.fixture
def gateway(gateway):
    """Keeps idle connections for the whole test, so that no timeout hides their reuse."""
    return lambda upstream, policy: gateway(upstream, policy, upstream_idle_timeout="30s")


def run(*command):
    return subprocess.check_output(command, text=True, timeout=TIMEOUT)


def with_kerberos(port, path, key=None):
    """Returns the status and X-User of Alice's GET, or of her POST with `key`."""
    options = ["--silent", "--noproxy", "*", "--output", os.devnull]
    options += ["--write-out", "%{http_code} %header{x-user}", "--negotiate", "--user", ":"]
    if key:
        options += ["--header", f"Idempotency-Key: {key}", "--json", "{}"]
    return run("curl", *options, f"http://127.0.0.1:{port}{path}").strip()


def with_ntlm(port):
    client = [install("kerberos") / "bin/python", ROOT / "tests/programs/kerberos/ntlm_client.py"]
    return run(*client, f"http://127.0.0.1:{port}/account").strip()


def check_strangers_are_refused(gate):
    responses = [request(gate.port, path="/account") for _ in range(8)]
    assert {(it.status, it.headers["x-user"]) for it in responses} == {(401, None)}


@pytest.mark.parametrize("keyed", [False, True], ids=["get", "keyed-post"])
def test_nobody_inherits_a_kerberos_session(gateway, apache, keyed):
    gate = gateway(apache, PASSTHROUGH)
    check_strangers_are_refused(gate)
    for _ in range(3):
        assert with_kerberos(gate.port, "/account", keyed and fresh_key()) == f"200 {ALICE}"
        check_strangers_are_refused(gate)


def test_nobody_inherits_an_ntlm_session(gateway, apache):
    assert with_ntlm(apache) == r"200 SHOP\alice"
    gate = gateway(apache, PASSTHROUGH)
    answer = with_ntlm(gate.port)
    check_strangers_are_refused(gate)
    # The handshake needs two requests on one connection.
    assert answer == "401"


@pytest.mark.parametrize("endpoint", ["path", "url"])
def test_forward_auth_takes_nobody_else_for_alice(gateway, apache, endpoint):
    origin = f"http://127.0.0.1:{apache}" if endpoint == "url" else ""
    gate, key = gateway(apache, FORWARD_AUTH.format(url=f"{origin}/account")), fresh_key()
    assert with_kerberos(gate.port, "/orders", key) == "200"
    # Apache ignores this cookie, but it makes the gateway ask the endpoint.
    stranger = {"authorization": None, "cookie": "session=unknown"}
    responses = [gate.post("/orders", key, headers=stranger) for _ in range(8)]
    assert {(it.status, it.is_replay) for it in responses} == {(401, False)}
    check_strangers_are_refused(gate)
