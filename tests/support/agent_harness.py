"""The agent of one host and the Compute API that it speaks to, in virtual time; the link between them can be cut."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from computed.agent.api_client import LinkedApi
from computed.agent.loop import Agent, Orders
from computed.contract import HostReport, Observed
from core.api.client import Reply
from core.errors import Unavailable
from core.sql.database import Database
from sim.loop import SimLoop
from sim.plane.database import Connection, path_of
from tests.support.compute_harness import ComputeHarness, NearLink
from tests.support.databases import opened
from tests.support.identity_harness import FakeClockEnv

T = TypeVar("T")
HOST = "host1"


class VirtualEnv(FakeClockEnv):
    """Its clock is the loop's, and it has no threads."""

    def __init__(self, loop: SimLoop) -> None:
        super().__init__()
        self._virtual, self._begun_us = loop, super().wall_us()

    async def offload(self, function: Callable[[], T], *, idle: bool = False) -> T:
        return function()

    def wall_us(self) -> int:
        return self._begun_us + int(self._virtual.now * 1e6) + self.ahead_us


async def _at_once(commit: Callable[[], Any]) -> Any:
    return commit()


async def _connect(url: str) -> Connection:
    return await Connection(path_of(url), _at_once, random.Random(1).random)


class Line(NearLink):
    """Requests of the methods in `lost` do not arrive; `reports` are those that did."""

    def __init__(self, site: ComputeHarness) -> None:
        super().__init__(site, HOST)
        self.lost: set[str] = set()
        self.reports: list[HostReport] = []

    async def call(self, method: str, path: str, body: Any = None, **options: Any) -> Reply:
        if method in self.lost:
            raise Unavailable("NoAnswer", "the API cannot be reached")
        if method == "POST":
            self.reports.append(msgspec.json.decode(body, type=HostReport))
        return await super().call(method, path, body, **options)


class AgentSite(ComputeHarness):
    """Nothing moves but while a test lets time pass (`wait`, `settle`)."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, hosts=0)
        self.fake = self.add_host(HOST, vcpus=8, memory_mb=8192)
        self.line = Line(self)
        self.orders_file = directory / "orders.json"
        self._running: list[asyncio.Task[None]] = []

    def _ground(self, url: str) -> tuple[asyncio.AbstractEventLoop, FakeClockEnv, Database]:
        loop = SimLoop()
        return loop, VirtualEnv(loop), opened(self.directory, url, _connect)

    def start(self, *, boots_max: int | None = None) -> None:
        """A new agent over the same machines, as after a crash or a power cut, and the API's workers."""
        self.run(self._stop(self._running))
        self.line.reports.clear()
        api, orders = LinkedApi(self.line, HOST), Orders(self.orders_file)
        agent = Agent(HOST, self.fake, api, orders, boots_max=boots_max)
        loops = agent.run_for_ever(), self.worker.run_for_ever(), self.volumes.worker.run_for_ever()
        self._running = [self.loop.create_task(one) for one in loops]

    def wait(self, seconds: float) -> None:
        """Let time pass; nothing ends by itself."""
        self.run(asyncio.sleep(seconds))
        assert not [one.exception() for one in self._running if one.done()]

    def ask(self, server_id: str, action: str, body: Any = None) -> None:
        """Begin an action."""
        reply = self.call("POST", f"/servers/{server_id}/action", {action: body})
        assert reply.status == 202, reply

    def told(self) -> Observed:
        """What the last report says of the only server."""
        (one,) = self.line.reports[-1].servers
        return one
