"""One real HAProxy, started as the agent starts it: its privileges, L7 rules and recovery."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from core.real import RealEnv
from networkd.agent.netns import call_in_namespace
from networkd.plan import names
from ringstack.services.load_balancer.agent import haproxy
from ringstack.services.load_balancer.contract import Balancer, Listener, Policy, Rule
from tests.support.tls_certificates import self_signed

pytestmark = pytest.mark.skipif(
    bool(os.geteuid() or haproxy.missing_prerequisite()), reason="needs root and HAProxy"
)
ADDRESS = "192.0.2.1"
REJECTED, INVALID, REDIRECTED, PASSED = 403, 400, 302, 503  # The listeners have no pool.
POLICIES = {
    80: (
        Policy("REJECT", (Rule("PATH", "STARTS_WITH", "/admin"),)),
        Policy("REJECT", (Rule("PATH", "EQUAL_TO", "/my%20file"),)),
        Policy("REJECT", (Rule("PATH", "REGEX", "^/a%20b$"),)),
        Policy("REJECT", (Rule("PATH", "CONTAINS", "%2Fraw"),)),
        Policy("REJECT", (Rule("FILE_TYPE", "EQUAL_TO", "php"),)),
        Policy("REJECT", (Rule("HOST_NAME", "EQUAL_TO", "private.test"),)),
        Policy("REDIRECT_TO_URL", (Rule("PATH", "EQUAL_TO", "/old"),), redirect_url="http://a/"),
    ),
    81: (Policy("REJECT", (Rule("PATH", "STARTS_WITH", "/public/", invert=True),)),),
}


@pytest.fixture(scope="module")
def process() -> Iterator[haproxy.HaProxy]:
    host_space, key = f"rs-t{uuid.uuid4().hex[:8]}", str(uuid.uuid4())
    listeners = [
        Listener(str(uuid.uuid4()), "HTTP", port, policies=policies)
        for port, policies in POLICIES.items()
    ]
    certificate = self_signed("a.test")
    pem = certificate.chain + certificate.key
    listeners.append(Listener(str(uuid.uuid4()), "TERMINATED_HTTPS", 443, certificates=(pem,)))
    process, link = haproxy.HaProxy(RealEnv(), host_space, key), names.namespace_veth(key)
    subprocess.run(["ip", "netns", "add", process.space], check=True)
    try:
        script = (
            f"link add {link} up type bridge\naddress add {ADDRESS}/24 dev {link}\nlink set lo up"
        )
        subprocess.run(
            ["ip", "-n", process.space, "-batch", "-"], input=script.encode(), check=True
        )
        asyncio.run(process.apply(Balancer(key, 1, ADDRESS, key, listeners=tuple(listeners))))
        yield process
    finally:
        asyncio.run(process.remove())
        haproxy.root_of(host_space).rmdir()
        subprocess.run(["ip", "netns", "del", process.space], check=True)


def status(process: haproxy.HaProxy, target: str, host: str = "a.test", port: int = 80) -> int:
    def connect() -> socket.socket:
        return socket.create_connection((ADDRESS, port), timeout=60)

    with call_in_namespace(process.space, connect) as connection:
        connection.sendall(f"GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
        return int(connection.recv(100).split()[1])


def test_haproxy_has_its_own_user_and_sees_no_other_files(process: haproxy.HaProxy) -> None:
    directory = Path(f"/proc/{process.pid()}")
    lines = map(str.split, (directory / "status").read_text().splitlines())
    fields = {name: values for name, *values in lines}
    assert {*fields["Uid:"], *fields["Gid:"], *fields["Groups:"]} == {str(process.user)}
    assert (int(fields["CapPrm:"][0], 16), fields["NoNewPrivs:"]) == (0, ["1"])
    assert not {"etc", "home", "proc", "root", "var"} & set(os.listdir(directory / "root"))  # noqa: PTH208
    assert len(list(directory.glob("root/run/ringstack/*/*"))) == 1


TARGETS = {
    REJECTED: (
        *("/admin", "/%61dmin", "//admin", "/./admin", "/x/../admin", "/x/%2e%2E/admin"),
        *("/../../admin", "/x//../admin", "/x/..%2fadmin", "/%2Fadmin", "/x/..;/admin"),
        *("/;x/admin", "/x\\..\\admin", "/a/b/c/../../../admin", "/admin/../x", "/x%3F/../admin"),
        *("http://a.test//admin", "/." * 5000 + "/admin", "/my%20fil%65", "/my%20file;x", "/a%20b"),
        *("/a.php", "/a.%70hp", "/a%2Ephp", "/a.php/.", "/a.php;x", "/a;x.php", "/a%0A.php"),
        *("/a.php/x/..", "/%61%20b", "/a%2Fraw"),
    ),
    INVALID: (
        *("/%zz", "/a.php%00", "admin/x", "/x/../admin/..%2Fy", "/x/../admin/..;/y"),
        "/x" * 2000 + "/.." * 2000 + "/admin",
    ),
    REDIRECTED: ("/old", "/x/../%6Fld", "/old?/admin"),
    PASSED: (
        "/",
        "/x/admin",
        "/a/raw",
        "/%2561dmin",
        "/a//b%2Fc",
        "/x/../y",
        "/a.phpx",
        "/..a/.b",
        "/?a.php",
    ),
}


def test_rules_match_the_normalized_path(process: haproxy.HaProxy) -> None:
    expected = [(target, code) for code, targets in TARGETS.items() for target in targets]
    wrong = [
        (target[:40], got) for target, code in expected if (got := status(process, target)) != code
    ]
    assert wrong == []


def test_inverted_rule_admits_only_the_normalized_path(process: haproxy.HaProxy) -> None:
    for target in ("/public/a", "/%70ublic/a", "/public/a/../b"):
        assert status(process, target, port=81) == PASSED, target
    for target in ("/public/../a", "/public/%2e%2e/a", "/a/../public/", "http://a.test"):
        assert status(process, target, port=81) == REJECTED, target


def test_rules_match_the_normalized_host_name(process: haproxy.HaProxy) -> None:
    for host in ("private.test", "PRIVATE.test.", "private.test.:80", "private.test:"):
        assert status(process, "/", host) == REJECTED, host
    for host in ("%70rivate.test", "a.test, private.test", "me@private.test"):
        assert status(process, "/", host) == INVALID, host
    assert status(process, "/", "[::1]:80") == PASSED


def test_reload_replaces_the_process(process: haproxy.HaProxy) -> None:
    before, balancer = process.pid(), process.record.balancer
    assert balancer is not None
    added = Listener(str(uuid.uuid4()), "HTTP", 82)
    asyncio.run(process.apply(replace(balancer, listeners=(*balancer.listeners, added))))
    assert (process.record.draining, status(process, "/", port=82)) == ([before], PASSED)


def test_hung_process_is_replaced(
    process: haproxy.HaProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def work() -> None:
        assert process.record.balancer is not None
        assert not await process.has_failed()
        os.kill(process.pid(), signal.SIGSTOP)
        with pytest.raises(TimeoutError):
            await process.observe()
        assert await process.has_failed()
        await process.apply(process.record.balancer)
        assert not await process.has_failed()

    monkeypatch.setattr(haproxy, "QUERY_TIMEOUT_S", 0.1)
    monkeypatch.setattr(haproxy, "HUNG_S", 0.0)
    asyncio.run(work())
    assert status(process, "/admin") == REJECTED
