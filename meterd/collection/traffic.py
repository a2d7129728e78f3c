"""Ingestion of traffic reports from the object store's proxies.

Each report is one point per meter, so `sum` gives the traffic of a period. Only the cloud's daemons
may send reports (`role:service`).
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from authd.tables import project as identity
from core.api.call import ApiRequest
from core.api.fault import bad_request, forbidden
from core.api.route import Route
from core.sql import rows
from core.telemetry.traffic import REPORT_BYTES_MAX, BucketTraffic, Report
from meterd.collection.host_calls import AHEAD_US_MAX, RULE
from meterd.collection.meters import ACCOUNT_METERS, BUCKET_METERS
from meterd.collection.pollsters import BATCH_SIZE, account_resource, bucket_resources
from meterd.collection.resource_registry import MeteredResource, ResourceRegistry, ResourceSample
from meterd.service import Service
from meterd.settings import SettingsFile


class TrafficCalls:
    """Handler for the proxies' traffic reports."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._settings = SettingsFile(service.policy_dir)
        self._registry = ResourceRegistry(service, self._settings)

    def routes(self) -> list[Route]:
        path = "/host/{host}/traffic"
        return [Route("POST", path, RULE, self.store_report, 204, body_bytes_max=REPORT_BYTES_MAX)]

    async def store_report(self, call: ApiRequest) -> None:
        """Store a report idempotently, skipping accounts that are not projects."""
        call.allow()
        if not call.identity.may_act_for(call.variables["host"]):
            raise forbidden("A host can only act on its own behalf.")
        try:
            report = msgspec.json.decode(call.raw, type=Report)
        except (msgspec.MsgspecError, UnicodeDecodeError):
            raise bad_request("The report could not be parsed.") from None
        if report.taken_us > self._service.now_us() + AHEAD_US_MAX:
            raise bad_request("The report timestamp is in the future.")
        by_project: dict[str, list[BucketTraffic]] = {}
        for entry in report.used if self._settings.current().traffic else ():
            by_project.setdefault(entry.project_id, []).append(entry)
        project_ids, samples = sorted(by_project), list[ResourceSample]()
        for at in range(0, len(project_ids), BATCH_SIZE):
            async with self._service.database.read() as db:
                project_rows = await rows.filter_in(
                    db, identity.project, "id", project_ids[at : at + BATCH_SIZE]
                )
            for row in project_rows:
                samples += await self._project_samples(by_project[row["id"]], report.taken_us)
        for at in range(0, len(samples), BATCH_SIZE):
            await self._registry.write(
                [sample for sample in samples[at : at + BATCH_SIZE] if sample.values]
            )

    async def _project_samples(
        self, entries: Sequence[BucketTraffic], taken_us: int
    ) -> list[ResourceSample]:
        """Return samples for a project's total and its buckets, or raise Unavailable."""
        project_id, fetch_account = entries[0].project_id, self._service.account_of
        by_bucket = {entry.bucket: entry for entry in entries if entry.bucket}
        resources_by_bucket = bucket_resources(project_id, by_bucket, taken_us)
        if not all(map(self._registry.is_cached, resources_by_bucket.values())):
            existing_buckets = (
                (await fetch_account(project_id)).buckets if fetch_account is not None else {}
            )
            resources_by_bucket = {
                name: resource
                for name, resource in resources_by_bucket.items()
                if name in existing_buckets
            }
        totals = [self._sum(account_resource(project_id, taken_us), ACCOUNT_METERS, entries)]
        return totals + [
            self._sum(bucket_resource, BUCKET_METERS, [by_bucket[name]])
            for name, bucket_resource in resources_by_bucket.items()
        ]

    def _sum(
        self, resource: MeteredResource, meters: Sequence[str], entries: Sequence[BucketTraffic]
    ) -> ResourceSample:
        counts = ((entry.requests, entry.incoming_bytes, entry.outgoing_bytes) for entry in entries)
        values = zip(meters, map(sum, zip(*counts, strict=True)), strict=True)
        enabled_meters = self._settings.current().traffic
        enabled_values = {name: float(value) for name, value in values if name in enabled_meters}
        return ResourceSample(resource, resource.started_us, enabled_values)
