"""Tests of the console proxy's token checks and static file serving."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
import websockets
from hypothesis import given
from hypothesis import strategies as st
from websockets.asyncio.client import connect

from computed.agent.fake_hypervisor import PROMPT, VNC_GREETING
from computed.console_proxy import CONNECTIONS_PER_TOKEN_MAX, ConsoleProxy, read_static_file
from core.api.server import ApiServer
from core.auth.revocation import GRANT, Revocation, RevocationList
from core.errors import NotFound
from tests.support.services.compute_harness import PROJECTS, ComputeHarness


class ConsoleProxyHarness:
    """Harness with one server and a console proxy for it."""

    def __init__(self, directory: Path) -> None:
        self.harness = ComputeHarness(directory)
        self.server_id = self.harness.boot()["id"]
        host = self.harness.show(self.server_id)["OS-EXT-SRV-ATTR:host"]
        self.machine = self.harness.fakes[host].machines[self.server_id]
        self.at = ""
        self.revoked = RevocationList()

    def path(self, protocol: str = "vnc", kind: str = "novnc", who: str = "demo") -> str:
        """Request a console and return its WebSocket path."""
        body = {"remote_console": {"protocol": protocol, "type": kind}}
        path = f"/servers/{self.server_id}/remote-consoles"
        reply = self.harness.call("POST", path, body, who=who)
        url = urlsplit(reply.body["remote_console"]["url"])
        if protocol == "serial":
            assert url.scheme == "ws"
            return f"{url.path}?{url.query}"
        return parse_qs(url.query)["path"][0]

    def run(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work` while the proxy is listening."""

        async def serve() -> None:
            async with self._listening():
                await work()

        self.harness.run(serve())

    @contextlib.asynccontextmanager
    async def _listening(self) -> AsyncIterator[None]:
        server = ApiServer(
            ConsoleProxy(self.harness.service, self.revoked.revoked, poll_s=0.01).handle
        )
        self.at = f"127.0.0.1:{await server.listen('127.0.0.1', 0)}"
        async with asyncio.timeout(60):
            yield
        await server.stop(0.05)


async def assert_closed_with(url: str, code: int) -> None:
    """Assert that a console connection is closed immediately with this code."""
    async with connect(url) as client:
        with pytest.raises(websockets.ConnectionClosed):
            await client.recv()
        assert client.close_code == code


def test_token_opens_only_its_own_console(tmp_path: Path) -> None:
    """Input reaches the guest. A wrong console type, bad or expired token is rejected."""
    consoles = ConsoleProxyHarness(tmp_path)
    vnc_path, serial = consoles.path(), consoles.path("serial", "serial")

    async def work() -> None:
        async with connect(f"ws://{consoles.at}{vnc_path}") as client:
            assert await client.recv() == VNC_GREETING
            await client.send(VNC_GREETING)
            guest_socket = consoles.machine.consoles[-1]
            assert await asyncio.to_thread(guest_socket.recv, 100) == VNC_GREETING
        async with connect(f"ws://{consoles.at}{serial}") as client:
            assert await client.recv() == PROMPT
            await client.send(b"root\n")
            guest_socket = consoles.machine.consoles[-1]
            assert await asyncio.to_thread(guest_socket.recv, 100) == b"root\n"
            guest_socket.close()
            with pytest.raises(websockets.ConnectionClosed):
                await client.recv()
        for path in (vnc_path.replace("/vnc?", "/serial?"), "/screen/vnc", "/screen/vnc?token=bad"):
            await assert_closed_with(f"ws://{consoles.at}{path}", 1008)
        consoles.harness.env.advance(601)
        await assert_closed_with(f"ws://{consoles.at}{vnc_path}", 1008)

    consoles.run(work)
    consoles.harness.close()


def test_cross_origin_websocket_is_rejected(tmp_path: Path) -> None:
    """CVE-2015-0259.

    Another port on the same host is also foreign, because the object store serves tenant content.
    """
    consoles = ConsoleProxyHarness(tmp_path)
    path = consoles.path()

    async def work() -> None:
        url = f"ws://{consoles.at}{path}"
        others = ("http://evil.test", "http://127.0.0.1:8080", f"http://{consoles.at}.evil", "null")
        for origin in (*others, "http://["):
            with pytest.raises(websockets.InvalidStatus, match="403"):
                await connect(url, origin=websockets.Origin(origin))
        same_origin = websockets.Origin(f"http://{consoles.at}")
        async with connect(url, origin=same_origin) as client:
            assert await client.recv() == VNC_GREETING

    consoles.run(work)
    consoles.harness.close()


def test_concurrent_connections_per_token_are_limited(tmp_path: Path) -> None:
    consoles = ConsoleProxyHarness(tmp_path)
    path = consoles.path()

    async def work() -> None:
        url = f"ws://{consoles.at}{path}"
        async with contextlib.AsyncExitStack() as stack:
            for _ in range(CONNECTIONS_PER_TOKEN_MAX):
                client = await stack.enter_async_context(connect(url))
                assert await client.recv() == VNC_GREETING
            await assert_closed_with(url, 1013)
        async with connect(url) as client:
            assert await client.recv() == VNC_GREETING

    consoles.run(work)
    consoles.harness.close()


def test_console_closes_when_its_users_role_is_revoked(tmp_path: Path) -> None:
    """Its URL also stops working, while another user's console stays open."""
    consoles = ConsoleProxyHarness(tmp_path)
    vnc_path, other = consoles.path(), consoles.path(who="demo:admin")

    async def work() -> None:
        async with (
            connect(f"ws://{consoles.at}{vnc_path}") as client,
            connect(f"ws://{consoles.at}{other}") as colleague,
        ):
            assert await client.recv() == await colleague.recv() == VNC_GREETING
            grant_key = f"{'m' * 31}d/{PROJECTS['demo']}"
            consoles.revoked.add(Revocation(1, GRANT, grant_key, consoles.harness.env.wall_us()))
            with pytest.raises(websockets.ConnectionClosed):
                await client.recv()
            assert client.close_code == 1008
            await colleague.send(VNC_GREETING)
            guest_socket = consoles.machine.consoles[-1]
            assert await asyncio.to_thread(guest_socket.recv, 100) == VNC_GREETING
        await assert_closed_with(f"ws://{consoles.at}{vnc_path}", 1008)

    consoles.run(work)
    consoles.harness.close()


def test_console_page_is_served() -> None:
    assert b"noVNC" in read_static_file("vnc_auto.html")[1]
    assert read_static_file("console.js")[0] == "text/javascript"


@given(
    st.lists(
        st.sampled_from(["..", ".", "", "core", "rfb.js", "%2e%2e", "/etc/passwd", "x.js", "\0.js"])
    )
)
def test_static_paths_cannot_escape(parts: list[str]) -> None:
    """CVE-2021-3654 and similar: only the console page's own files are served."""
    try:
        kind, _ = read_static_file("/".join(parts))
    except (NotFound, ValueError):
        return
    assert kind == "text/javascript"
    assert ".." not in parts


def test_double_slash_path_does_not_redirect() -> None:
    """CVE-2021-3654: `//evil.example/%2e%2e`."""
    for path in ("/evil.example/%2e%2e", "//evil.example/..", "//evil.example/vnc.html/.."):
        with pytest.raises(NotFound):
            read_static_file(path)
