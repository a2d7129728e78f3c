"""Collection and delivery of guest usage meters.

Once per interval, the hypervisor measures all guests. Each batch is resent until it is
acknowledged.

Calls never overlap. An interval that passes during a call is skipped.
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
from computed.agent.readings import (
    CpuSample,
    Statistics,
    busy_ns,
    device_readings,
    enabled_readings,
    server_readings,
)
from core.decoding import DECODE_ERRORS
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
SETTINGS_POLL_S = 300.0  # Interval for polling the settings when there is nothing to send.


class MeterApi(Protocol):
    """The Metric API operations that a host uses."""

    async def settings(self) -> Settings:
        """Return the metering settings, or raise Unavailable."""
        ...

    async def deliver(self, batch: bytes) -> Settings:
        """Deliver a batch idempotently and return the current metering settings.

        Raises:
            Unavailable: The delivery should be retried.
            Refused: The batch is permanently rejected.
        """
        ...


class MetricApiClient:
    """Implementation of `MeterApi` over the machine's service link."""

    def __init__(self, link: ServiceLink, host: str) -> None:
        self._link = link
        self._path = f"/metric/host/{quote(host, safe='')}"

    async def settings(self) -> Settings:
        return await self._request("GET")

    async def deliver(self, batch: bytes) -> Settings:
        return await self._request("POST", batch)

    async def _request(self, method: str, body: Any = None) -> Settings:
        reply = await self._link.call(method, self._path, body)
        message = f"the Metric API returned status {reply.status}"
        if reply.status in {400, 413}:
            raise Refused("BadBatch", f"{message}: {reply.body[:300].decode(errors='replace')}")
        if reply.status >= 300:
            raise Unavailable("Metric", message)
        try:
            return msgspec.json.decode(reply.body, type=Settings)
        except DECODE_ERRORS as error:
            raise Unavailable(
                "Metric", f"the Metric API response cannot be decoded: {error}"
            ) from None


def open_meters(
    env: Env,
    host: str,
    statistics: Callable[[], Awaitable[Mapping[str, Statistics]]],
    link: ServiceLink,
    directory: Path,
    installation: Installation,
) -> Meters:
    """Create a host's metering loop, which queues undelivered measurements in `directory`.

    Raises:
        OSError: The directory or the node key is inaccessible.
        Corrupt: The stored data is invalid.
    """
    outbox = Outbox(directory, env.wall_us() // SECOND_US)
    api, key = MetricApiClient(link, host), node_key(installation)
    return Meters(env, host, statistics, api, outbox, key)


async def measure_forever(create_meters: Callable[[], Meters]) -> None:
    """Measure the host's guests until cancelled.

    All errors are logged and retried, because a metering failure must not stop the agent.
    """
    while True:
        try:
            await create_meters().run_forever()
        except Exception:
            log.exception("guest metering is suspended")
        await asyncio.sleep(RETRY_S_MAX)


def next_poll_us(host: str, interval_s: int, now_us: int) -> int:
    """Return the time of a host's next measurement, in microseconds.

    Each host uses a fixed offset within the interval, derived from its name.
    """
    interval_us = interval_s * SECOND_US
    offset_us = interval_us // 10 + zlib.crc32(host.encode()) % 1000 * interval_us * 8 // 10_000
    return (now_us - offset_us) // interval_us * interval_us + interval_us + offset_us


class Meters:
    """The metering loop of one host.

    `statistics` returns the libvirt statistics of all guests, keyed by server ID. Call
    `run_forever` to run it until cancelled.
    """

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
        self._cpu_samples: dict[str, CpuSample] = {}
        # Placeholder until the settings arrive from the API.
        self._settings = Settings(0, ())
        self._settings_received, self._batch_queued = asyncio.Event(), asyncio.Event()

    async def run_forever(self) -> None:
        """Measure and send until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._measure_forever())
            group.create_task(self._send_forever())

    async def _measure_forever(self) -> None:
        while True:
            await self._settings_received.wait()
            now_us = self._env.wall_us()
            due_us = next_poll_us(self._host, self._settings.interval_s, now_us)
            await asyncio.sleep((due_us - now_us) / SECOND_US)
            try:
                if self._settings.meters:
                    await self.measure()
            except RingstackError as error:
                log.warning("could not collect guest statistics: %s", error.message)
            except OSError as error:
                log.warning("could not store measurements: %s", error)

    async def measure(self) -> None:
        """Measure all guests once and queue the signed batch for delivery.

        Raises:
            Unavailable: The hypervisor is unreachable.
            OSError: The batch could not be stored.
        """
        meters = frozenset(self._settings.meters)
        stats_by_server = await self._statistics()
        taken_us = self._env.wall_us()
        readings = itertools.chain.from_iterable(
            (
                server_readings(server_id, stats, self._cpu_samples.get(server_id), taken_us),
                *device_readings(server_id, stats),
            )
            for server_id, stats in sorted(stats_by_server.items())
        )
        selected = tuple(enabled_readings(readings, meters))
        busy_by_server = {server_id: busy_ns(stats) for server_id, stats in stats_by_server.items()}
        self._cpu_samples = {
            name: CpuSample(taken_us, ns) for name, ns in busy_by_server.items() if ns is not None
        }
        outbox = self._outbox
        batch = Batch(self._host, outbox.number + 1, taken_us, outbox.digest, selected)
        outbox.add(sign(batch, self._key))
        self._batch_queued.set()

    async def _send_forever(self) -> None:
        backoff_s = RETRY_S
        while True:
            self._batch_queued.clear()
            try:
                await self.send()
            except (RingstackError, OSError) as error:
                log.info("could not send measurements, will retry: %s", error)
                await asyncio.sleep(backoff_s)
                backoff_s = min(RETRY_S_MAX, backoff_s * 2)
                continue
            backoff_s = RETRY_S
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SETTINGS_POLL_S):
                    await self._batch_queued.wait()

    async def send(self) -> None:
        """Deliver all queued batches, oldest first, or fetch the settings if none are queued.

        Raises:
            Unavailable: The API is unreachable.
            OSError: The outbox could not be accessed.
        """
        oldest = self._outbox.oldest()
        if oldest is None:
            self._apply_settings(await self._api.settings())
        while oldest is not None:
            number, batch = oldest
            try:
                self._apply_settings(await self._api.deliver(batch))
            except Refused as error:
                log.error("batch %d was rejected: %s", number, error.message)
            self._outbox.remove(number)
            oldest = self._outbox.oldest()

    def _apply_settings(self, settings: Settings) -> None:
        self._settings = settings
        self._settings_received.set()
