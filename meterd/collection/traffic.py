"""What the doors of the object store have counted: each report is one point of each meter, so their `sum` is the traffic of a time.

Only daemons of the cloud may tell it (`role:service`).
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from authd.tables import project as identity
from core.api.call import ApiRequest
from core.api.fault import bad_request, forbidden
from core.api.route import Route
from core.sql import rows
from core.telemetry.traffic import REPORT_BYTES_MAX, Report, Used
from meterd.collection.host_calls import AHEAD_US_MAX, RULE
from meterd.collection.meters import OF_ACCOUNTS, OF_BUCKETS
from meterd.collection.pollsters import AT_ONCE, account_resource, bucket_resources
from meterd.collection.resource_registry import MeteredResource, ResourceRegistry, ResourceSample
from meterd.collection.settings import SettingsFile
from meterd.service import Service


class TrafficCalls:
    """The operation for proxies."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._settings = SettingsFile(service.choices)
        self._register = ResourceRegistry(service, self._settings)

    def routes(self) -> list[Route]:
        """What is served."""
        path = "/host/{host}/traffic"
        return [Route("POST", path, RULE, self.take, 204, body_bytes_max=REPORT_BYTES_MAX)]

    async def take(self, call: ApiRequest) -> None:
        """Keep a report, once or again. Accounts that are no projects, as the cloud's own, are left out."""
        call.allow()
        if not call.identity.speaks_for(call.variables["host"]):
            raise forbidden("A host speaks for itself alone.")
        try:
            report = msgspec.json.decode(call.raw, type=Report)
        except (msgspec.MsgspecError, UnicodeDecodeError):
            raise bad_request("The report cannot be read.") from None
        if report.taken_us > self._service.now_us() + AHEAD_US_MAX:
            raise bad_request("The report is of the future.")
        by_project: dict[str, list[Used]] = {}
        for one in report.used if self._settings.now().traffic else ():
            by_project.setdefault(one.project_id, []).append(one)
        names, found = sorted(by_project), list[ResourceSample]()
        for at in range(0, len(names), AT_ONCE):
            async with self._service.database.read() as db:
                there = await rows.filter_in(db, identity.project, "id", names[at : at + AT_ONCE])
            for row in there:
                found += await self._of_project(by_project[row["id"]], report.taken_us)
        for at in range(0, len(found), AT_ONCE):
            await self._register.write([one for one in found[at : at + AT_ONCE] if one.values])

    async def _of_project(self, several: Sequence[Used], taken_us: int) -> list[ResourceSample]:
        """All together, and each of the buckets that are measured. Raises Unavailable."""
        project_id, ask = several[0].project_id, self._service.account_of
        named = {one.bucket: one for one in several if one.bucket}
        things = bucket_resources(project_id, named, taken_us)
        if not all(map(self._register.knows, things.values())):
            there = (await ask(project_id)).buckets if ask is not None else {}
            things = {name: thing for name, thing in things.items() if name in there}
        found = [self._sum(account_resource(project_id, taken_us), OF_ACCOUNTS, several)]
        return found + [self._sum(one, OF_BUCKETS, [named[name]]) for name, one in things.items()]

    def _sum(
        self, thing: MeteredResource, meters: Sequence[str], several: Sequence[Used]
    ) -> ResourceSample:
        counts = ((one.requests, one.incoming_bytes, one.outgoing_bytes) for one in several)
        values = zip(meters, map(sum, zip(*counts, strict=True)), strict=True)
        chosen = self._settings.now().traffic
        kept = {name: float(value) for name, value in values if name in chosen}
        return ResourceSample(thing, thing.started_us, kept)
