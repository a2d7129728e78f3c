"""Requests between daemons of one cloud: who asks is proved by the link, and no token is ever on a wire."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from computed.agent.fake_hypervisor import GREETING, FakeHypervisor
from computed.agent.rpc import AgentRpc, listen
from computed.contract import SCREEN, Capacity, Domain
from computed.hostsync.agent_client import HostDaemons
from core import limits
from core.auth.service_token import ServiceIdentity
from core.errors import NotFound
from core.http.message import Request, Response
from core.installation import Installation
from core.real import RealEnv
from core.rpc import service_wire as wire
from core.rpc.link import FrameServer
from core.rpc.service_client import ServiceLink
from core.rpc.service_server import ServiceCalls, caller_of, request_of
from tests.security.test_node_links import Pair, noded
from tests.support.compute_harness import ComputeHarness
from tests.support.identity_harness import ADMIN_PROJECT, IdentityHarness, reply_of

SERVER = "44444444-0000-4000-8000-000000000001"


class Heard:
    """The API process of a keeper: remembers who asked what."""

    def __init__(self) -> None:
        self.askers: list[str] = []
        self.headers: list[dict[bytes, bytes]] = []

    async def handle(self, request: Request) -> Response:
        caller = caller_of(request)
        assert caller is not None
        assert caller.roles == ("service",)
        self.askers.append(caller.node)
        self.headers.append(request.headers)
        return Response(200, [("X-Path", request.path)], await request.body.read_all(1 << 24))

    @contextlib.asynccontextmanager
    async def listen(self, installation: Installation) -> AsyncIterator[None]:
        key = installation.secrets().cluster_key
        server = FrameServer(RealEnv(), key, ServiceCalls(self.handle).handle)
        installation.run.mkdir(exist_ok=True)
        await server.listen(installation.api_socket)
        yield
        server.close()


def test_a_node_is_who_its_certificate_says(tmp_path: Path) -> None:
    """Whatever it writes into a request; the keeper's own daemons are trusted as the machine that they are on."""
    pair, heard, env = Pair(tmp_path), Heard(), RealEnv()

    async def body() -> None:
        async with heard.listen(pair.alpha), noded(pair.alpha):
            near, far = ServiceLink.to_api(env, pair.alpha), ServiceLink.to_api(env, pair.beta)
            for link in (near, far):
                reply = await link.call("POST", "/compute/host/x?a=1", b"z" * 2_000_000)
                assert (reply.status, reply.headers) == (200, {"x-path": "/compute/host/x"})
                assert len(reply.body) == 2_000_000
            head = wire.encode(wire.CallHead("GET", "/", (), "", "alpha"))
            assert (await far._link.ask(wire.CALL, 0, head)).status == wire.OK
            assert (await far._link.ask(wire.CALL, 0, b"nonsense")).status == wire.BAD
            near.close()
            far.close()
            await asyncio.sleep(0)

    asyncio.run(body())
    assert heard.askers == ["", "beta", "beta"]
    assert not any(heard.headers)


