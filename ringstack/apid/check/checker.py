"""The `/check` endpoint: GET runs a consistency check, POST repairs its findings.

The endpoint is for the operator of the control plane machine. It is served only on the process's
local socket, to callers with the cluster key.

A single check of a busy cloud also reports operations in progress. A difference counts only if a
second check, some seconds later, reports it again
(`ringstack.apid.check.compare.persistent_differences`).
"""

from __future__ import annotations

from typing import cast

import msgspec

from blockd.service import Service as BlockService
from computed.service import Service as ComputeService
from core import limits
from core.api.app import error_response
from core.api.fault import JSON, Fault
from core.decoding import DECODE_ERRORS
from core.errors import RingstackError
from core.http.server import Handler, Request, Response
from core.rpc.service_server import caller_of
from core.service.context import ServiceContext
from core.service.finding import Finding
from imaged.service import Service as ImageService
from ringstack.apid.check.compare import Difference, compare, persistent_differences
from ringstack.apid.check.gather import gather
from ringstack.apid.check.messages import PATH, CheckResult, RepairRequest, RepairResult
from ringstack.apid.check.repair import REPAIRERS, Services

RESOURCE_TABLES = {
    "servers": "compute_server",
    "volumes": "block_volume",
    "images": "image_image",
    "ports": "network_port",
    "hosts": "compute_host",
}


class Checker:
    """Consistency checker for one control plane."""

    def __init__(self, services: Services) -> None:
        self._services = services

    async def check(self) -> CheckResult:
        """Run one consistency check over all resources.

        Raises:
            Unavailable: The ring does not respond.
        """
        block = self._services.block
        gathered = await gather(block)
        differences = await block.env.offload(lambda: compare(gathered.facts))
        looked = {kind: len(list(gathered.facts[table])) for kind, table in RESOURCE_TABLES.items()}
        looked["servers"] = sum(
            not deleted_us for *_, deleted_us in gathered.facts[RESOURCE_TABLES["servers"]]
        )
        return CheckResult(tuple(differences), tuple(gathered.notes), looked)

    async def repair(self, request: RepairRequest) -> RepairResult:
        """Check again, and repair the requested differences that still exist."""
        repaired: list[Difference] = []
        failed: list[str] = []
        for difference in persistent_differences(
            request.differences, (await self.check()).differences
        ):
            if not difference.mend or (
                difference.asked and difference.about["id"] not in request.remove
            ):
                continue
            try:
                await REPAIRERS[difference.code](self._services, cast("Finding", difference.about))
            except RingstackError as error:
                failed.append(f"{difference.text}: {error.message}")
            else:
                repaired.append(difference)
        return RepairResult(tuple(repaired), tuple(failed))

    def wrap(self, fallback: Handler) -> Handler:
        """Return a handler that serves `/check` and passes other requests to `fallback`."""

        async def handle(request: Request) -> Response:
            if request.path != PATH:
                return await fallback(request)
            caller = caller_of(request)
            if caller is None or caller.node:
                return error_response(Fault(403, "Run this check on the control plane node."))
            try:
                return Response(200, [JSON], msgspec.json.encode(await self._respond(request)))
            except DECODE_ERRORS as error:
                return error_response(Fault(400, f"The request is malformed: {error}"))
            except RingstackError as error:
                return error_response(Fault(503, error.message))

        return handle

    async def _respond(self, request: Request) -> msgspec.Struct:
        if request.method == "GET":
            return await self.check()
        raw = await request.body.read_all(limits.FRAME_BYTES_MAX)
        return await self.repair(msgspec.json.decode(raw, type=RepairRequest))


def open_checker(context: ServiceContext) -> Checker:
    """Return the checker for the compute, block storage and image services of a context."""
    compute, block = context.require(ComputeService), context.require(BlockService)
    return Checker(Services(compute, block, context.require(ImageService)))
