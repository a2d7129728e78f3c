"""Harness for one host agent and the Compute API in virtual time.

The link between them can be cut.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from computed.agent.api_client import ComputeApiClient
from computed.agent.loop import Agent, CommandLog
from computed.contract import HostReport, Observed
from core.errors import Unavailable
from core.http.client import Reply
from core.sql.database import Database
from sim.loop import SimLoop
from sim.plane.database import Connection
from tests.support.databases import open_database
from tests.support.services.compute_harness import ComputeHarness, InProcessLink
from tests.support.services.identity_harness import FakeClockEnv

T = TypeVar("T")
HOST = "host1"


class VirtualEnv(FakeClockEnv):
    """An environment that uses the simulated loop's clock and no threads."""

    def __init__(self, loop: SimLoop) -> None:
        super().__init__()
        self._virtual, self._begun_us = loop, super().wall_us()

    async def offload(self, function: Callable[[], T], *, idle: bool = False) -> T:
        return function()

    def wall_us(self) -> int:
        return self._begun_us + int(self._virtual.now * 1e6) + self.ahead_us


async def _commit_immediately(commit: Callable[[], Any]) -> Any:
    return commit()


def _connect(path: str) -> Connection:
    return Connection(path, _commit_immediately, random.Random(1).random)


class LossyLink(InProcessLink):
    """A link that drops requests whose method is in `lost` and records `reports`."""

    def __init__(self, harness: ComputeHarness) -> None:
        super().__init__(harness, HOST)
        self.lost: set[str] = set()
        self.reports: list[HostReport] = []

    async def call(self, method: str, path: str, body: Any = None, **options: Any) -> Reply:
        if method in self.lost:
            raise Unavailable("NoAnswer", "the API cannot be reached")
        if method == "POST":
            self.reports.append(msgspec.json.decode(body, type=HostReport))
        return await super().call(method, path, body, **options)


class AgentHarness(ComputeHarness):
    """A harness in which time advances only during `wait` and `run_until_idle`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, hosts=0)
        self.fake = self.add_host(HOST, vcpus=8, memory_mb=8192)
        self.line = LossyLink(self)
        self.orders_file = directory / "orders.json"
        self._running: list[asyncio.Task[None]] = []

    def _create_runtime(self, url: str) -> tuple[asyncio.AbstractEventLoop, FakeClockEnv, Database]:
        loop = SimLoop()
        database = open_database(self.directory, url, _connect, schemas=self.schemas)
        return loop, VirtualEnv(loop), database

    def start(self, *, boots_max: int | None = None) -> None:
        """Start the API's workers and a new agent for the same guests, as after a crash."""
        self.run(self._stop(self._running))
        self.line.reports.clear()
        api, commands = ComputeApiClient(self.line, HOST), CommandLog(self.orders_file)
        agent = Agent(HOST, self.fake, api, commands, boots_max=boots_max)
        loops = agent.run_forever(), self.worker.run_forever(), self.volumes.worker.run_forever()
        self._running = [self.loop.create_task(coroutine) for coroutine in loops]

    def wait(self, seconds: float) -> None:
        """Advance time, and assert that no background task has exited."""
        self.run(asyncio.sleep(seconds))
        assert not [task.exception() for task in self._running if task.done()]

    def start_action(self, server_id: str, action: str, body: Any = None) -> None:
        """Start a server action and assert that it was accepted."""
        reply = self.call("POST", f"/servers/{server_id}/action", {action: body})
        assert reply.status == 202, reply

    def reported_state(self) -> Observed:
        """Return the only server's state in the latest report."""
        (observed,) = self.line.reports[-1].servers
        return observed