def test_no_answer_is_too_long(tmp_path: Path) -> None:
    """What a host should have grows with what tenants say of their ports and servers; none of them ends what its agent is told.

    The rest of an answer is for whoever has asked.
    """
    pair, env = Pair(tmp_path), RealEnv()
    long = bytes(range(256)) * ((2 * limits.FRAME_BYTES_MAX + 1000) // 256)

    async def answer(request: Request) -> Response:
        del request
        return Response(200, [("X-Kind", "state")], long)

    async def body() -> None:
        calls = ServiceCalls(answer)
        server = FrameServer(env, pair.alpha.secrets().cluster_key, calls.handle)
        pair.alpha.run.mkdir(exist_ok=True)
        await server.listen(pair.alpha.api_socket)
        async with noded(pair.alpha):
            near, far = ServiceLink.to_api(env, pair.alpha), ServiceLink.to_api(env, pair.beta)
            for link in (near, far):
                reply = await link.call("GET", "/network/host/x", timeout_s=60)
                assert reply.headers == {"x-kind": "state"}
                assert reply.body == long
            first = await near._link.ask(wire.CALL, 0, wire.encode(wire.CallHead("GET", "/")))
            rest = msgspec.msgpack.decode(first.head, type=wire.ReplyHead).rest
            asked = wire.encode(wire.CallHead("", "", rest=rest))
            assert (await far._link.ask(wire.CALL, 0, asked)).status == wire.FAILED
            assert (await near._link.ask(wire.CALL, 0, asked)).status == wire.OK
            near.close()
            far.close()
            await asyncio.sleep(0)
        server.close()

    asyncio.run(body())


def test_a_host_speaks_for_itself_alone(tmp_path: Path) -> None:
    """What it should have, and what it has."""
    site = ComputeHarness(tmp_path)
    name = site.boot()["id"]
    host = site.show(name)["OS-EXT-SRV-ATTR:host"]
    other = next(one for one in site.fakes if one != host)

    def ask(node: str, method: str, path: str, raw: bytes = b"") -> int:
        request = request_of(wire.CallHead(method, f"/compute{path}", (), "", node), raw)
        return reply_of(site.run(site.app.handle(request))).status

    assert ask(host, "GET", f"/host/{host}") == 200
    assert ask(other, "GET", f"/host/{host}") == 403
    assert ask(other, "POST", f"/host/{host}", b"{}") == 403
    assert ask(host, "GET", "/v2.1/servers/detail?all_tenants=1") == 403  # it is no administrator
    site.close()


def test_questions_to_hosts_go_over_links(tmp_path: Path) -> None:
    """To the keeper's own agent and to that of a node: logs, counters, screens, passwords; refusals come back as such."""
    pair, env = Pair(tmp_path), RealEnv()
    fake = FakeHypervisor(env, Capacity(4, 4096, 100, "QEMU", 7, "any"))

    async def body() -> None:
        await fake.define(Domain(SERVER, "one", vcpus=1, memory_mb=512, guest_agent=True))
        await fake.start(SERVER)
        servers = []
        for node in (pair.alpha, pair.beta):
            node.run.mkdir(exist_ok=True)
            name = node.config().node
            servers.append(await listen(env, node, [name], AgentRpc(env, lambda _: fake)))
        agents = HostDaemons(env, pair.alpha)
        async with noded(pair.beta):
            for host in ("alpha", "beta"):
                assert b"fake machine one" in await agents.log(host, SERVER)
                assert (await agents.diagnostics(host, SERVER))["num_cpus"] == 1
                assert (await agents.screenshot(host, SERVER)).startswith(b"P6")
                await agents.set_password(host, SERVER, "root", f"s3cret of {host}: ü\n")
                assert fake.machines[SERVER].passwords == {"root": f"s3cret of {host}: ü\n"}
                await agents.freeze(host, SERVER, "lease")
                assert fake.machines[SERVER].frozen
                assert await agents.thaw(host, SERVER, "lease")
                with pytest.raises(NotFound):
                    await agents.log(host, "another")
                async with agents.console(host, SERVER, SCREEN) as line:
                    assert await line.read() == GREETING
                    await line.write(b"RFB 003.008\n")
                    assert fake.machines[SERVER].consoles[-1].recv(100) == b"RFB 003.008\n"
                    fake.machines[SERVER].consoles[-1].close()
                    with pytest.raises(NotFound):
                        await line.read()
        for server in servers:
            server.close()

    asyncio.run(body())


def test_an_agent_answers_no_other_calls(tmp_path: Path) -> None:
    """Its socket is for questions to hosts; a path that names no question is not found."""
    pair, env = Pair(tmp_path), RealEnv()
    fake = FakeHypervisor(env, Capacity(4, 4096, 100, "QEMU", 7, "any"))

    async def body() -> None:
        pair.alpha.run.mkdir(exist_ok=True)
        server = await listen(env, pair.alpha, ["alpha"], AgentRpc(env, lambda _: fake))
        key = pair.alpha.secrets().cluster_key
        link = ServiceLink(env, pair.alpha.host_socket("alpha"), key, host="alpha")
        assert (await link.call("GET", f"/destroy/{SERVER}")).status == 404
        assert (await link.call("POST", f"/password/{SERVER}", b"[]")).status == 400
        frame = await link._link.ask(wire.CALL, 0, wire.encode(wire.CallHead("GET", "/")))
        assert frame.status == wire.BAD
        link.close()
        server.close()

    asyncio.run(body())


def test_a_service_s_token_makes_no_administrator(tmp_path: Path) -> None:
    """At the Identity API it reads what services need, limits, and changes nothing."""
    site = IdentityHarness(tmp_path)
    token = ServiceIdentity(site.env, site.authority.keyring).token()
    admin = site.admin("GET", "/v3/roles?name=admin").body["roles"][0]["id"]
    users = site.admin("GET", "/v3/users?name=demo").body["users"][0]["id"]
    user = {"user": {"name": "backdoor", "password": "x" * 12, "domain_id": "default"}}
    grant = f"/v3/projects/{ADMIN_PROJECT}/users/{users}/roles/{admin}"
    again = {"identity": {"methods": ["token"], "token": {"id": token}}}
    for method, path, body, status in (
        ("POST", "/v3/users", user, 403),
        ("PATCH", f"/v3/users/{users}", {"user": {"password": "y" * 12}}, 403),
        ("PUT", grant, None, 403),
        ("GET", "/v3/credentials", None, 200),
        ("GET", "/v3/users", None, 403),
        ("POST", "/v3/auth/tokens", {"auth": again}, 401),
        ("GET", "/v3/services?type=image", None, 200),
        ("GET", "/v3/registered_limits", None, 200),
        ("GET", "/v3/limits", None, 200),
    ):
        reply = site.call(method, path, body, token=token)
        assert reply.status == status, (method, path, reply)
        if path == "/v3/credentials":
            assert reply.body["credentials"] == []
    site.close()
