"""What guests use: asked of the hypervisor once an interval, for all of them in one call, and sent until it is acknowledged.

Never two calls at a time: an interval that passes while one is under way is skipped.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import zlib
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import quote

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from computed.agent.outbox import Outbox
from computed.agent.readings import Busy, Statistics, busy_ns, chosen, of_parts, of_server
from core.env import Env
from core.errors import Refused, RingstackError, Unavailable
from core.installation import Installation
from core.rpc.node_key import node_key
from core.rpc.service_client import ServiceLink
from core.telemetry.batches import Batch, Settings, sign

log = logging.getLogger("ringstack.compute")

SECOND_US = 1_000_000
RETRY_S = 5.0
RETRY_S_MAX = 60.0
ASK_EVERY_S = 300.0  # for settings, where nothing is to be sent


class MeterApi(Protocol):
    """The Metric API as a host speaks to it."""

    async def settings(self) -> Settings:
        """What is to be measured. Raises Unavailable."""
        ...

    async def deliver(self, batch: bytes) -> Settings:
        """Have a batch taken, which may be repeated. Raises Unavailable, and Refused for one that will never be."""
        ...


class LinkedMeterApi:
    """`MeterApi` over the link of a machine."""

    def __init__(self, link: ServiceLink, host: str) -> None:
        self._link = link
        self._path = f"/metric/host/{quote(host, safe='')}"

    async def settings(self) -> Settings:
        """See the protocol."""
        return await self._ask("GET")

    async def deliver(self, batch: bytes) -> Settings:
        """See the protocol."""
        return await self._ask("POST", batch)

    async def _ask(self, method: str, body: Any = None) -> Settings:
        reply = await self._link.call(method, self._path, body)
        told = f"the Metric API answers {reply.status}"
        if reply.status in {400, 413}:
            raise Refused("BadBatch", f"{told}: {reply.body[:300].decode(errors='replace')}")
        if reply.status >= 300:
            raise Unavailable("Metric", told)
        try:
            return msgspec.json.decode(reply.body, type=Settings)
        except msgspec.MsgspecError as error:
            raise Unavailable("Metric", f"its answer cannot be read: {error}") from None


def open_meters(
    env: Env,
    host: str,
    statistics: Callable[[], Awaitable[Mapping[str, Statistics]]],
    link: ServiceLink,
    directory: Path,
    installation: Installation,
) -> Meters:
    """Those of a host, which keeps in a directory what is not delivered yet. Raises OSError, Corrupt."""
    outbox = Outbox(directory, env.wall_us() // SECOND_US)
    api, key = LinkedMeterApi(link, host), node_key(installation)
    return Meters(env, host, statistics, api, outbox, key)


async def measure_for_ever(opened: Callable[[], Meters]) -> None:
    """Have a host measure its guests until cancelled. Whatever fails here, they are run all the same: so nothing of it ends the agent."""
    while True:
        try:
            await opened().run_for_ever()
        except Exception:
            log.exception("guests are not measured for now")
        await asyncio.sleep(RETRY_S_MAX)


def next_look_us(host: str, interval_s: int, now_us: int) -> int:
    """When a host looks next: at the same place in every interval, which is another one for each host. Pure."""
    interval_us = interval_s * SECOND_US
    place_us = interval_us // 10 + zlib.crc32(host.encode()) % 1000 * interval_us * 8 // 10_000
    return (now_us - place_us) // interval_us * interval_us + interval_us + place_us


class Meters:
    """One host's. `statistics`: those of all guests by server id, in the form of libvirt. `run_for_ever` until cancelled."""

    def __init__(
        self,
        env: Env,
        host: str,
        statistics: Callable[[], Awaitable[Mapping[str, Statistics]]],
        api: MeterApi,
        outbox: Outbox,
        key: Ed25519PrivateKey,
    ) -> None:
        self._env, self._host, self._statistics, self._api = env, host, statistics, api
        self._outbox, self._key = outbox, key
        self._busy: dict[str, Busy] = {}
        self._settings = Settings(0, ())  # until they are heard
        self._told, self._batched = asyncio.Event(), asyncio.Event()

    async def run_for_ever(self) -> None:
        """Look and send until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._look_for_ever())
            group.create_task(self._send_for_ever())

    async def _look_for_ever(self) -> None:
        while True:
            await self._told.wait()
            now_us = self._env.wall_us()
            due_us = next_look_us(self._host, self._settings.interval_s, now_us)
            await asyncio.sleep((due_us - now_us) / SECOND_US)
            try:
                if self._settings.meters:
                    await self.look()
            except RingstackError as error:
                log.warning("guests cannot be measured: %s", error.message)
            except OSError as error:
                log.warning("what was measured cannot be kept: %s", error)

    async def look(self) -> None:
        """Measure all guests once, and have it sent. Raises Unavailable, OSError."""
        meters = frozenset(self._settings.meters)
        found = await self._statistics()
        taken_us = self._env.wall_us()
        readings = itertools.chain.from_iterable(
            (
                of_server(server_id, stats, self._busy.get(server_id), taken_us),
                *of_parts(server_id, stats),
            )
            for server_id, stats in sorted(found.items())
        )
        some = tuple(chosen(readings, meters))
        now = {server_id: busy_ns(stats) for server_id, stats in found.items()}
        self._busy = {name: Busy(taken_us, ns) for name, ns in now.items() if ns is not None}
        outbox = self._outbox
        batch = Batch(self._host, outbox.number + 1, taken_us, outbox.digest, some)
        outbox.add(sign(batch, self._key))
        self._batched.set()

    async def _send_for_ever(self) -> None:
        pause_s = RETRY_S
        while True:
            self._batched.clear()
            try:
                await self.send()
            except (RingstackError, OSError) as error:
                log.info("what was measured waits: %s", error)
                await asyncio.sleep(pause_s)
                pause_s = min(RETRY_S_MAX, pause_s * 2)
                continue
            pause_s = RETRY_S
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(ASK_EVERY_S):
                    await self._batched.wait()

    async def send(self) -> None:
        """Deliver all that waits, the oldest first, or ask at least what is to be measured. Raises Unavailable, OSError."""
        first = self._outbox.first()
        if first is None:
            self._hear(await self._api.settings())
        while first is not None:
            number, batch = first
            try:
                self._hear(await self._api.deliver(batch))
            except Refused as error:
                log.error("batch %d is refused: %s", number, error.message)
            self._outbox.take_out(number)
            first = self._outbox.first()

    def _hear(self, settings: Settings) -> None:
        self._settings = settings
        self._told.set()
