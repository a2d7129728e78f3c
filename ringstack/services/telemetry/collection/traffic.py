"""Ingestion of traffic reports from the object store's proxies.

Each report is one point per meter, so `sum` gives the traffic of a period. Only the cloud's daemons
may send reports (`role:service`).
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from authd.read_model import project as project_table
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.route import Route
from core.decoding import DECODE_ERRORS
from core.sql import rows
from core.telemetry.traffic import REPORT_BYTES_MAX, BucketTraffic, Report
from ringstack.services.telemetry.collection.host_calls import AHEAD_US_MAX, RULE, authorize_host
from ringstack.services.telemetry.collection.meters import ACCOUNT_METERS, BUCKET_METERS
from ringstack.services.telemetry.collection.pollsters import (
    BATCH_SIZE,
    account_resource,
    bucket_resources,
)
from ringstack.services.telemetry.collection.resource_registry import (
    MeteredResource,
    ResourceRegistry,
    ResourceSample,
)
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.settings import settings_of


class TrafficCalls:
    """Handler for the proxies' traffic reports."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._registry = ResourceRegistry(service)

    def routes(self) -> list[Route]:
        path = "/host/{host}/traffic"
        return [
            Route(
                "POST",
                path,
                RULE,
                self.store_report,
                204,
                body_bytes_max=REPORT_BYTES_MAX,
                audit="none",
            )
        ]

    async def store_report(self, call: ApiRequest) -> None:
        """Store a report idempotently, skipping accounts that are not projects."""
        authorize_host(call)
        try:
            report = msgspec.json.decode(call.raw, type=Report)
        except DECODE_ERRORS:
            raise bad_request("The report could not be parsed.") from None
        if report.taken_us > self._service.now_us() + AHEAD_US_MAX:
            raise bad_request("The report timestamp is in the future.")
        by_project: dict[str, list[BucketTraffic]] = {}
        for entry in report.used if settings_of(self._service).traffic else ():
            by_project.setdefault(entry.project_id, []).append(entry)
        project_ids, samples = sorted(by_project), list[ResourceSample]()
        for at in range(0, len(project_ids), BATCH_SIZE):
            batch = project_ids[at : at + BATCH_SIZE]
            async with self._service.database.read() as db:
                project_rows = await rows.filter_in(db, project_table, "id", batch)
            for row in project_rows:
                samples += await self._project_samples(by_project[row["id"]], report.taken_us)
        for at in range(0, len(samples), BATCH_SIZE):
            measured = [sample for sample in samples[at : at + BATCH_SIZE] if sample.values]
            await self._registry.write(measured)

    async def _project_samples(
        self, entries: Sequence[BucketTraffic], taken_us: int
    ) -> list[ResourceSample]:
        """Return samples for a project's total and its buckets, or raise Unavailable."""
        project_id, list_buckets = entries[0].project_id, self._service.buckets_of
        by_bucket = {entry.bucket: entry for entry in entries if entry.bucket}
        buckets = bucket_resources(project_id, by_bucket, taken_us)
        if not all(map(self._registry.is_cached, buckets.values())):
            existing = await list_buckets(project_id) if list_buckets else frozenset[str]()
            buckets = {name: bucket for name, bucket in buckets.items() if name in existing}
        return [
            self._sum(account_resource(project_id, taken_us), ACCOUNT_METERS, entries),
            *(self._sum(buckets[name], BUCKET_METERS, [by_bucket[name]]) for name in buckets),
        ]

    def _sum(
        self, resource: MeteredResource, meters: Sequence[str], entries: Sequence[BucketTraffic]
    ) -> ResourceSample:
        counts = ((entry.requests, entry.incoming_bytes, entry.outgoing_bytes) for entry in entries)
        values = zip(meters, map(sum, zip(*counts, strict=True)), strict=True)
        enabled_meters = settings_of(self._service).traffic
        enabled_values = {name: float(value) for name, value in values if name in enabled_meters}
        return ResourceSample(resource, resource.started_us, enabled_values)
