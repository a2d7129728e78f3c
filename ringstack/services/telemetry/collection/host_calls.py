"""API through which hosts fetch metering settings and submit measurements.

Only the cloud's daemons may call it (`role:service`), and a host may report only for itself.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence

import msgspec

from core.api.call import ApiRequest, ApiResponse
from core.api.fault import JSON, bad_request, forbidden
from core.api.route import Route
from core.errors import Corrupt, Unavailable
from core.telemetry import batches
from core.telemetry.batches import BATCH_BYTES_MAX, Batch, Reading
from ringstack.services.telemetry.collection import resource_registry, servers
from ringstack.services.telemetry.contract import SignedBatch
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.settings import settings_of

log = logging.getLogger("ringstack.metering")

RULE = "ringstack:metric:host"
AHEAD_US_MAX = 300_000_000  # How far in the future a point may be.
# A batch up to this far ahead is deferred: the host keeps it and all later ones, and retries.
DEFERRED_AHEAD_US_MAX = 3_600_000_000


class HostCalls:
    """Handlers for the hosts' metering calls."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._registry = resource_registry.ResourceRegistry(service)

    def routes(self) -> list[Route]:
        path = "/host/{host}"
        return [
            Route("GET", path, RULE, self.settings),
            Route(
                "POST", path, RULE, self.store_batch, body_bytes_max=BATCH_BYTES_MAX, audit="none"
            ),
        ]

    async def settings(self, call: ApiRequest) -> ApiResponse:
        """Return the meters and the interval for hosts."""
        authorize_host(call)
        return self._settings_response()

    def _settings_response(self) -> ApiResponse:
        return ApiResponse(msgspec.json.encode(settings_of(self._service).servers), headers=(JSON,))

    async def store_batch(self, call: ApiRequest) -> ApiResponse:
        """Store a host's signed batch of measurements and return the metering settings.

        Resending a batch is harmless, because each value overwrites the same point of the same
        metric.
        """
        host = authorize_host(call)
        try:
            batch, _ = batches.read(call.raw)
        except Corrupt as error:
            raise bad_request(f"The batch was rejected: {error.message}") from None
        self._validate_batch(host, batch)
        async with self._service.database.read() as db:
            host_resources = await servers.match_readings(db, host, batch.taken_us, batch.readings)
        if current_samples := self._samples_of(batch, host_resources.current):
            await self._registry.write(current_samples)
        if late_samples := self._samples_of(batch, host_resources.former):
            await self._registry.write_late(late_samples)
        keep_s = settings_of(self._service).batches_s
        signed = SignedBatch(host, batch.number, batch.taken_us, call.raw, keep_s)
        await self._service.measures.store_signed(signed)
        return self._settings_response()

    def _validate_batch(self, host: str, batch: Batch) -> None:
        if batch.host != host:
            raise forbidden("A host can only act on its own behalf.")
        ahead_us = batch.taken_us - self._service.now_us()
        if ahead_us > AHEAD_US_MAX:
            log.error("the clock of host %s is %d s ahead", host, ahead_us // 1_000_000)
            if ahead_us <= DEFERRED_AHEAD_US_MAX:
                raise Unavailable("Early", "The batch timestamp is in the future. Retry later.")
            raise bad_request("The batch timestamp is in the future.")
        if batch.taken_us < 0 or any(
            reading.kind not in servers.TYPES
            or not all(map(math.isfinite, reading.values.values()))
            for reading in batch.readings
        ):
            raise bad_request("The batch contains invalid values.")

    def _samples_of(
        self, batch: Batch, readings: Sequence[tuple[resource_registry.MeteredResource, Reading]]
    ) -> list[resource_registry.ResourceSample]:
        meters = frozenset(settings_of(self._service).servers.meters)
        samples = []
        for resource, reading in readings:
            if values := {name: value for name, value in reading.values.items() if name in meters}:
                samples.append(resource_registry.ResourceSample(resource, batch.taken_us, values))
        return samples


def authorize_host(call: ApiRequest) -> str:
    """Return the host in the path, or raise Fault 403 if the caller is not that host."""
    call.allow()
    host = call.variables["host"]
    if not call.identity.may_act_for(host):
        raise forbidden("A host can only act on its own behalf.")
    return host
