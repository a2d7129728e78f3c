"""Requests between daemons, which the link authenticates without sending tokens."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from computed.agent.fake_hypervisor import VNC_GREETING, FakeHypervisor
from computed.agent.rpc import AgentRpc, listen
from computed.contract import VNC, Capacity, Domain
from computed.hostsync.agent_client import AgentClient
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
from tests.security.node_pair import Pair, running_noded
from tests.support.services.compute_harness import ComputeHarness
from tests.support.services.identity_harness import ADMIN_PROJECT, IdentityHarness, reply_of

SERVER = "44444444-0000-4000-8000-000000000001"


class RecordingApi:
    """A fake API process of the primary node that records its callers."""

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


def test_node_identity_comes_from_its_certificate(tmp_path: Path) -> None:
    """A node name in the request is ignored. The primary's local daemons are trusted."""
    pair, api, env = Pair(tmp_path), RecordingApi(), RealEnv()

    async def body() -> None:
        async with api.listen(pair.alpha), running_noded(pair.alpha):
            local, remote = ServiceLink.to_api(env, pair.alpha), ServiceLink.to_api(env, pair.beta)
            for link in (local, remote):
                reply = await link.call("POST", "/compute/host/x?a=1", b"z" * 2_000_000)
                assert (reply.status, reply.headers) == (200, {"x-path": "/compute/host/x"})
                assert len(reply.body) == 2_000_000
            head = wire.encode(wire.CallHead("GET", "/", (), "", "alpha"))
            assert (await remote._link.request(wire.CALL, 0, head)).status == wire.OK
            assert (await remote._link.request(wire.CALL, 0, b"nonsense")).status == wire.BAD
            local.close()
            remote.close()
            await asyncio.sleep(0)

    asyncio.run(body())
    assert api.askers == ["", "beta", "beta"]
    assert not any(api.headers)


def test_responses_larger_than_a_frame_are_delivered(tmp_path: Path) -> None:
    """Tenants control the size of a host's desired state, so it must have no limit.

    Only the original caller can fetch the rest of a response.
    """
    pair, env = Pair(tmp_path), RealEnv()
    large_body = bytes(range(256)) * ((2 * limits.FRAME_BYTES_MAX + 1000) // 256)

    async def respond(request: Request) -> Response:
        del request
        return Response(200, [("X-Kind", "state")], large_body)

    async def body() -> None:
        calls = ServiceCalls(respond)
        server = FrameServer(env, pair.alpha.secrets().cluster_key, calls.handle)
        pair.alpha.run.mkdir(exist_ok=True)
        await server.listen(pair.alpha.api_socket)
        async with running_noded(pair.alpha):
            local, remote = ServiceLink.to_api(env, pair.alpha), ServiceLink.to_api(env, pair.beta)
            for link in (local, remote):
                reply = await link.call("GET", "/network/host/x", timeout_s=60)
                assert reply.headers == {"x-kind": "state"}
                assert reply.body == large_body
            first = await local._link.request(wire.CALL, 0, wire.encode(wire.CallHead("GET", "/")))
            rest = msgspec.msgpack.decode(first.head, type=wire.ReplyHead).rest
            rest_request = wire.encode(wire.CallHead("", "", rest=rest))
            assert (await remote._link.request(wire.CALL, 0, rest_request)).status == wire.FAILED
            assert (await local._link.request(wire.CALL, 0, rest_request)).status == wire.OK
            local.close()
            remote.close()
            await asyncio.sleep(0)
        server.close()

    asyncio.run(body())


def test_host_can_access_only_its_own_state(tmp_path: Path) -> None:
    """This applies to both its desired state and its reports."""
    harness = ComputeHarness(tmp_path)
    name = harness.boot()["id"]
    host = harness.show(name)["OS-EXT-SRV-ATTR:host"]
    other = next(candidate for candidate in harness.fakes if candidate != host)

    def status_for(node: str, method: str, path: str, raw: bytes = b"") -> int:
        request = request_of(wire.CallHead(method, f"/compute{path}", (), "", node), raw)
        return reply_of(harness.run(harness.app.handle(request))).status

    assert status_for(host, "GET", f"/host/{host}") == 200
    assert status_for(other, "GET", f"/host/{host}") == 403
    assert status_for(other, "POST", f"/host/{host}", b"{}") == 403
    # A host is not an administrator.
    assert status_for(host, "GET", "/v2.1/servers/detail?all_tenants=1") == 403
    harness.close()


def test_agent_requests_go_over_links(tmp_path: Path) -> None:
    """Local and remote agents both serve every request type, and errors propagate."""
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
        agents = AgentClient(env, pair.alpha)
        async with running_noded(pair.beta):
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
                async with agents.console(host, SERVER, VNC) as line:
                    assert await line.read() == VNC_GREETING
                    await line.write(b"RFB 003.008\n")
                    assert fake.machines[SERVER].consoles[-1].recv(100) == b"RFB 003.008\n"
                    fake.machines[SERVER].consoles[-1].close()
                    with pytest.raises(NotFound):
                        await line.read()
        for server in servers:
            server.close()

    asyncio.run(body())


def test_agent_rejects_other_calls(tmp_path: Path) -> None:
    """Its socket serves only host requests, and an unknown path gives 404."""
    pair, env = Pair(tmp_path), RealEnv()
    fake = FakeHypervisor(env, Capacity(4, 4096, 100, "QEMU", 7, "any"))

    async def body() -> None:
        pair.alpha.run.mkdir(exist_ok=True)
        server = await listen(env, pair.alpha, ["alpha"], AgentRpc(env, lambda _: fake))
        key = pair.alpha.secrets().cluster_key
        link = ServiceLink(env, pair.alpha.host_socket("alpha"), key, host="alpha")
        assert (await link.call("GET", f"/destroy/{SERVER}")).status == 404
        assert (await link.call("POST", f"/password/{SERVER}", b"[]")).status == 400
        frame = await link._link.request(wire.CALL, 0, wire.encode(wire.CallHead("GET", "/")))
        assert frame.status == wire.BAD
        link.close()
        server.close()

    asyncio.run(body())


def test_service_token_has_no_admin_rights(tmp_path: Path) -> None:
    """At the Identity API, it can read services and limits but change nothing."""
    harness = IdentityHarness(tmp_path)
    token = ServiceIdentity(harness.env, harness.authority.keyring).token()
    admin = harness.admin("GET", "/v3/roles?name=admin").body["roles"][0]["id"]
    user_id = harness.admin("GET", "/v3/users?name=demo").body["users"][0]["id"]
    user = {"user": {"name": "backdoor", "password": "x" * 12, "domain_id": "default"}}
    grant = f"/v3/projects/{ADMIN_PROJECT}/users/{user_id}/roles/{admin}"
    rescope = {"identity": {"methods": ["token"], "token": {"id": token}}}
    for method, path, body, status in (
        ("POST", "/v3/users", user, 403),
        ("PATCH", f"/v3/users/{user_id}", {"user": {"password": "y" * 12}}, 403),
        ("PUT", grant, None, 403),
        ("GET", "/v3/credentials", None, 200),
        ("GET", "/v3/users", None, 403),
        ("POST", "/v3/auth/tokens", {"auth": rescope}, 401),
        ("GET", "/v3/services?type=image", None, 200),
        ("GET", "/v3/registered_limits", None, 200),
        ("GET", "/v3/limits", None, 200),
    ):
        reply = harness.call(method, path, body, token=token)
        assert reply.status == status, (method, path, reply)
        if path == "/v3/credentials":
            assert reply.body["credentials"] == []
    harness.close()
