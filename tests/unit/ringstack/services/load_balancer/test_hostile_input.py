"""The host side with hostile input: text in the configuration, members' responses and packets."""

from __future__ import annotations

import asyncio
import os
import shutil
import string
import subprocess
import uuid
from pathlib import Path

import pytest

from core.real import RealEnv
from core.runtime.command import PATH
from networkd import contract
from networkd.plan import balancer, names
from networkd.plan.host_config import HostConfig
from ringstack.services.load_balancer import haproxy_config
from ringstack.services.load_balancer.agent import haproxy
from ringstack.services.load_balancer.contract import (
    Balancer,
    Listener,
    Member,
    Monitor,
    Persistence,
    Policy,
    Pool,
    Rule,
)
from tests.support.tls_certificates import self_signed

HAPROXY = shutil.which("haproxy", path=PATH)
A, B, C = (str(uuid.UUID(digit * 32)) for digit in "abc")
TOKEN = "!#$%&'*+.^_`|~-"
TEXTS = (*string.punctuation, "a b", "if", "-f /etc/shadow", "${HOME}", "%[env(HOME)]", "\\x0a")


def hostile_balancer(texts: tuple[str, ...], pem: str = "") -> Balancer:
    """Return a load balancer with a listener for each text, which has it in every free field."""
    listeners, pools = [], []
    for port, text in enumerate(texts, 1):
        key, name = str(uuid.UUID(int=port)), text if text in TOKEN else TOKEN
        rules = tuple(Rule(kind, "EQUAL_TO", text, name) for kind in haproxy_config.SAMPLES)
        policies = (
            Policy("REDIRECT_TO_URL", rules, redirect_url=f"http://a/{text}"),
            Policy("REDIRECT_PREFIX", rules, redirect_prefix=f"http://a/{text}"),
        )
        monitor = Monitor("HTTPS", 1, 1, 1, url_path=f"/{text}", domain_name=text)
        members, persistence = (Member(A, "10.0.0.3", 80),), Persistence("APP_COOKIE", name)
        pools.append(Pool(key, "HTTP", "SOURCE_IP_PORT", persistence, monitor, members))
        listeners.append(Listener(key, "HTTP", port, key, policies=policies))
    listeners.append(Listener(B, "TERMINATED_HTTPS", 443, certificates=(pem,)))
    return Balancer(A, 1, "10.0.0.2", A, listeners=tuple(listeners), pools=tuple(pools))


def test_text_changes_no_line_and_no_word_count() -> None:
    def shape(text: str) -> list[int]:
        config = haproxy_config.render(hostile_balancer((text,)), "/run")[haproxy_config.CONFIG]
        assert not set(config) & set("\"'#$")
        return [len(line.split()) for line in config.splitlines()]

    assert all(shape(text) == shape("a") for text in TEXTS)
    for text in ("a\nb", "a\rb", "a\0b", "a\u2028b"):
        with pytest.raises(ValueError, match="control character"):
            shape(text)


@pytest.mark.skipif(not HAPROXY, reason="HAProxy is not installed")
def test_haproxy_accepts_any_printable_text(tmp_path: Path) -> None:
    certificate = self_signed("a.test")
    desired = hostile_balancer(TEXTS, certificate.chain + certificate.key)
    for name, text in haproxy_config.render(desired, str(tmp_path)).items():
        # The path of a socket has at most 97 bytes.
        (tmp_path / name).write_text(text.replace(f"socket {tmp_path}", "socket "))
    command = [str(HAPROXY), "-c", "-f", str(tmp_path / haproxy_config.CONFIG)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr


def test_statistics_with_any_bytes_are_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # `last_chk` is the reason phrase of the member's response.
    reply = b"# pxname,svname,last_chk,status\npool,member,\xff\x0c\xc2\x85,DOWN\n\n"
    monkeypatch.setattr(haproxy, "ROOT", tmp_path)
    monkeypatch.setattr(haproxy.HaProxy, "pid", lambda _: 1)

    async def observe(data: bytes, user: int = os.geteuid()) -> dict[str, str]:
        async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.readline()
            writer.write(data)
            writer.close()
            answered.set()

        answered = asyncio.Event()
        address, connect = f"\0{uuid.uuid4()}", asyncio.open_unix_connection
        async with await asyncio.start_unix_server(answer, address):
            with monkeypatch.context() as patch:
                patch.setattr(asyncio, "open_unix_connection", lambda _: connect(address))
                process = haproxy.HaProxy(RealEnv(), "host", A)
                process.user = user
                try:
                    await process.observe()
                finally:  # asyncio leaks a connection that arrives while its server closes.
                    await answered.wait()
                return process.health

    assert asyncio.run(observe(reply)) == {"member": "ERROR"}
    with pytest.raises(OSError, match="incomplete"):
        asyncio.run(observe(reply[:-8]))
    with pytest.raises(PermissionError):  # The socket was replaced with a link to another one.
        asyncio.run(observe(reply, os.geteuid() + 1))


def test_private_addresses_do_not_enter_a_shared_network() -> None:
    ports, networks = [], {}
    for key, owner, project, prefix in (
        (A, contract.BALANCER_OWNER, "demo", "8.8.8"),
        (B, contract.BALANCER_MEMBER_OWNER, "admin", "10.0.0"),
    ):
        subnet = contract.Subnet(id=key, cidr=f"{prefix}.0/24", ip_version=4)
        networks[key] = contract.Network(key, "vxlan", 1, project_id=project, subnets=(subnet,))
        address = contract.Address(subnet_id=key, address=f"{prefix}.8")
        ports.append(
            contract.Port(key, key, "fa:16:3e:00:00:01", (address,), owner, project_id="demo")
        )
    [table] = balancer.namespace(C, ports, networks, HostConfig("host")).tables
    rules = [line for line in table.text.splitlines() if "saddr" in line]
    assert rules == [f'oifname "{names.namespace_veth(B)}" ip saddr 8.8.8.8/32 drop']
