"""The guide's blocks for nginx report only requests that never reached the API."""

import re
import socketserver
import struct
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import grpc
import pytest
from harness import Api, documented, free_port, fresh_key
from proxies import GUIDE, VERSIONS, assert_held, assert_released, silent_port

pytestmark = VERSIONS
FAILURES = ["status=502", "status=504", "drop=close", "drop=reset", "sleep=2"]
# The guide's block before 0.12.0, which also marks the API's own 502 and 504.
FORMER_BLOCK = """
    map "$status $upstream_bytes_sent" $oncegate_proxy_status {
        "~^50[24] 0(, 0)*$" "nginx; error=connection_refused";
    }
    add_header Proxy-Status $oncegate_proxy_status always;
"""


def upstream(name, *ports, options="max_fails=0", rest=""):
    servers = "".join(f"server 127.0.0.1:{port} {options};" for port in ports)
    return f"upstream {name} {{ {servers} {rest} }}"


def test_a_failure_to_connect_releases(proxies, gateway, version):
    with silent_port() as silent:
        # After the first try, `dead` has "no live upstreams".
        http = upstream("dead", free_port(), free_port(), options="max_fails=1")
        http += upstream("down", free_port(), free_port()) + upstream("silent", silent)
        server = """
            proxy_connect_timeout 200ms;
            location /dead { proxy_pass http://dead; }
            location /down { proxy_pass http://down; }
            location /tls { proxy_pass https://down; }
            location /uwsgi { uwsgi_pass down; }
            location /fastcgi { fastcgi_pass down; }
            location /silent { proxy_pass http://silent; }
        """
        front = gateway(proxies.nginx(version, server, http), answers_from="proxy")
        for path in ["/dead", "/down", "/tls", "/uwsgi", "/fastcgi"]:
            assert_released(front, path, 502)
        assert_released(front, "/silent", 504)


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_failure_after_the_effect_keeps_the_key(proxies, gateway, own, version, scheme):
    api = own(Api(tls=proxies.certificate() if scheme == "https" else None))
    # Half of the requests try the closed port first.
    http = upstream("api", free_port(), api.port, rest="keepalive 4;")
    server = f"""location / {{
        proxy_pass {scheme}://api; proxy_read_timeout 1s;
        proxy_http_version 1.1; proxy_set_header Connection "";
    }}"""
    front = gateway(proxies.nginx(version, server, http), answers_from="proxy")
    for failure in FAILURES:
        assert front.post("/", fresh_key()).status == 201
        for _ in range(2):
            assert_held(front, api, f"/?{failure}")


def test_a_redirect_to_a_closed_port_keeps_the_key(proxies, gateway, api, version):
    server = f"""
        proxy_read_timeout 1s;
        location /api {{
            proxy_pass http://127.0.0.1:{api.port};
            proxy_intercept_errors on;
            error_page 502 504 = /down;
        }}
        location /down {{ proxy_pass http://127.0.0.1:{free_port()}; }}
    """
    front = gateway(proxies.nginx(version, server), answers_from="proxy")
    for failure in [*FAILURES, "header=x-accel-redirect:/down"]:
        assert_held(front, api, f"/api?{failure}")


def test_the_former_block_releases_nothing(proxies, gateway, api, version):
    server = f"""
        location /api {{ proxy_pass http://127.0.0.1:{api.port}; }}
        location /pages {{ proxy_pass http://127.0.0.1:{api.port}; proxy_intercept_errors on;
            error_page 502 = /down; }}
        location /down {{ proxy_pass http://127.0.0.1:{free_port()}; }}
    """
    front = gateway(proxies.nginx(version, server, block=FORMER_BLOCK), answers_from="proxy")
    for query in ["status=502", "status=504", "status=504&header=grpc-status:4"]:
        assert_held(front, api, f"/api?{query}")
    assert_held(front, api, "/pages?status=502")
    assert_held(front, api, "/api?header=x-accel-redirect:/down")
    assert front.post("/down", fresh_key()).code == "outcome-unknown"


def fastcgi_record(kind, content):
    return struct.pack(">BBHHxx", 1, kind, 1, len(content)) + content


@pytest.mark.parametrize(
    ("protocol", "answer"),
    [
        ("uwsgi", b"HTTP/1.1 504 Timeout\r\ncontent-length: 0\r\n\r\n"),
        ("fastcgi", fastcgi_record(6, b"Status: 504\r\n\r\n") + fastcgi_record(3, bytes(8))),
    ],
    ids=["uwsgi", "fastcgi"],
)
def test_other_protocols_keep_the_key(proxies, gateway, version, protocol, answer):
    api = SimpleNamespace(executions=Counter())

    def handle(connection, *_):
        parameters = connection.recv(65536)
        api.executions[re.search(rb"<(\w+)>", parameters)[1].decode()] += 1
        connection.sendall(answer if b"/answer" in parameters else b"")

    with socketserver.TCPServer(("127.0.0.1", 0), handle) as listener:
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        server = f"""location / {{
            {protocol}_pass 127.0.0.1:{listener.server_address[1]};
            {protocol}_param REQUEST "<$http_idempotency_key>$uri";
        }}"""
        front = gateway(proxies.nginx(version, server), answers_from="proxy")
        assert_held(front, api, "/answer")
        assert_held(front, api, "/close")
        listener.shutdown()


@pytest.mark.parametrize("failure", ["refused", "dies", "slow", "502", "504"])
def test_the_grpc_block_releases_only_a_refused_call(proxies, gateway, api, version, failure):
    done = threading.Event()

    def charge(_, context):
        api.count(dict(context.invocation_metadata())["idempotency-key"])
        if failure == "dies":
            service.stop(0)
        done.wait(10)
        return b""

    service, port = grpc.server(ThreadPoolExecutor(2)), free_port()
    service.add_registered_method_handlers(
        "shop.Payments", {"Charge": grpc.unary_unary_rpc_method_handler(charge)}
    )
    if failure.isdigit():
        lines = [f"http-request set-query status={failure}", f"server a 127.0.0.1:{api.port}"]
        port = proxies.haproxy("system", "http-request set-uri /?", *lines, bind="proto h2")
    elif failure != "refused":
        service.add_insecure_port(f"127.0.0.1:{port}")
    service.start()
    server = """
        location / {
            grpc_pass api; grpc_read_timeout 1s; grpc_intercept_errors on;
            error_page 502 504 = /unavailable;
        }
        location = /unavailable {
            internal;
            default_type application/grpc;
            add_header grpc-status 14;
            add_header content-length 0;
            add_header Proxy-Status $oncegate_grpc_proxy_status always;
            return 204;
        }
    """
    http = documented(GUIDE, "nginx")[1] + upstream("api", free_port(), port)
    front = gateway(proxies.nginx(version, server, http, listen="http2"), answers_from="proxy")
    key, problems = fresh_key(), []
    metadata = [("authorization", "Bearer dev"), ("idempotency-key", key)]
    with grpc.insecure_channel(f"127.0.0.1:{front.port}", [("grpc.enable_http_proxy", 0)]) as link:
        for _ in range(2):
            with pytest.raises(grpc.RpcError) as error:
                link.unary_unary("/shop.Payments/Charge")(b"", metadata=metadata, timeout=30)
            problem = dict(error.value.trailing_metadata()).get("idempotency-problem", "")
            problems.append(problem.split(";")[0])
    done.set()
    service.stop(0)
    held = ["outcome-unknown", "outcome-indeterminate"], 1
    assert (problems, api.executions[key]) == ((["", ""], 0) if failure == "refused" else held)
