"""The real agent and gateway over TLS on loopback, with a stub of the API."""

from __future__ import annotations

import asyncio
import contextlib
import json
import signal
import socket
import ssl
import sys
import zipfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from core.http.client import Reply
from core.http.server import HttpServer, Request, Response
from core.rpc.service_client import ServiceLink
from networkd.agent import guest_gateway
from networkd.agent.guest_gateway import GuestGateway
from networkd.agent.s3_relay import S3Relay
from ringstack.services.managed_guests import certificates
from ringstack.services.managed_guests.bundle import agent_bundle

SIGNED = "AWS4-HMAC-SHA256 Credential=ASIAABC/20260101/RegionOne/s3/aws4_request, Signature=0"
ENGINE = """
import sys
from . import loop
loop.REPORT_PAUSE_S = 0.01
class Engine:
    state = {}
    def apply(self, desired):
        if "fail" in desired:
            raise RuntimeError("the disk is full")
        self.state = desired
    def observe(self):
        return self.state
    def stop(self):
        print("engine stopped", file=sys.stderr)
def create_engine(machine):
    return Engine()
"""


class StubApi(ServiceLink):
    """The API's routes for the gateway."""

    def __init__(self) -> None:
        authority = certificates._create("authority")
        self.ca = authority[1]
        self.pems = certificates._create("gateway", ["127.0.0.1"], authority)
        self.targets: list[str] = []
        self.desired: asyncio.Queue[Any] = asyncio.Queue()
        self.reports: asyncio.Queue[Any] = asyncio.Queue()
        self.polls: asyncio.Queue[str] = asyncio.Queue()
        self.port = 0

    async def call(self, method: str, path: str, body: Any = None, **options: Any) -> Reply:
        self.targets.append(path)
        if path.endswith("gateway-certificate"):
            pems = {"key": self.pems[0], "certificate": self.pems[1]}
            return Reply(200, {}, json.dumps(pems).encode())
        if method == "POST":
            self.reports.put_nowait(json.loads(body))
            return Reply(204, {}, b"")
        self.polls.put_nowait(path)
        return Reply(200, {}, json.dumps(await self.desired.get()).encode())

    async def send(
        self, line: str, authorization: str = "Bearer t", body: str = "", source: str = "127.0.0.1"
    ) -> int:
        """Send a request to the gateway as a guest does, and return the status."""
        context = ssl.create_default_context(cadata=self.ca)
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", self.port, ssl=context, local_addr=(source, 0)
        )
        head = f"Host: g\r\nAuthorization: {authorization}\r\nContent-Length: {len(body)}"
        try:
            writer.write(f"{line} HTTP/1.1\r\n{head}\r\n\r\n{body}".encode())
            return int((await reader.readline()).split()[1])
        finally:
            writer.transport.abort()


async def _object_store(_: Request) -> Response:
    return Response(206, [], b"")


@contextlib.asynccontextmanager
async def running_gateway() -> AsyncIterator[StubApi]:
    api, store = StubApi(), HttpServer(_object_store)
    gateway = GuestGateway(api, S3Relay("127.0.0.1", await store.listen("127.0.0.1", 0)))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        api.port = listener.getsockname()[1]
        ports = {"127.0.0.1": "one", "127.0.0.2": "two"}
        task = asyncio.create_task(gateway.serve(listener, ports.get))
        try:
            async with asyncio.timeout(60):
                yield api
        finally:
            task.cancel()
            await asyncio.wait([task])
            await store.stop(0)


def test_the_gateway_forwards_only_the_agent_routes_and_s3() -> None:
    async def run() -> None:
        async with running_gateway() as api:
            await asyncio.sleep(0)
            assert api.targets == []
            for line in (
                "GET /_guest/../gateway-certificate",
                "GET /_guest/../two/desired",
                "GET /_guest/desired?seen=1&x=/",
                "GET /_guest/report",
                "GET /latest/user-data",
                "GET /compute/v2.1/servers",
            ):
                assert await api.send(line) == 404, line
            assert await api.send("GET /_guest/desired", "Basic x") == 401
            assert await api.send("GET /_guest/desired", source="127.0.0.3") == 404
            assert await api.send("POST /_guest/report", body="1" * 70_000) == 413
            assert await api.send("GET /bucket/key", SIGNED) == 206
            assert await api.send("GET /", SIGNED.replace("/s3/", "/iam/")) == 403
            assert api.targets == ["/managed-guests/gateway-certificate"]

    asyncio.run(run())


def test_limits_apply_to_each_port(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guest_gateway, "REQUESTS_PER_S", 0.001)
    monkeypatch.setattr(guest_gateway, "BURST_REQUESTS", guest_gateway.CONCURRENT_MAX + 2.5)

    async def run() -> None:
        async with running_gateway() as api:
            for _ in range(guest_gateway.CONCURRENT_MAX):
                abandoned = asyncio.create_task(api.send("GET /_guest/desired"))
                await api.polls.get()
                abandoned.cancel()
            assert await api.send("GET /_guest/desired") == 429
            statuses = [await api.send("POST /_guest/report", body="1") for _ in range(3)]
            assert statuses == [204, 204, 429]
            assert await api.send("POST /_guest/report", body="1", source="127.0.0.2") == 204

    asyncio.run(run())


def test_the_agent_applies_reports_errors_and_stops(tmp_path: Path) -> None:
    bundle, config_file = tmp_path / "agent.pyz", tmp_path / "guest.json"
    bundle.write_bytes(agent_bundle())
    with zipfile.ZipFile(bundle, "a") as archive:
        archive.writestr("agent/example.py", ENGINE)

    async def run() -> str:
        async with running_gateway() as api:
            config = {"guest_id": "g", "engine": "example", "token": "t", "volume_id": ""}
            config |= {"ca": api.ca, "gateway": f"https://127.0.0.1:{api.port}"}
            config_file.write_text(json.dumps(config))
            agent = await asyncio.create_subprocess_exec(
                sys.executable, "-IS", bundle, config_file, stderr=asyncio.subprocess.PIPE
            )
            try:
                api.desired.put_nowait({"generation": 1, "desired": {"fail": 1}})
                while not (report := await api.reports.get())["error"]:
                    pass
                assert (report["error"], report["failed_generation"]) == ("the disk is full", 1)
                api.desired.put_nowait({"generation": 2, "desired": {"a": "é"}})
                while not (report := await api.reports.get())["applied_generation"]:
                    pass
                assert (report["error"], report["observed"]) == ("", {"a": "é"})
            finally:
                agent.send_signal(signal.SIGTERM)
            _, console = await agent.communicate()
            assert agent.returncode == 0
            return console.decode()

    console = asyncio.run(run())
    assert console.count("RuntimeError: the disk is full") == 1
    assert console.endswith("engine stopped\n")
